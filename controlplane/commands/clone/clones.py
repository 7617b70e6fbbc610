"""Begins clones of VMs, and writes what their steps change in the original and in the clone.

The clone has a claim that keeps it from starting until its disks are whole. The original has one
while its files are read: it starts and stops as before, but its disks stay as they are. The
functions below the command are effects of the steps in ``controlplane/sagas/clone.py``.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.clone.temporary_snapshots import (
    DropTemporarySnapshot,
    is_online,
    temporary_snapshot,
    with_temporary_snapshot,
    without_blank_overlays,
)
from controlplane.commands.conditions import without_condition
from controlplane.commands.operations import put_vm
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.tpm import replace_tpm, tpm_of
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, require_level
from controlplane.commands.vm.attempts import BindVm, NodeCheck
from controlplane.commands.vm.backup_claims import reason_to_wait
from controlplane.commands.vm.disks import changeable
from controlplane.commands.vm.migrations import copy_time
from controlplane.commands.vm.snapshots import check_snapshot_firmware, firmware_of, snapshot_of
from controlplane.commands.vm.vms import CreateVm, DeleteVm
from shared.derived.ceph_images import ceph_pools_of
from shared.derived.disk_claims import incomplete_disks
from shared.derived.unpinned_vms import is_stopped
from shared.derived.vm_properties import (
    PLACED,
    data_elsewhere,
    disks_change,
    first_file,
    may_have_run,
    next_file,
    unknown_node,
)
from shared.errors import StateConflict
from shared.journals.backups import BackupClaim
from shared.journals.clones import CloneJournal
from shared.model import DisksBefore, DiskSpec, Node, Operation, Power, Vm
from shared.parts.attachments import DiskFiles, DiskState, VmSnapshot
from shared.records.pools import Pool
from shared.records.tpm import TpmVersion

CLONE = "vm.clone"
# Even over a slow link, 10 TiB arrive in this time.
CLONE_DEADLINE = timedelta(days=2)
# From or to one node. One copy fills a link or a disk; a second uses the time in which that waits.
CLONES_MAX = 2


class CloneVm(Struct, frozen=True, kw_only=True, tag="clone_vm"):
    """Makes ``vm`` with copies of another VM's disks, or of those in its snapshot ``snapshot_id``.

    ``node_id`` is the clone's node; by default the scheduler chooses one. ``notes`` tell the user
    what stays the same. Returns the operation's id. Raises what ``CreateVm`` raises, NotFound, and
    StateConflict for an original that cannot be cloned.
    """

    original_id: str
    snapshot_id: str = ""
    vm: CreateVm
    node_id: str = ""
    power_on: bool = True
    new_tpm: bool = False
    quiesced: bool = False
    mib_per_s: int = 0
    compress: bool = False
    notes: tuple[str, ...] = ()
    steps: tuple[str, ...]
    no_return: frozenset[str]

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "a clone")
        original, by = transaction.vm(self.original_id), self.vm.by
        check_cloneable(original, self.snapshot_id)
        if not reason_to_wait(original):
            changeable(transaction, original.id)
        if not is_online(transaction, original):
            raise StateConflict(
                f"cannot clone {original.name!r} while its node is unreachable: wait until the "
                "node is online"
            )
        notes = self.notes
        if self.snapshot_id:
            snapshot, needs_tpm = snapshot_of(original, self.snapshot_id), not self.new_tpm
            notes += check_snapshot_firmware(transaction, original, snapshot, needs_tpm=needs_tpm)
        vm = self.vm.make(transaction)
        if not _has_same_keys(original, vm):
            raise StateConflict(
                f"cannot clone {original.name!r}: a clone has copies of its files, and those are "
                f"not encrypted with the tenant's key. Encrypt it first (novacron vm encrypt "
                f"{original.name}), or restore a backup of it as a new VM"
            )
        operation = self._operation(transaction, vm, notes)
        open_saga(transaction, operation)
        transaction.audit(CLONE, vm.id, by, vm.tenant)
        transaction.event("vm.created", vm.id, by, tenant=vm.tenant, name=vm.name)
        transaction.event(
            "vm.clone_requested", original.id, by, tenant=vm.tenant, clone=vm.id, clone_name=vm.name
        )
        # The scheduler gives a node to each VM that should run, and to no other.
        spec = replace(vm.spec, power=Power.STOPPED if self.node_id else Power.RUNNING)
        source = transaction.node(original.status.node or "")
        vm = as_clone(vm, original, source, transaction.all_of(Pool), operation.id)
        put_vm(transaction, replace(vm, spec=spec))
        return operation.id

    def _operation(self, transaction: Transaction, vm: Vm, notes: tuple[str, ...]) -> Operation:
        return new_saga(
            transaction,
            CLONE,
            target=vm.id,
            tenant=vm.tenant,
            steps=self.steps,
            no_return=self.no_return,
            by=self.vm.by,
            within=CLONE_DEADLINE + copy_time(vm, self.mib_per_s),
            journal=CloneJournal(
                original=self.original_id,
                snapshot=self.snapshot_id,
                node=self.node_id,
                power_on=self.power_on,
                new_tpm=self.new_tpm,
                quiesced=self.quiesced,
                mib_per_s=self.mib_per_s,
                compress=self.compress,
            ),
            notes=notes,
        )


def check_cloneable(vm: Vm, snapshot_id: str) -> None:
    """Raise StateConflict if waiting does not help to clone a VM; NotFound without the snapshot."""
    if why := next(_blockers(vm, snapshot_of(vm, snapshot_id) if snapshot_id else None), ""):
        raise StateConflict(f"cannot clone {vm.name!r}: {why}")


def _blockers(vm: Vm, snapshot: VmSnapshot | None) -> Iterator[str]:
    if vm.deleting:
        yield "it is being deleted"
    if vm.adoption is not None:
        yield (
            "it was adopted, and NovaCron cannot snapshot adopted disks: back it up, and restore "
            "the backup as a new VM (novacron backup restore BACKUP --name NEW)"
        )
    if vm.status.unproven is not None:
        yield unknown_node(vm)
    if vm.status.backup is not None and vm.status.backup.restores:
        operation = vm.status.backup.operation
        yield incomplete_disks(vm) or f"its own disks are not complete yet: wait for {operation}"
    if not vm.spec.disks or not may_have_run(vm) or vm.status.node is None:
        lack = "has never run, so its disks have no data" if vm.spec.disks else "has no disks"
        yield f"it {lack}: create another VM like it instead (novacron vm create)"
    if why := data_elsewhere(vm):
        yield why
    if snapshot is not None:
        saved = {file.disk for file in snapshot.files}
        own = {disk.name for disk in vm.spec.disks if disk.volume is None}
        if snapshot.temporary or not own <= saved:
            yield (
                f"snapshot {snapshot.name!r} does not include all of its disks: choose another one"
            )


def cloned_disks(vm: Vm, snapshot_id: str) -> tuple[DiskSpec, ...]:
    """Return the disks of a VM that its clone gets; a snapshot lacks volumes that came later."""
    if not snapshot_id:
        return vm.spec.disks
    saved = {file.disk for file in snapshot_of(vm, snapshot_id).files}
    return tuple(disk for disk in vm.spec.disks if disk.name in saved)


def as_clone(
    vm: Vm, original: Vm, source: Node, pools: Iterable[Pool], operation_id: str = "planned"
) -> Vm:
    """Return a new VM with the claim of a clone, and with the images that back its disks.

    A disk in a shared directory has no backing image, and one that leaves a Ceph pool is flattened.
    """
    new_pools = {disk.name: disk.pool for disk in vm.spec.disks}
    disks = [disk for disk in original.spec.disks if disk.name in new_pools]
    ceph_pools = ceph_pools_of(pools, disks)
    backed = {
        disk.name
        for disk in disks
        if disk.pool not in {*source.shared_pools, *ceph_pools}
        or (disk.pool in ceph_pools and disk.pool == new_pools[disk.name])
    }
    origins = (origin for origin in original.origins if origin.disk in backed and not origin.copied)
    claim = BackupClaim(operation=operation_id, restores=True, clones=True, source_pools=ceph_pools)
    return replace(vm, origins=tuple(origins), status=replace(vm.status, backup=claim))


def local_images(clone: Vm, original: Vm) -> dict[str, str]:
    """Return, by disk, the images of which a clone needs a copy on its node."""
    assert clone.status.backup is not None, "it is being cloned"
    ceph_pools = clone.status.backup.source_pools
    in_ceph = {disk.name for disk in original.spec.disks if disk.pool in ceph_pools}
    return {origin.disk: origin.image for origin in clone.origins if origin.disk not in in_ceph}


def image_faults(clone: Vm, original: Vm, shared_pools: frozenset[str]) -> Iterator[str]:
    """Yield a fault for each disk of a clone that would lie over an image in a shared pool."""
    over_images = local_images(clone, original)
    for disk in clone.spec.disks:
        if disk.name in over_images and disk.pool in shared_pools:
            yield (
                f"disk {disk.name!r} is backed by an image, so it cannot be cloned into the "
                f"shared pool {disk.pool!r}: clone it into a local pool, then move it (novacron "
                "vm move-disk)"
            )


def journal_of(operation: Operation) -> CloneJournal:
    assert isinstance(operation.saga, CloneJournal), "a clone's journal"
    return operation.saga


def is_held(vm: Vm, operation: Operation) -> bool:
    """Return whether an operation has the claim on a VM."""
    return vm.status.backup is not None and vm.status.backup.operation == operation.id


def reason_to_queue(original: Vm, operation: Operation, others: Iterable[Operation]) -> str:
    """Return what a clone has to wait for before it can claim its original; empty if nothing."""
    if why := reason_to_wait(original):
        return why
    if temporary_snapshot(original) is not None:
        return "the VM still has the snapshot of an earlier clone"
    copying = [
        (each.saga.source, each.saga.node)
        for each in others
        if isinstance(each.saga, CloneJournal) and each.saga.temporary and each.id != operation.id
    ]
    for node_id in (original.status.node, journal_of(operation).node):
        if (busy := sum(node_id in ends for ends in copying)) >= CLONES_MAX:
            return f"{busy} clones are in progress on one of its nodes (limit {CLONES_MAX})"
    return ""


# Effects of the saga's steps.


def bind(check: NodeCheck) -> Effect:
    """Bind the clone to the node that its user has named. Raises StateConflict unless it fits."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, by = _held(transaction, operation, operation.target), Author(operation.by)
        put_vm(transaction, replace(vm, spec=replace(vm.spec, power=Power.RUNNING)))
        node_id = journal_of(operation).node
        BindVm(vm_id=vm.id, node_id=node_id, by=by, check=check).decide(transaction)
        return operation

    return effect


