"""Begins restores of backups, and writes what they change: a new VM, a VM's disks, or a volume.

While its disks are being fetched, a VM has a claim that keeps it from starting. Nothing that is
there already changes before all disks are whole. The functions below the commands are effects of
the steps in ``controlplane/features/backups/sagas/restore.py``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import timedelta
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.admission_rules import VmChange
from controlplane.commands.network.vm_allocation import cdrom_of
from controlplane.commands.operations import put_vm
from controlplane.commands.resources.disk_keys import key_for_new_disk
from controlplane.commands.resources.library import make_named
from controlplane.commands.resources.volumes import DeleteVolume
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.tpm import replace_firmware
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from controlplane.commands.vm.disks import (
    AttachVolume,
    changeable,
)
from controlplane.commands.vm.lazy_disks import with_own_files
from controlplane.commands.vm.vms import CreateVm, DeleteVm
from controlplane.features.backups.commands.backup_index import Source, backup_in
from shared.derived.vm_properties import first_file
from shared.errors import NameTaken, StateConflict
from shared.journals.backups import BackupClaim, RestoredDisk, RestoreJournal
from shared.model import (
    DiskSpec,
    Operation,
    Power,
    Record,
    Vm,
    VmSpec,
)
from shared.parts.attachments import PoolFile, Port
from shared.parts.expiry import Expiry
from shared.parts.tpm import EncryptedFirmware, EncryptedTpm
from shared.records.backups import Backup, BackupSeries, lack_of, series_id
from shared.records.volumes import Volume

R = TypeVar("R", bound=Record)

RESTORE, RESTORE_VOLUME = "vm.restore", "volume.restore"
# Even over a slow link, 10 TiB arrive in this time.
RESTORE_DEADLINE = timedelta(days=2)
# Steps: a restore waits for a node and a slot there; the node fetches the disks; those of a guest
# that runs from its backup are copied.
PLACE, FETCH, FOLLOW = "place", "fetch", "follow"
# On one node. One fetch fills a link or a disk; a second one uses the time in which that waits.
FETCHES_MAX = 2


class Course(Struct, frozen=True, kw_only=True):
    """How a restore goes on: the saga's steps, and what happens when the disks are there.

    ``follows``: the guest starts at once, and its disks are copied while it runs.
    ``allow_damaged``: what the backup has lost becomes zeros. ``notes`` are for its user.
    """

    steps: tuple[str, ...]
    no_return: frozenset[str]
    power_on: bool = True
    follows: bool = False
    allow_damaged: bool = False
    parent: str | None = None
    notes: tuple[str, ...] = ()


class AsBackedUp(Struct, frozen=True, kw_only=True):
    """The VM that a restore would make if its request changed nothing."""

    name: str
    labels: dict[str, str]
    spec: VmSpec
    flavor: str | None
    ports: tuple[Port, ...]
    # That of the backed-up VM; no restored VM has one.
    expiry: Expiry | None = None


class RestoreAsVm(Struct, frozen=True, kw_only=True, tag="restore_as_vm"):
    """Makes a new VM of a backup; its disks, ``uefi_variables`` and ``tpm`` come from there.

    ``as_backed_up`` is None unless the request changes the VM.
    Returns the operation's id. Raises what ``CreateVm`` raises, and NotFound without the backup.
    """

    source: Source
    vm: CreateVm
    course: Course
    uefi_variables: bytes = b""
    tpm: EncryptedTpm | None = None
    as_backed_up: AsBackedUp | None = None

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "a backup")
        series, backup = backup_in(transaction, self.source)
        by, vm = self.vm.by, self.vm.make(transaction)
        vm = replace(vm, uefi_variables=self.uefi_variables or vm.uefi_variables)
        if vm.spec.hardware.tpm:
            vm = replace_firmware(transaction, vm, EncryptedFirmware(tpm=self.tpm))
        disks = tuple(
            RestoredDisk(
                disk=disk.name,
                pool=disk.pool,
                file=first_file(vm.id, disk),
                size_gib=disk.size_gib,
                key=vm.disks.key_of(disk.name),
            )
            for disk in vm.spec.disks
        )
        journal = new_journal(series, backup, disks, self.course)
        operation = open_restore(transaction, vm.id, vm.tenant, journal, self.course, by)
        transaction.event("vm.created", vm.id, by, tenant=vm.tenant, name=vm.name)
        claim = BackupClaim(operation=operation.id, restores=True)
        # Only a VM that should run gets a node; whether it does in the end, the journal says.
        spec = replace(vm.spec, power=Power.RUNNING)
        put_vm(transaction, replace(vm, spec=spec, status=replace(vm.status, backup=claim)))
        return operation.id

    def vm_changes(self, transaction: Transaction, written: list[VmChange]) -> Iterator[VmChange]:
        """Yield only what the request changes: no rule refuses the VM as it was backed up."""
        if (was := self.as_backed_up) is None:
            return
        for _, vm in written:
            # Without its image's id, a CD would be unknown to a rule, which excuses any other CD.
            drives = (cdrom_of(transaction, vm.tenant, cd.image, "", []) for cd in was.spec.cdroms)
            spec = replace(was.spec, cdroms=tuple(drives))
            before = replace(vm, name=was.name, labels=was.labels, flavor=was.flavor, spec=spec)
            if spec.nics != self.vm.spec.nics:
                before = replace(before, ports=was.ports)
            yield before, vm
            if was.expiry is not None:
                # A rule that is violated only because the expiry is dropped excuses no change.
                yield replace(before, expiry=was.expiry), replace(vm, expiry=was.expiry)


class RestoreDisk(Struct, frozen=True, kw_only=True, tag="restore_disk"):
    """Makes a new volume of one disk of a backup, for the VM ``attach_to`` if that is given.

    Returns the operation's id. Raises NotFound, NameTaken, StateConflict.
    """

    source: Source
    disk: str
    name: str
    pool: str
    size_gib: int
    attach_to: str = ""
    course: Course
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "a backup")
        series, backup = backup_in(transaction, self.source)
        node = self._node_to_attach(transaction)
        volume = Volume(
            id="",
            name=self.name,
            tenant=series.tenant,
            created_at=transaction.now,
            updated_at=transaction.now,
            size_gib=self.size_gib,
            pool=self.pool,
            node=node,
            key=key_for_new_disk(transaction, series.tenant),
        )
        volume_id = make_named(transaction, volume, self.by)
        restored = RestoredDisk(
            disk=self.disk,
            pool=self.pool,
            file=f"{volume_id}.qcow2",
            size_gib=self.size_gib,
            key=volume.key,
        )
        journal = new_journal(series, backup, (restored,), self.course, node=node)
        journal = replace(journal, attach_to=self.attach_to)
        operation = open_restore(
            transaction, volume_id, series.tenant, journal, self.course, self.by
        )
        made = _there(transaction, Volume, volume_id)
        transaction.put(replace(made, restore=operation.id))
        return operation.id

    def vm_changes(self, transaction: Transaction, written: list[VmChange]) -> Iterator[VmChange]:
        """Yield the VM with the volume that the saga will attach."""
        if self.attach_to:
            vm = transaction.vm(self.attach_to)
            disk = DiskSpec(name=self.name, size_gib=self.size_gib, pool=self.pool)
            yield vm, replace(vm, spec=replace(vm.spec, disks=(*vm.spec.disks, disk)))

    def _node_to_attach(self, transaction: Transaction) -> str | None:
        """Return the node of the VM that gets the volume, since the volume has to be there."""
        if not self.attach_to:
            return None
        vm = changeable(transaction, self.attach_to)
        if vm.status.node is None:
            raise StateConflict(f"{vm.name!r} has no node yet: start it first")
        if any(disk.name == self.name for disk in vm.spec.disks):
            raise NameTaken(
                f"{vm.name!r} already has a disk {self.name!r}: choose another volume name"
            )
        return vm.status.node


def journal_of(operation: Operation) -> RestoreJournal:
    assert isinstance(operation.saga, RestoreJournal), "a restore's journal"
    return operation.saga


def restored_vm(transaction: Transaction, operation: Operation) -> Vm:
    """Return the VM that a restore holds. Raises StateConflict if it does not any more."""
    vm = transaction.find(Vm, operation.target)
    claim = None if vm is None else vm.status.backup
    if vm is None or claim is None or claim.operation != operation.id:
        raise StateConflict(f"{operation.id} no longer holds {operation.target}")
    return vm


# Effects of the saga's steps.


def no_restore_slot(operations: Iterable[Operation], own_id: str, node_id: str) -> str:
    """Return why a restore has to wait for others on its node; empty if it does not."""
    busy = sum(
        isinstance(operation.saga, RestoreJournal)
        and operation.saga.node == node_id
        and operation.phase == FETCH
        and operation.id != own_id
        for operation in operations
    )
    return f"{busy} restores are running on the node (limit {FETCHES_MAX})" * (busy >= FETCHES_MAX)


def assign_node(node_id: str) -> Effect:
    """Record the node that gets the data. Raises StateConflict while it has no slot."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        if why := no_restore_slot(transaction.all_of(Operation), operation.id, node_id):
            raise StateConflict(why)
        vm = transaction.find(Vm, operation.target)
        if vm is not None and vm.status.backup is not None:
            claim = replace(vm.status.backup, node=node_id)
            put_vm(transaction, replace(vm, status=replace(vm.status, backup=claim)))
        return replace(operation, saga=replace(journal_of(operation), node=node_id))

    return effect


