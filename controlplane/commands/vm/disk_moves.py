"""Moves a disk of a VM, with its snapshots, to another pool of its node; or encrypts it.

While the node copies, the record names the old files alone, and ``DiskState.move`` beside them. One
numbered change then names the copies. The node deletes the copies of a move that the record no
longer has, whenever it learns of that, so giving up is one write.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.resources.disk_keys import key_hold
from controlplane.commands.sagas import new_saga, open_saga
from controlplane.commands.shared_objects import may_use_pool
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, require_level
from controlplane.commands.vm.backup_claims import free_vm
from controlplane.commands.vm.disks import check_changeable, disk_of
from controlplane.commands.vm.moved_disks import in_pool, with_copies
from shared.derived.disk_claims import backup_tie
from shared.derived.key_uses import why_unavailable
from shared.derived.snapshot_memory import memory_file_name, memory_files
from shared.derived.vm_properties import (
    files_of,
    files_with_snapshots,
    may_have_disks,
    may_have_run,
    next_file,
)
from shared.errors import FieldError, MoveRefused, StateConflict
from shared.journals.backups import BackupClaim
from shared.model import DisksBefore, DiskSpec, Node, Operation, Vm
from shared.parts.attachments import PoolFile
from shared.parts.disk_moves import DiskMove, DiskMoveJournal, MovedFile
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.pools import Pool
from shared.records.volumes import Volume

MOVE_DISK = "vm.move_disk"
# Two TiB at 5 MiB a second.
MOVE_DEADLINE = timedelta(days=5)


class MoveDisk(Struct, frozen=True, kw_only=True, tag="move_disk"):
    """Returns the operation's id. Raises NotFound, MoveRefused, UpgradeUnfinished.

    ``steps`` and ``no_return`` are those of the saga. With a ``key``, the disk stays in its pool.
    """

    vm_id: str
    disk: str
    pool: str
    mib_per_s: int = 0
    key: str = ""
    parent: str | None = None
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "moving a disk")
        vm = transaction.vm(self.vm_id)
        disk = disk_of(vm, self.disk)
        if reasons := tuple(self.reasons(transaction)):
            raise MoveRefused(reasons)
        journal = DiskMoveJournal(
            disk=disk.name, source=disk.pool, pool=self.pool, mib_per_s=self.mib_per_s, key=self.key
        )
        operation = new_saga(
            transaction,
            MOVE_DISK,
            target=vm.id,
            tenant=vm.tenant,
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=MOVE_DEADLINE,
            journal=journal,
            parent=self.parent,
        )
        if vm.status.node is None:
            state = vm.disks.with_key(disk.name, self.key) if self.key else vm.disks
            changed = replace(vm, spec=in_pool(vm.spec, disk.name, self.pool), disks=state)
        else:
            move = self._move(transaction, operation.id, vm, disk)
            copies = tuple(dict.fromkeys(move.names.values()))
            journal = replace(journal, node=vm.status.node, change=move.change, copies=copies)
            operation = replace(operation, saga=journal)
            claim = BackupClaim(operation=operation.id, node=vm.status.node, moves=True)
            status = replace(vm.status, backup=claim)
            changed = replace(vm, disks=replace(vm.disks, move=move), status=status)
        open_saga(transaction, operation)
        put_vm(transaction, changed)
        transaction.audit(MOVE_DISK, vm.id, self.by, vm.tenant)
        _event(transaction, f"{MOVE_DISK}_requested", operation, self.by)
        return operation.id

    def reasons(self, transaction: Transaction) -> Iterator[FieldError]:
        """Yield all that speaks against the move."""
        vm = transaction.vm(self.vm_id)
        disk = disk_of(vm, self.disk)
        yield from (self._against_key if self.key else self._against_pool)(transaction, vm, disk)
        if not _has_files_or_no_node(transaction, vm, disk) and (
            self.key or self.pool != disk.pool
        ):
            yield FieldError("", "never_ran", f"{vm.name!r} has not run yet: start it first")
        yield from _against_vm(transaction, vm)

    def _against_key(
        self, transaction: Transaction, vm: Vm, disk: DiskSpec
    ) -> Iterator[FieldError]:
        key = transaction.find(TenantKey, self.key)
        if key is not None and key.destruction is not None:
            yield FieldError("", "no_key", "the tenant's key is scheduled for destruction")
        elif why := why_unavailable(self.key, key):
            yield FieldError("", "key_unavailable", why)
        if vm.disks.snapshots:
            why = (
                f"{vm.name!r} has snapshots, which would stay in clear: delete "
                f"{', '.join(repr(snapshot.name) for snapshot in vm.disks.snapshots)} first "
                f"(novacron vm snapshot ls {vm.name})"
            )
            yield FieldError("", "has_snapshots", why)
        if vm.disks.pivot is not None:
            yield FieldError("", "disks_in_use", "its node is merging its files: try again shortly")
        if other := vm.replicated_to or (vm.transit and vm.transit.other):
            why = (
                f"{other.peer} gets copies of its disks, which cannot be encrypted: end that first"
            )
            yield FieldError("", "replicated", why)

    def _against_pool(
        self, transaction: Transaction, vm: Vm, disk: DiskSpec
    ) -> Iterator[FieldError]:
        if self.pool == disk.pool:
            yield FieldError("/pool", "same_pool", f"disk {disk.name!r} is already in this pool")
            return
        if not may_use_pool(transaction, self.pool, vm.tenant):
            why = f"the VM's tenant may not use pool {self.pool!r}: ask an administrator"
            yield FieldError("/pool", "other_tenants", why)
        node = transaction.find(Node, vm.status.node or "")
        nodes = transaction.nodes() if node is None else (node,)
        if not any(self.pool in _pools(each) for each in nodes):
            # Members of a tenant see no nodes, so this names none.
            usable = {pool for each in nodes for pool in _pools(each)} - {disk.pool}
            others = sorted(each for each in usable if may_use_pool(transaction, each, vm.tenant))
            lacks = "no node has a" if node is None else "the VM's node has no"
            choice = f"choose one of {', '.join(others)}" if others else "there is no other pool"
            yield FieldError("/pool", "missing_pool", f"{lacks} pool {self.pool!r}: {choice}")

    def _move(
        self, transaction: Transaction, operation_id: str, vm: Vm, disk: DiskSpec
    ) -> DiskMove:
        node = transaction.node(vm.status.node or "")
        volume = transaction.find(Volume, disk.volume or "")
        # Nothing reads these, so they are not copied; but they go with the old files.
        unused = () if volume is None or volume.salvage is None else volume.salvage.other_files
        names = (*unused, *files_with_snapshots(vm.id, vm.spec, vm.disks, disk.name))
        if (pivot := vm.disks.pivot) is not None and pivot.disk == disk.name:
            names = (*names, pivot.new)  # its result drops the file that does not exist
        memory = self._memory_along(transaction, vm, disk)
        first, last = vm.disks.change + 1, vm.disks.change + len(memory) + len(names)
        files = [
            MovedFile(original=name, copy=memory_file_name(vm.id, number))
            for number, name in enumerate(memory, start=first)
        ]
        files += (
            MovedFile(original=name, copy=next_file(vm.id, disk, last if self.key else number))
            for number, name in enumerate(names, start=first + len(memory))
        )
        return DiskMove(
            operation=operation_id,
            disk=disk.name,
            source=disk.pool,
            pool=self.pool,
            files=tuple(files),
            change=last,
            shared=self.pool in node.shared_pools,
            mib_per_s=self.mib_per_s,
            key=self.key,
        )

    def _memory_along(self, transaction: Transaction, vm: Vm, disk: DiskSpec) -> list[str]:
        """Return the memory files that follow the first disk; libvirt cannot load one from Ceph."""
        is_ceph = any(pool.ceph and pool.name == self.pool for pool in transaction.all_of(Pool))
        if is_ceph or disk.name != vm.spec.disks[0].name:
            return []
        return [file.name for file in memory_files(vm.disks) if file.pool == disk.pool]


def journal_of(operation: Operation) -> DiskMoveJournal:
    assert isinstance(operation.saga, DiskMoveJournal), "the journal of a disk's move"
    return operation.saga


def move_of(vm: Vm | None, operation: Operation) -> DiskMove | None:
    """Return the operation's move while the VM's record has it."""
    move = None if vm is None else vm.disks.move
    return move if move is not None and move.operation == operation.id else None


def why_overtaken(vm: Vm, operation: Operation) -> str:
    """Return why the copies of a move must not become the disk's any more; empty if they may."""
    move = move_of(vm, operation)
    if move is None or vm.deleting or vm.status.node != journal_of(operation).node:
        return "the VM has left its node in the meantime"
    if vm.disks.pivot is not None:
        return ""  # its result decides which of the move's files exist
    names = files_with_snapshots(vm.id, vm.spec, vm.disks, move.disk)
    is_same = names[-1:] == (move.files[-1].original,) and set(names) <= move.names.keys()
    if not is_same or vm.disks.change >= move.change or vm.disks_before is not None:
        return "the VM's disks have changed in the meantime"
    return ""


