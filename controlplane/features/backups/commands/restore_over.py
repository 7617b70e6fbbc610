"""Restores disks of a backup over the stopped VM that was backed up.

A disk is replaced only if it is the one that was backed up: another volume may have its name by
now. The disks before the restore become a snapshot, which is deleted later.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.admission_rules import needs_expiry
from controlplane.commands.expiry import without_expiry
from controlplane.commands.generation_ids import with_new_generation_id
from controlplane.commands.member_health import check_grace_available
from controlplane.commands.operations import delete_unused_seeds, put_vm
from controlplane.commands.tpm import (
    has_firmware_state,
    replace_firmware,
    retain_firmware,
    save_firmware,
    saved_firmware,
)
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, check_spec, require_level
from controlplane.commands.vm.backup_claims import without_dead_claim
from controlplane.commands.vm.disks import changeable, update_volumes
from controlplane.commands.vm.snapshots import SNAPSHOTS_MAX, DeleteSnapshot
from controlplane.features.backups.commands.backup_index import Source, backup_in
from controlplane.features.backups.commands.restores import (
    Course,
    journal_of,
    new_journal,
    open_restore,
    restored_vm,
)
from shared.derived.states import vm_phase
from shared.derived.vm_properties import files_of, may_have_disks, next_file, transit_hold
from shared.errors import StateConflict
from shared.journals.backups import BackupClaim, RestoredDisk
from shared.model import DisksBefore, DiskSpec, Operation, Vm, VmPhase
from shared.parts.attachments import DiskFiles, VmSnapshot
from shared.parts.tpm import EncryptedFirmware, EncryptedTpm
from shared.records.volumes import Volume

FindVolume = Callable[[str], Volume | None]
_KEEPS_EXPIRY = "the VM keeps its expiry, which an admission rule requires: check its date"


class RestoreOver(Struct, frozen=True, kw_only=True, tag="restore_over"):
    """Replaces disks of the stopped VM that was backed up; ``sizes_gib`` are those in the backup.

    ``volumes`` are the ids of the volumes that these disks were then, by disk; None from a replica
    that does not know the field. ``uefi_variables`` are the guest's then: it boots its first disk
    by them, so they come back with that one, as does the state of its ``tpm``.
    ``disconnects``: all its links are set down.

    Returns the operation's id. Raises NotFound, StateConflict, UpgradeUnfinished.
    """

    source: Source
    sizes_gib: dict[str, int]
    volumes: dict[str, str] | None = None
    uefi_variables: bytes = b""
    tpm: EncryptedTpm | None = None
    disconnects: bool = False
    course: Course
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "a backup")
        series, backup = backup_in(transaction, self.source)
        if why := transit_hold(transaction.vm(series.vm)):
            raise StateConflict(f"cannot restore over {transaction.vm(series.vm).name!r}: {why}")
        transaction.put(without_dead_claim(transaction, transaction.vm(series.vm)))
        vm = changeable(transaction, series.vm)
        self._check(transaction, vm)
        if self.course.power_on:
            check_grace_available(transaction, vm)
        change = vm.disks.change + 1
        disks = tuple(
            RestoredDisk(
                disk=disk.name,
                pool=disk.pool,
                file=next_file(vm.id, disk, change),
                size_gib=self.sizes_gib[disk.name],
                key=vm.disks.key_of(disk.name),
            )
            for disk in vm.spec.disks
            if disk.name in self.sizes_gib
        )
        journal = new_journal(
            series, backup, disks, self.course, change=change, node=vm.status.node
        )
        since = transaction.savepoint()
        operation = open_restore(transaction, vm.id, vm.tenant, journal, self.course, self.by)
        boots = vm.spec.disks[0].name in self.sizes_gib
        claim = BackupClaim(
            operation=operation.id,
            node=vm.status.node or "",
            restores=True,
            uefi_variables=self.uefi_variables if boots else b"",
        )
        if boots and (self.tpm is not None or has_firmware_state(vm)):
            firmware = EncryptedFirmware(tpm=self.tpm, uefi_variables=self.uefi_variables)
            saved = save_firmware(transaction, vm.id, firmware)
            claim = replace(claim, uefi_variables=b"", firmware=saved)
        if self.disconnects:
            nics = tuple(replace(nic, link="down") for nic in vm.spec.nics)
            vm = replace(vm, spec=replace(vm.spec, nics=nics))
            check_spec(transaction, vm.spec)
        if vm.expiry and vm.expiry.expired_at is None and needs_expiry(transaction, vm):
            transaction.add_notes(since, (_KEEPS_EXPIRY,))
        else:
            vm = without_expiry(transaction, vm, "it is being restored from a backup")
        put_vm(transaction, replace(vm, status=replace(vm.status, backup=claim)))
        return operation.id

    def _check(self, transaction: Transaction, vm: Vm) -> None:
        """Raise StateConflict unless the VM's disks can be replaced now."""
        if vm.status.backup is not None:
            raise StateConflict(
                f"{vm.status.backup.operation} is backing up or restoring {vm.name!r}: wait for it "
                "to finish"
            )
        check_same_disks(
            vm, self.sizes_gib, self.volumes, lambda found: transaction.find(Volume, found)
        )
        phase = vm_phase(vm)
        if phase is not VmPhase.STOPPED:
            raise StateConflict(
                f"{vm.name!r} is {phase.value}: stop it first (novacron vm stop {vm.name}), or "
                "restore the backup as a new VM"
            )
        if vm.status.node is None or not may_have_disks(vm):
            raise StateConflict(
                f"{vm.name!r} has never run, so it has no disks to replace: restore the backup as "
                "a new VM"
            )
        if len(vm.disks.snapshots) >= SNAPSHOTS_MAX:
            raise StateConflict(
                f"{vm.name!r} has {SNAPSHOTS_MAX} snapshots, the maximum, and its current disks "
                "must be saved as another: delete one first"
            )


