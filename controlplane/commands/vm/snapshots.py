"""Creates, deletes and reverts to snapshots, each as one numbered disk change (``disks.py``).

A file that the guest no longer writes to stays unchanged while a snapshot needs it. So a snapshot
is the list of its files, and a revert starts a new overlay over them. The node merges the files
that no snapshot needs separately.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.generation_ids import with_new_generation_id
from controlplane.commands.memory.resuming import after_revert, why_not_resumable
from controlplane.commands.memory.saving import allow_time_for, new_memory, reasons_against_memory
from controlplane.commands.operations import (
    DELETE_SNAPSHOT,
    REVERT,
    SNAPSHOT,
)
from controlplane.commands.tpm import retain_firmware, save_for_snapshot, saved_firmware
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.disks import (
    change_disks,
    changeable,
    discard_unused_files,
    is_running,
    with_invalid_bitmaps,
)
from shared.derived.vm_properties import (
    files_of,
    is_container_root,
    may_have_run,
    next_file,
)
from shared.errors import FieldError, NameTaken, NotFound, SnapshotRefused, StateConflict
from shared.firmware.variable_store import secure_boot_is_on
from shared.model import AttemptState, Operation, Vm
from shared.parts.attachments import DiskFiles, DiskState, VmSnapshot
from shared.parts.tpm import EncryptedFirmware

# Each is a file that every read of older data goes through.
SNAPSHOTS_MAX = 32
_SECURE_BOOT_OFF = (
    "Secure Boot is off, as in the snapshot: to enable it, run novacron vm set VM --secure-boot "
    "while the VM is stopped"
)


class TakeSnapshot(Struct, frozen=True, kw_only=True, tag="take_snapshot"):
    """Returns the operation's id. Raises NotFound, NameTaken, StateConflict, SnapshotRefused.

    ``quiesced``: only with frozen file systems, which needs qemu-guest-agent in the guest.
    ``schedule`` is the id of the schedule that takes it. ``memory``: with the guest's memory, in
    ``memory_pool`` if that is set; ``shortage`` says why the pool has no space for it.
    """

    vm_id: str
    name: str
    quiesced: bool
    by: Author
    schedule: str = ""
    memory: bool = False
    memory_pool: str = ""
    shortage: str = ""

    def decide(self, transaction: Transaction) -> str:
        if self.memory:
            self._check_memory(transaction, transaction.vm(self.vm_id))
        vm = changeable(transaction, self.vm_id)
        if not vm.spec.disks:
            raise StateConflict(f"{vm.name!r} has no disks")
        if not may_have_run(vm):
            raise StateConflict(
                f"{vm.name!r} has never run, so its disks have no data for a snapshot"
            )
        if any(snapshot.name == self.name for snapshot in vm.disks.snapshots):
            raise NameTaken(f"{vm.name!r} already has a snapshot {self.name!r}")
        if len(vm.disks.snapshots) >= SNAPSHOTS_MAX:
            raise StateConflict(
                f"{vm.name!r} has {SNAPSHOTS_MAX} snapshots, the maximum: delete one first"
            )
        now = files_of(vm.id, vm.spec, vm.disks)
        snapshot = VmSnapshot(
            id=transaction.new_id("snapshot"),
            name=self.name,
            created_at=transaction.now,
            files=now,
            quiesced=self.quiesced,
            firmware=save_for_snapshot(transaction, vm, EncryptedFirmware()),
            schedule=self.schedule,
            memory=new_memory(transaction, vm, self.memory_pool) if self.memory else None,
        )
        state = replace(vm.disks, snapshots=(*vm.disks.snapshots, snapshot))
        operation_id = change_disks(
            transaction, vm, SNAPSHOT, self.by, vm.spec.disks, with_new_overlays(vm, state, now)
        )
        if snapshot.memory is not None:
            allow_time_for(transaction, operation_id, snapshot.memory)
        return operation_id

    def _check_memory(self, transaction: Transaction, vm: Vm) -> None:
        require_level(transaction, REVIEW_LEVEL, "a snapshot with memory")
        reasons = [
            *reasons_against_memory(transaction, vm, self.memory_pool, quiesced=self.quiesced)
        ]
        if self.shortage and all(reason.pointer != "/memory_pool" for reason in reasons):
            reasons.append(FieldError("/memory", "no_room", self.shortage))
        if reasons:
            raise SnapshotRefused(tuple(reasons))


class DeleteSnapshot(Struct, frozen=True, kw_only=True, tag="delete_snapshot"):
    """Returns the operation's id. Raises NotFound, StateConflict.

    The node merges files that only this snapshot needed, except the one that the guest writes to.
    """

    vm_id: str
    snapshot_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm = changeable(transaction, self.vm_id)
        state = without_snapshot(vm, snapshot_of(vm, self.snapshot_id))
        return change_disks(transaction, vm, DELETE_SNAPSHOT, self.by, vm.spec.disks, state)


class RevertVm(Struct, frozen=True, kw_only=True, tag="revert_vm"):
    """Returns the operation's id. Raises NotFound; StateConflict unless the VM is stopped.

    Data written since the snapshot is lost, unless another snapshot has it; the snapshot stays.
    Unless ``memory`` is false, the next start resumes the guest, if the snapshot has its memory.
    """

    vm_id: str
    snapshot_id: str
    by: Author
    memory: bool = True

    def decide(self, transaction: Transaction) -> str:
        vm = changeable(transaction, self.vm_id)
        snapshot = snapshot_of(vm, self.snapshot_id)
        if not has_ended(vm):
            raise StateConflict(
                f"{vm.name!r} is or may be running: stop it first (novacron vm stop {vm.name}), "
                "or revert with --restart"
            )
        now = files_of(vm.id, vm.spec, vm.disks)
        saved = {file.disk for file in snapshot.files}
        check_same_disks(vm, snapshot)
        notes = check_snapshot_firmware(transaction, vm, snapshot)
        if self.memory and (why := why_not_resumable(transaction, vm, snapshot)):
            remedy = f"change that back, or run novacron vm start {vm.name} --discard-memory"
            notes += (f"the guest cannot resume from the snapshot's memory: {why}; {remedy}",)
        state = with_new_overlays(vm, with_invalid_bitmaps(vm.disks), snapshot.files)
        # A restore of some disks has left the others alone.
        left = tuple(each for each in now if each.disk not in saved)
        state = discard_unused_files(vm, replace(state, files=(*state.files, *left)))
        if left and snapshot.firmware:
            retain_firmware(transaction, vm, "revert")  # Their keys may be in this state only.
        operation_id = change_disks(
            transaction,
            after_revert(with_new_generation_id(transaction, vm), snapshot, memory=self.memory),
            REVERT,
            self.by,
            vm.spec.disks,
            state,
            firmware=firmware_of(transaction, snapshot),
        )
        if notes and (operation := transaction.find(Operation, operation_id)):
            transaction.put(replace(operation, notes=notes))
        return operation_id


def has_ended(vm: Vm) -> bool:
    """Return whether a VM's last attempt is proven over."""
    return vm.status.attempt is None or vm.status.attempt.state is AttemptState.ENDED