def name_copies(transaction: Transaction, operation: Operation) -> Operation:
    """Begin the change by which the guest goes on in the copies. Raises StateConflict."""
    vm = transaction.vm(operation.target)
    if why := why_overtaken(vm, operation):
        raise StateConflict(why)
    move = vm.disks.move
    assert move is not None, "it is not overtaken"
    old = (PoolFile(pool=move.source, name=file.original) for file in move.files)
    before = DisksBefore(
        disks=vm.spec.disks, state=replace(vm.disks, move=None), cdroms=vm.spec.cdroms
    )
    moved = with_copies(vm, move)
    state = replace(
        moved.disks,
        change=move.change,
        discarded=(*vm.disks.discarded, *old),
        move=replace(move, switching=True),
    )
    put_vm(transaction, replace(moved, disks=state, disks_before=before))
    return operation


def give_up(transaction: Transaction, operation: Operation) -> Operation:
    """Take a move out of the VM's record. No later change gets the names of its copies."""
    vm = transaction.vm(operation.target)
    move = move_of(vm, operation)
    if move is not None and not move.switching:
        state = replace(vm.disks, move=None, change=max(vm.disks.change, move.change))
        put_vm(transaction, replace(vm, disks=state))
    return operation


def finish(transaction: Transaction, operation: Operation) -> Operation:
    """End a move that has succeeded."""
    _event(transaction, "vm.disk_moved", operation, Author(operation.by, trace=operation.trace))
    return free_vm(transaction, operation)