class ForgetReplacedDisks(Struct, frozen=True, kw_only=True):
    """Deletes the snapshot of disks that a restore has replaced; does nothing if it is gone."""

    vm_id: str
    snapshot_id: str
    by: Author

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is None or all(snapshot.id != self.snapshot_id for snapshot in vm.disks.snapshots):
            return
        DeleteSnapshot(vm_id=vm.id, snapshot_id=self.snapshot_id, by=self.by).decide(transaction)


def check_same_disks(
    vm: Vm, names: Collection[str], volumes: Mapping[str, str] | None, find: FindVolume
) -> None:
    """Raise StateConflict unless the VM's disks ``names`` are those that were backed up.

    A VM's own disk is the same as long as the VM has it, a volume by its id: any volume can be
    attached under any name. ``volumes`` are as in ``RestoreOver``.
    """
    present = {disk.name: disk for disk in vm.spec.disks}
    if volumes is None:
        if any(present[name].volume is not None for name in names if name in present):
            raise StateConflict(
                "the replica that received the request runs an earlier release, which cannot check "
                f"that the volumes of {vm.name!r} are those in the backup: upgrade all replicas"
            )
        volumes = {}
    others: dict[str, str] = {}
    for name in sorted(names):
        disk, then = present.get(name), volumes.get(name)
        if disk is None:
            others[name] = _place_of(vm, then, find)
        elif disk.volume != then:
            others[name] = _described(disk.volume, find)
    if not others:
        return
    same = " ".join(f"--disk {name}" for name in sorted(set(names) - others.keys()))
    also = f"restore only the matching disks ({same}), and " if same else ""
    each = "each differing disk" if len(others) > 1 else "the differing disk"
    differences = "; ".join(
        f"{name!r} was {_described(volumes.get(name), find)} and is {now}"
        for name, now in others.items()
    )
    raise StateConflict(
        f"{vm.name!r} has different disks than the backup: {differences}. Nothing has been "
        f"changed: {also}{each} as a new volume (--volume NAME --disk {min(others)}), or all as a "
        "new VM (--name NAME)"
    )