def placed(transaction: Transaction, operation: Operation) -> Operation:
    """Record the clone's node. One that stays stopped takes no memory there from now on."""
    vm, journal = _held(transaction, operation, operation.target), journal_of(operation)
    if vm.status.node is None:
        raise StateConflict(f"{vm.name!r} no longer has a node")
    if not journal.power_on:
        spec = replace(vm.spec, power=Power.STOPPED)
        put_vm(transaction, replace(vm, spec=spec, status=without_condition(vm.status, PLACED)))
    return replace(operation, saga=replace(journal, node=vm.status.node))


def hold_original(transaction: Transaction, operation: Operation) -> Operation:
    """Claim the original, and take the temporary snapshot. Raises StateConflict while it cannot."""
    journal = journal_of(operation)
    vm, clone = changeable(transaction, journal.original), transaction.vm(operation.target)
    if why := reason_to_queue(vm, operation, transaction.all_of(Operation)):
        raise StateConflict(f"cannot clone {vm.name!r} yet: {why}")
    if not has_same_disks(vm, clone, journal.snapshot):
        raise StateConflict(f"the disks of {vm.name!r} have changed")
    assert vm.status.node is not None, "its node is settled"
    named = snapshot_of(vm, journal.snapshot) if journal.snapshot else None
    held = with_temporary_snapshot(transaction, vm, named, quiesced=journal.quiesced)
    claim = BackupClaim(operation=operation.id, node=vm.status.node, clones=True)
    put_vm(transaction, replace(held, status=replace(held.status, backup=claim)))
    journal = replace(
        journal,
        source=vm.status.node,
        temporary=held.disks.snapshots[-1].id,
        stopped_at=vm.status.generation if named is None and is_stopped(vm) else None,
    )
    return replace(operation, saga=journal)


