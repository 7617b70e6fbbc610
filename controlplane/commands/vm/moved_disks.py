"""Brings a VM's record in line with what its node says of a disk's move."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from shared.derived.snapshot_memory import with_memories
from shared.derived.vm_properties import files_of
from shared.model import Node, Power, Vm, VmSpec
from shared.parts.attachments import DiskFiles, PoolFile, SnapshotMemory
from shared.parts.disk_moves import DiskMove
from shared.records.volumes import Volume


def in_pool(spec: VmSpec, disk: str, pool: str) -> VmSpec:
    """Return a spec with one of its disks in another pool."""
    disks = (replace(each, pool=pool) if each.name == disk else each for each in spec.disks)
    return replace(spec, disks=tuple(disks))


def with_copies(vm: Vm, move: DiskMove) -> Vm:
    """Return a VM whose disk and snapshots consist of the copies of a move."""
    names = move.names

    def copied(chains: tuple[DiskFiles, ...]) -> tuple[DiskFiles, ...]:
        return tuple(replace(chain, files=copies_of(chain)) for chain in chains)

    def copies_of(chain: DiskFiles) -> tuple[str, ...]:
        return tuple(dict.fromkeys(names.get(name, name) for name in chain.files))

    def moved(memory: SnapshotMemory) -> SnapshotMemory:
        if memory.file.name not in names:
            return memory
        copy = PoolFile(pool=move.pool, name=names[memory.file.name])
        return replace(memory, file=copy, node="" if move.shared else vm.status.node or "")

    # A disk that still has its first file alone is not among the recorded ones.
    recorded = {move.disk, *(file.disk for file in vm.disks.files)}
    files = tuple(file for file in files_of(vm.id, vm.spec, vm.disks) if file.disk in recorded)
    snapshots = tuple(
        replace(snapshot, files=copied(snapshot.files)) for snapshot in vm.disks.snapshots
    )
    state = with_memories(replace(vm.disks, files=copied(files), snapshots=snapshots), moved)
    if move.key:
        state = state.with_key(move.disk, move.key)
    return replace(vm, spec=in_pool(vm.spec, move.disk, move.pool), disks=state)


def with_made_move(transaction: Transaction, vm: Vm, move: DiskMove) -> Vm:
    """Return a VM whose guest has gone on in the copies; an attached volume follows."""
    disk = next(each for each in vm.spec.disks if each.name == move.disk)
    volume = transaction.find(Volume, disk.volume or "")
    if volume is not None:
        chain = next(file for file in files_of(vm.id, vm.spec, vm.disks) if file.disk == disk.name)
        moved = replace(volume, pool=move.pool, node=vm.status.node, files=chain.files)
        if move.key:
            moved = replace(moved, key=move.key, is_encrypted=True)
        if volume.salvage is not None:
            moved = replace(moved, salvage=replace(volume.salvage, other_files=()))
        transaction.put(replace(moved, updated_at=transaction.now))
    is_whole = move.shared or bool(move.key)
    origins = tuple(
        replace(origin, copied=True) if is_whole and origin.disk == move.disk else origin
        for origin in vm.origins
    )
    status = vm.status
    if move.key and move.disk not in status.encrypted_disks:
        status = replace(status, encrypted_disks=(*status.encrypted_disks, move.disk))
    return replace(vm, origins=origins, disks=replace(vm.disks, move=None), status=status)


def with_refused_move(vm: Vm) -> Vm:
    """Return a VM with its disk in the old pool again. The node has never left that, and never
    will for this change, so it has nothing to take back.
    """
    before = vm.disks_before
    assert before is not None, "the change is under way"
    return replace(
        vm,
        spec=replace(vm.spec, disks=before.disks),
        disks=replace(before.state, change=vm.disks.change),
        disks_before=None,
    )


def with_lost_switch(transaction: Transaction, vm: Vm, node: Node) -> Vm:
    """Return a VM whose node never tells whether it has switched, with the files that others see.

    Old files that are still there are the newest: the node deletes them right after the switch. A
    copy may lack the last writes, so a person decides about the next start.
    """
    move = vm.disks.move
    assert move is not None, "it switches"
    vm = replace(vm, spec=replace(vm.spec, power=Power.STOPPED))
    if move.source in node.shared_pools:
        return with_refused_move(vm)
    made = with_made_move(transaction, vm, move)
    return replace(made, disks=replace(made.disks, discarded=()), disks_before=None)


def with_missed_moves(transaction: Transaction, vm: Vm, missed: tuple[DiskMove, ...]) -> Vm:
    """Return a VM with moves that were made after the backup which its record comes from."""
    for move in missed:
        if vm.disks.move is None and any(disk.name == move.disk for disk in vm.spec.disks):
            vm = with_made_move(transaction, with_copies(vm, move), move)
    return vm