def check_same_disks(vm: Vm, snapshot: VmSnapshot) -> None:
    """Raise StateConflict unless a VM has the disks that a revert to a snapshot needs."""
    now = files_of(vm.id, vm.spec, vm.disks)
    saved, present = ({file.disk for file in files} for files in (snapshot.files, now))
    # An update of a container has taken the old root disk out of its snapshots.
    needed = {disk for disk in present if disk in saved or not is_container_root(vm.spec, disk)}
    if saved != needed and not (snapshot.replaced and saved < present):
        raise StateConflict(
            f"{vm.name!r} has different disks than when {snapshot.name!r} was taken: attach "
            "or detach volumes until they match"
        )


def check_snapshot_firmware(
    transaction: Transaction, vm: Vm, snapshot: VmSnapshot, *, needs_tpm: bool = True
) -> tuple[str, ...]:
    """Return notes for a revert or clone. Raises StateConflict if ``vm`` lacks what it had then."""
    then = firmware_of(transaction, snapshot)
    was_on, is_on = secure_boot_is_on(then.uefi_variables), secure_boot_is_on(vm.uefi_variables)
    lacking = {}
    if needs_tpm and then.tpm is not None and not vm.spec.hardware.tpm:
        lacking["a TPM"] = "--tpm"
    # Imported variables can have keys although the VM never had Secure Boot.
    if snapshot.firmware and was_on and not is_on and not vm.spec.boot.secure_boot:
        lacking["Secure Boot"] = "--secure-boot"
    if lacking:
        raise StateConflict(
            f"snapshot {snapshot.name!r} was taken with {' and '.join(lacking)}, which {vm.name!r} "
            f"no longer has, so the guest may not unlock its disks: run novacron vm set {vm.name} "
            f"{' '.join(lacking.values())} first"
        )
    if vm.spec.boot.secure_boot and was_on is False:
        return (_SECURE_BOOT_OFF,)
    return ()


def firmware_of(transaction: Transaction, snapshot: VmSnapshot) -> EncryptedFirmware:
    """Return the TPM state and UEFI variables of a snapshot, as far as it has them."""
    if snapshot.firmware:
        return saved_firmware(transaction, snapshot.firmware)
    return EncryptedFirmware(uefi_variables=snapshot.uefi_variables or b"")


def snapshot_of(vm: Vm, reference: str) -> VmSnapshot:
    """Return a VM's snapshot by id or name. Raises NotFound."""
    for snapshot in vm.disks.snapshots:
        if reference in (snapshot.id, snapshot.name):
            return snapshot
    raise NotFound(f"{vm.name!r} has no snapshot {reference!r}")


def without_snapshot(vm: Vm, snapshot: VmSnapshot) -> DiskState:
    """Return the state of a VM's disks for the change that deletes a snapshot."""
    left = tuple(each for each in vm.disks.snapshots if each is not snapshot)
    state, now = replace(vm.disks, snapshots=left), files_of(vm.id, vm.spec, vm.disks)
    tops = {file.files[-1] for file in snapshot.files}
    tops -= {file.files[-1] for other in left for file in other.files}
    if is_running(vm) and any(tops & {*each.files[-2:-1]} for each in now):
        # The guest must stop writing to the file that will be merged into the snapshot's.
        state = with_new_overlays(vm, state, now)
    return discard_unused_files(vm, state)


def with_new_overlays(vm: Vm, state: DiskState, below: tuple[DiskFiles, ...]) -> DiskState:
    """Return the state in which each disk has a new overlay over the given files."""
    disks = {disk.name: disk for disk in vm.spec.disks}
    change = vm.disks.change + 1
    files = tuple(
        replace(each, files=(*each.files, next_file(vm.id, disks[each.disk], change)))
        for each in below
    )
    return replace(state, files=files)
