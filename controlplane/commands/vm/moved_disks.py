"""Brings a VM's record in line with what its node says of a disk's move or pivot."""

from __future__ import annotations

from collections.abc import Container

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from shared.derived.disk_merges import without_pivot
from shared.derived.snapshot_memory import with_memories
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import attempt_generation, disks_change, files_of, next_file
from shared.messages.protocol import VmReport
from shared.model import Node, Power, Vm, VmSpec
from shared.parts.attachments import DiskFiles, PoolFile, SnapshotMemory
from shared.parts.disk_moves import DiskMove, DiskPivot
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


def with_granted_pivot(transaction: Transaction, vm: Vm, report: VmReport) -> Vm:
    """Return a VM with the pivot that its node asks for, unless anything else uses its disks."""
    request, state = report.pivot_request, vm.disks
    if request is None or request.change != state.change or state.pivot is not None:
        return vm
    runs = report.power in RUNNING_POWERS and report.generation == attempt_generation(vm)
    is_held = vm.status.backup or vm.status.migration or state.move or state.lazy or vm.deleting
    disk = next((disk for disk in vm.spec.disks if disk.name == request.disk), None)
    chain = next((chain for chain in state.files if chain.disk == request.disk), None)
    if not runs or is_held or disks_change(vm) or disk is None or chain is None:
        return vm
    if not has_level(transaction, REVIEW_LEVEL):
        return vm
    pivot = DiskPivot(
        disk=disk.name,
        pool=disk.pool,
        old=chain.files[-1],
        new=next_file(vm.id, disk, state.change + 1),
        change=state.change + 1,
        is_overlay=request.is_overlay,
    )
    return replace(vm, disks=replace(state, change=pivot.change, pivot=pivot))


def with_pivot_result(vm: Vm, report: VmReport) -> Vm:
    """Return a VM without its pivot, once its node has made it or given it up."""
    pivot, result = vm.disks.pivot, report.pivot_result
    if pivot is None or result is None or result.change != pivot.change:
        return vm
    return without_pivot(vm, is_made=result.is_made)


def with_found_pivot(vm: Vm, used: Container[str]) -> Vm:
    """Return a restored VM with its pivot made, if a later chain or record has ``used`` its file.

    A snapshot that was requested during the pivot still names the old file.
    """
    pivot = vm.disks.pivot
    return without_pivot(vm, is_made=True) if pivot is not None and pivot.new in used else vm