def replace_disks(transaction: Transaction, operation: Operation) -> Operation:
    """Give a stopped VM the restored disks; those that they replace become a snapshot."""
    vm, journal = restored_vm(transaction, operation), journal_of(operation)
    if vm.disks.change + 1 != journal.change:
        raise StateConflict(f"the disks of {vm.name!r} have changed meanwhile")
    restored = {each.disk: each for each in journal.disks}
    assert vm.status.backup is not None, "the restore holds it"
    firmware = EncryptedFirmware(uefi_variables=vm.status.backup.uefi_variables)
    if vm.status.backup.firmware:
        firmware = saved_firmware(transaction, vm.status.backup.firmware)
    old_variables = vm.uefi_variables if firmware.uefi_variables else None
    # Also if the backup has no TPM state: the restored guest may clear the TPM.
    boots = vm.spec.disks[0].name in restored
    retained = retain_firmware(transaction, vm, "restore") if boots else ""
    now = files_of(vm.id, vm.spec, vm.disks)
    snapshot = VmSnapshot(
        id=transaction.new_id("snapshot"),
        name=f"before-restore-{journal.change}",
        created_at=transaction.now,
        files=tuple(each for each in now if each.disk in restored),
        replaced=True,
        uefi_variables=None if retained else old_variables,
        firmware=retained,
    )
    files = tuple(
        DiskFiles(disk=each.disk, files=(restored[each.disk].file,))
        if each.disk in restored
        else each
        for each in now
    )
    # The others keep their files, whose changes since the last backup are marked.
    last = vm.disks.rewound if vm.disks.misleading is None else vm.disks.misleading
    state = replace(
        vm.disks,
        change=journal.change,
        files=files,
        snapshots=(*vm.disks.snapshots, snapshot),
        rewound=journal.change,
        misleading=None if len(restored) == len(now) else last,
    )
    if journal.follows:
        state = replace(state, lazy=tuple(restored))
    disks = tuple(_grown(disk, restored.get(disk.name)) for disk in vm.spec.disks)
    if boots and vm.spec.container is not None:
        # It has the backup's image, which no pending update may replace.
        disks = (replace(disks[0], source=None), *disks[1:])
        delete_unused_seeds(transaction, vm, replace(vm, next_image=None))
        vm = replace(vm, next_image=None)
    update_volumes(transaction, disks)
    before = DisksBefore(disks=vm.spec.disks, state=vm.disks, cdroms=vm.spec.cdroms)
    before = replace(before, uefi_variables=old_variables, tpm_replaced=firmware.tpm is not None)
    vm = replace_firmware(transaction, vm, firmware)
    vm = with_new_generation_id(transaction, vm)
    spec = replace(vm.spec, disks=disks)
    put_vm(transaction, replace(vm, spec=spec, disks=state, disks_before=before))
    return operation


def _described(volume_id: str | None, find: FindVolume) -> str:
    """Return what a disk is in words: a volume by its name, which another one may have had."""
    if volume_id is None:
        return "a disk of the VM itself"
    volume = find(volume_id)
    return f"a deleted volume ({volume_id})" if volume is None else f"volume {volume.name!r}"


def _place_of(vm: Vm, volume_id: str | None, find: FindVolume) -> str:
    """Return where a volume is that a VM had as a disk of another name, or no longer has."""
    volume = None if volume_id is None else find(volume_id)
    if volume is None or volume.vm is None:
        return "not attached"
    return f"now its disk {volume.disk!r}" if volume.vm == vm.id else "attached to another VM"


def _grown(disk: DiskSpec, restored: RestoredDisk | None) -> DiskSpec:
    size_gib = disk.size_gib if restored is None else max(disk.size_gib, restored.size_gib)
    return replace(disk, size_gib=size_gib)