def has_same_disks(original: Vm, clone: Vm, snapshot_id: str) -> bool:
    """Return whether the original's disks still match those allocated for its clone."""
    sizes = {disk.name: disk.size_gib for disk in cloned_disks(original, snapshot_id)}
    is_same = sizes == {disk.name: disk.size_gib for disk in clone.spec.disks}
    return is_same and _has_same_keys(original, clone)


def _has_same_keys(original: Vm, clone: Vm) -> bool:
    names = (disk.name for disk in clone.spec.disks)
    return all(original.disks.key_of(name) == clone.disks.key_of(name) for name in names)


def name_files(transaction: Transaction, operation: Operation) -> Operation:
    """Record which files are read, and name their copies."""
    journal = journal_of(operation)
    original = _held(transaction, operation, journal.original)
    clone = _held(transaction, operation, operation.target)
    files = snapshot_of(original, journal.temporary).files
    put_vm(transaction, with_copied_files(clone, files))
    return replace(operation, saga=replace(journal, files=files))


def with_copied_files(clone: Vm, files: tuple[DiskFiles, ...]) -> Vm:
    """Return a clone with names for the copies of ``files``.

    These are the clone's before they exist, so that its deletion removes whatever is there of them.
    """
    counts = {file.disk: len(file.files) for file in files}
    copies = tuple(_copies(clone.id, disk, counts[disk.name]) for disk in clone.spec.disks)
    change = max(counts.values()) - 1
    status = replace(clone.status, disk_change=change)
    state = DiskState(change=change, files=copies, keys=clone.disks.keys)
    return replace(clone, disks=state, status=status)