def has_moved(vm: Vm, journal: DiskMoveJournal) -> bool:
    """Return whether the record names the copies of a move."""
    chains = files_of(vm.id, vm.spec, vm.disks)
    return any(chain.files[-1] in journal.copies for chain in chains)


def _against_vm(transaction: Transaction, vm: Vm) -> Iterator[FieldError]:
    """Yield what keeps all disks of a VM where they are."""
    unclaimed = replace(vm, status=replace(vm.status, backup=None))
    if tie := backup_tie(vm):
        yield FieldError("", "disks_in_use", tie)
    try:
        check_changeable(transaction, unclaimed)
    except StateConflict as conflict:
        code = StateConflict.code if vm.adoption is None else "adopted"
        yield FieldError("", code, str(conflict))
    if why := key_hold(transaction, vm):
        yield FieldError("", "key_unavailable", why)
    node = transaction.find(Node, vm.status.node or "")
    if vm.status.unproven is not None or (node is not None and node.is_off):
        yield FieldError(
            "", "node_unreachable", "the VM's node is unreachable: wait until it is online"
        )


def _has_files_or_no_node(transaction: Transaction, vm: Vm, disk: DiskSpec) -> bool:
    """Return whether it is known which files a disk has: all that the record names, or none."""
    if vm.status.node is not None:
        return may_have_run(vm)
    return not may_have_disks(vm) and transaction.find(Volume, disk.volume or "") is None


def _pools(node: Node) -> set[str]:
    return set() if node.inventory is None else {pool.name for pool in node.inventory.pools}


def _event(transaction: Transaction, kind: str, operation: Operation, by: Author) -> None:
    journal = journal_of(operation)
    transaction.event(
        kind,
        operation.target,
        by,
        tenant=operation.tenant,
        disk=journal.disk,
        source=journal.source,
        pool=journal.pool,
    )