def use_target(target_id: str) -> Effect:
    """Record another target that has the restore's backup."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        return replace(operation, saga=replace(journal_of(operation), target=target_id))

    return effect


def note_fetching(transaction: Transaction, operation: Operation) -> Operation:
    """Record that the node has begun to fetch."""
    return replace(operation, saga=replace(journal_of(operation), fetching=True))


def release_vm(transaction: Transaction, operation: Operation) -> Operation:
    """Allow a VM with complete disks to start: from now on its node never recreates them.

    While some of them still read from the vault, the restore keeps it from moving.
    """
    vm, journal = restored_vm(transaction, operation), journal_of(operation)
    if vm.status.node != journal.node:
        raise StateConflict(f"{vm.name!r} is no longer on the node that has its disks")
    claim = BackupClaim(operation=operation.id, node=journal.node) if journal.follows else None
    status = replace(vm.status, backup=claim, has_run=True)
    power = Power.RUNNING if journal.power_on else Power.STOPPED
    lazy = tuple(disk.disk for disk in journal.disks) if journal.follows else ()
    transaction.event(
        "vm.restored", vm.id, Author(operation.by), tenant=vm.tenant, backup=journal.backup
    )
    put_vm(
        transaction,
        replace(
            vm,
            spec=replace(vm.spec, power=power),
            disks=replace(vm.disks, lazy=lazy),
            status=status,
        ),
    )
    return operation


def copy_disks(transaction: Transaction, operation: Operation) -> Operation:
    """Have the lazily fetched disks of a VM follow into files of their own while it runs."""
    vm = with_own_files(restored_vm(transaction, operation))
    put_vm(transaction, vm)
    return replace(operation, saga=replace(journal_of(operation), copied=vm.disks.change))


def release_volume(transaction: Transaction, operation: Operation) -> Operation:
    """Make a volume usable, whose data is all there."""
    volume, journal = _there(transaction, Volume, operation.target), journal_of(operation)
    (disk,) = journal.disks
    whole = replace(volume, restore="", node=journal.node, files=(disk.file,))
    whole = replace(whole, is_encrypted=bool(disk.key))
    transaction.put(replace(whole, updated_at=transaction.now))
    transaction.event(
        "volume.restored",
        volume.id,
        Author(operation.by),
        tenant=volume.tenant,
        backup=journal.backup,
    )
    return operation


def attach(transaction: Transaction, operation: Operation) -> Operation:
    """Attach the restored volume as the request said. Raises what ``AttachVolume`` raises."""
    volume = _there(transaction, Volume, operation.target)
    AttachVolume(
        vm_id=journal_of(operation).attach_to,
        volume_id=volume.id,
        disk=volume.name,
        by=Author(operation.by, trace=operation.trace),
    ).decide(transaction)
    return operation


def give_up(transaction: Transaction, operation: Operation) -> Operation:
    """Undo the request: a new VM or volume is deleted, any other VM is as it was before.

    Files that the node could not delete yet go with what they belong to.
    """
    journal, by = journal_of(operation), Author(operation.by)
    volume = transaction.find(Volume, operation.target)
    if volume is not None:
        files = tuple(disk.file for disk in journal.disks) if journal.fetching else ()
        transaction.put(replace(volume, restore="", files=files, node=journal.node or None))
        DeleteVolume(volume_id=volume.id, by=by, purge=True).decide(transaction)
        return operation
    vm = transaction.find(Vm, operation.target)
    if vm is None or vm.status.backup is None or vm.status.backup.operation != operation.id:
        return operation
    status = replace(vm.status, backup=None)
    if vm.id == journal.vm:
        disks = vm.disks
        if disks.change < journal.change:
            # No later change may use the names of these files again: they may still be there.
            left = tuple(PoolFile(pool=disk.pool, name=disk.file) for disk in journal.disks)
            discarded = (*disks.discarded, *left)
            disks = replace(disks, change=journal.change, discarded=discarded)
        put_vm(transaction, replace(vm, status=status, disks=disks))
        return operation
    status = replace(status, has_run=journal.fetching or status.has_run)
    put_vm(transaction, replace(vm, status=status, protected=False))
    DeleteVm(vm_id=vm.id, by=by, purge=True).decide(transaction)
    return operation


def new_journal(
    series: BackupSeries,
    backup: Backup,
    disks: tuple[RestoredDisk, ...],
    course: Course,
    *,
    change: int = 0,
    node: str | None = None,
) -> RestoreJournal:
    """Return the journal of a restore. Raises StateConflict for a copy that is only for a trial."""
    if backup.many_moments and course.parent is None:
        raise StateConflict(
            f"{backup.id} is not crash-consistent, because it was copied while the guest was "
            f"running: test it (novacron backup verify {backup.id} --boot), or complete the import "
            "(novacron import start)"
        )
    return RestoreJournal(
        target=series.target,
        vm=series.vm,
        backup=backup.id,
        node=node or "",
        disks=disks,
        follows=course.follows,
        power_on=course.power_on,
        change=change,
        allow_damaged=course.allow_damaged,
    )


def open_restore(
    transaction: Transaction,
    target: str,
    tenant: str,
    journal: RestoreJournal,
    course: Course,
    by: Author,
) -> Operation:
    kind = RESTORE_VOLUME if target.startswith("volume-") else RESTORE
    operation = new_saga(
        transaction,
        kind,
        target=target,
        tenant=tenant,
        steps=course.steps,
        no_return=course.no_return,
        by=by,
        within=RESTORE_DEADLINE,
        journal=journal,
        parent=course.parent,
    )
    series = transaction.find(BackupSeries, series_id(journal.vm, journal.target))
    for backup in () if series is None or kind == RESTORE_VOLUME else series.backups:
        if backup.id == journal.backup and backup.missing_disks:
            operation = replace(operation, notes=(lack_of(backup.missing_disks),))
    operation = replace(operation, notes=(*operation.notes, *course.notes))
    open_saga(transaction, operation)
    transaction.audit(kind, target, by, tenant)
    transaction.event(
        f"{kind}_requested",
        target,
        by,
        tenant=tenant,
        operation=operation.id,
        backup=journal.backup,
    )
    return operation


def _there(transaction: Transaction, kind: type[R], record_id: str) -> R:
    found = transaction.find(kind, record_id)
    if found is None:
        raise StateConflict(f"{record_id} no longer exists")
    return found