def with_whole_disks(clone: Vm) -> Vm:
    """Return a clone without its claim. Its node enlarges the disks that have grown."""
    state = replace(clone.disks, change=clone.disks.change + 1)
    before = DisksBefore(disks=clone.spec.disks, state=state, cdroms=clone.spec.cdroms)
    status = replace(clone.status, backup=None, has_run=True)
    return replace(clone, disks=state, disks_before=before, status=status)


def _copies(vm_id: str, disk: DiskSpec, count: int) -> DiskFiles:
    upper = (next_file(vm_id, disk, number) for number in range(1, count))
    return DiskFiles(disk=disk.name, files=(first_file(vm_id, disk), *upper))


def release_clone(transaction: Transaction, operation: Operation) -> Operation:
    """Let a clone start, whose disks are whole, and give up the original."""
    vm, journal = _held(transaction, operation, operation.target), journal_of(operation)
    if vm.status.node != journal.node:
        raise StateConflict(f"{vm.name!r} is no longer on the node that has its disks")
    original = _held(transaction, operation, journal.original)
    then = firmware_of(transaction, snapshot_of(original, journal.snapshot or journal.temporary))
    if vm.spec.hardware.tpm and not journal.new_tpm:
        copy = TpmVersion(state=then.tpm, saved_at=transaction.now)
        replace_tpm(transaction, vm, copy if then.tpm else tpm_of(transaction, original.id).current)
    variables = then.uefi_variables or original.uefi_variables
    put_vm(transaction, replace(with_whole_disks(vm), uefi_variables=variables))
    transaction.event(
        "vm.cloned",
        vm.id,
        Author(operation.by),
        tenant=vm.tenant,
        original=original.id,
        original_name=original.name,
    )
    return free_original(transaction, operation)


def free_original(transaction: Transaction, operation: Operation) -> Operation:
    """Give up the claim on the original, and drop the temporary snapshot.

    If its disks cannot be changed now, ``DropTemporarySnapshots`` does that later.
    """
    journal = journal_of(operation)
    vm = transaction.find(Vm, journal.original)
    if vm is not None and is_held(vm, operation):
        snapshot = temporary_snapshot(vm)
        vm = replace(vm, status=replace(vm.status, backup=None))
        stayed_stopped = is_stopped(vm) and vm.status.generation == journal.stopped_at
        if (
            snapshot is not None
            and stayed_stopped
            and is_online(transaction, vm)
            and not disks_change(vm)
        ):
            vm = without_blank_overlays(vm, snapshot)
        put_vm(transaction, vm)
        with contextlib.suppress(StateConflict):
            DropTemporarySnapshot(vm_id=vm.id).decide(transaction)
    return replace(operation, saga=replace(journal, temporary=""))


def give_up(transaction: Transaction, operation: Operation) -> Operation:
    """Undo the request: the clone is deleted, with its files."""
    vm = transaction.find(Vm, operation.target)
    if vm is not None and is_held(vm, operation) and not vm.deleting:
        # Only a VM that has run keeps its record until a node that is off has deleted its files.
        status = replace(vm.status, backup=None, has_run=bool(vm.disks.files))
        put_vm(transaction, replace(vm, status=status, protected=False))
        DeleteVm(vm_id=vm.id, by=Author(operation.by), purge=True).decide(transaction)
    return replace(operation, notes=())


def _held(transaction: Transaction, operation: Operation, vm_id: str) -> Vm:
    """Return a VM that the operation holds. Raises StateConflict if it does not any more."""
    vm = transaction.find(Vm, vm_id)
    if vm is None or vm.deleting or not is_held(vm, operation):
        raise StateConflict(f"{operation.id} no longer holds {vm_id}")
    return vm
