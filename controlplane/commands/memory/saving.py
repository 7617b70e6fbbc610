"""Adds a guest's memory to a new snapshot, and records what its node has written."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

from msgspec.structs import replace

from controlplane.commands.memory.saved_hardware import running_hardware
from controlplane.commands.operations import SNAPSHOT, end_operation
from controlplane.commands.shared_objects import Records, may_use_pool
from controlplane.commands.transaction import Transaction
from shared.derived.problems import problem
from shared.derived.snapshot_memory import memory_file_name, memory_to_write, with_memories
from shared.derived.states import OperationEvent
from shared.derived.vm_properties import attempt_generation, device_tie
from shared.errors import FieldError
from shared.model import AttemptState, Node, ObservedPower, Operation, Power, Vm
from shared.parts.attachments import PoolFile, SnapshotMemory
from shared.records.pools import Pool

# A slow pool takes 20 MiB a second, and a file can have three times the guest's memory.
_TIME_PER_MIB = timedelta(seconds=3 / 20)


def pool_for_memory(vm: Vm, chosen: str) -> str:
    return chosen or (vm.spec.disks[0].pool if vm.spec.disks else "")


def reasons_against_memory(
    transaction: Transaction, vm: Vm, chosen_pool: str, *, quiesced: bool
) -> Iterator[FieldError]:
    """Yield everything that keeps a VM's memory from being saved, except a lack of space."""
    attempt = vm.status.attempt
    if vm.adoption is not None:
        why = "the VM was adopted: take its snapshots with virsh on its node"
        yield FieldError("/memory", "adopted", why)
    if attempt is None or attempt.state is not AttemptState.RUNNING:
        why = "the guest is not running: start it, or take the snapshot without memory"
        yield FieldError("/memory", "not_running", why)
    elif vm.spec.power is not Power.RUNNING or vm.status.power_seen is not ObservedPower.RUNNING:
        why = "the guest is paused or stopping: resume it, or take the snapshot without memory"
        yield FieldError("/memory", "not_running", why)
    if tie := device_tie(vm):
        yield FieldError("/memory", "host_device", f"{tie}: take the snapshot without memory")
    if vm.disks.keys:
        why = "the VM is encrypted, and its memory would be saved in clear: leave the memory out"
        yield FieldError("/memory", "encrypted", why)
    if quiesced:
        why = "cannot be combined with memory: the guest would resume with frozen file systems"
        yield FieldError("/quiesced", "conflict", why)
    if vm.spec.disks and (why := _against_pool(transaction, vm, chosen_pool)):
        yield FieldError("/memory_pool", "unusable_pool", why)


def _against_pool(transaction: Transaction, vm: Vm, chosen: str) -> str:
    first = vm.spec.disks[0].pool
    ceph = {pool.name for pool in transaction.all_of(Pool) if pool.ceph}
    if first not in ceph:
        is_same = chosen in ("", first)
        return "" if is_same else f"is only for VMs on Ceph: this one's memory goes to {first!r}"
    node = transaction.find(Node, vm.status.node or "")
    pools = () if node is None or node.inventory is None else node.inventory.pools
    usable = sorted(
        pool.name
        for pool in pools
        if pool.name not in ceph and may_use_pool(transaction, pool.name, vm.tenant)
    )
    if chosen in usable or (chosen and node is None):
        return ""
    choice = f"choose one of {', '.join(usable)}" if usable else "the VM's node has none for it"
    return f"the first disk is in Ceph, so the memory needs a directory pool: {choice}"


def new_memory(records: Records, vm: Vm, chosen_pool: str) -> SnapshotMemory:
    """Return the memory of a snapshot that is the next change of a running VM's disks."""
    node, pool = records.find(Node, vm.status.node or ""), pool_for_memory(vm, chosen_pool)
    assert node is not None, "its guest runs"
    change = vm.disks.change + 1
    return SnapshotMemory(
        file=PoolFile(pool=pool, name=memory_file_name(vm.id, change)),
        node="" if pool in node.shared_pools else node.id,
        change=change,
        generation=attempt_generation(vm),
        size_mib=vm.spec.memory_mib,
        cpu=vm.status.cpu,
        hardware=running_hardware(vm, node),
    )


def allow_time_for(transaction: Transaction, operation_id: str, memory: SnapshotMemory) -> None:
    """Extend the deadline of an operation that writes a memory file."""
    if (operation := transaction.find(Operation, operation_id)) is not None:
        deadline_at = operation.deadline_at + memory.size_mib * _TIME_PER_MIB
        transaction.put(replace(operation, deadline_at=deadline_at))


def with_written_memory(transaction: Transaction, vm: Vm, stored_mib: int) -> Vm:
    """Return a VM whose node has made the latest change, and has written so much memory for it."""
    memory = memory_to_write(vm.disks)
    if memory is None:
        return vm
    written = replace(memory, stored_mib=stored_mib) if stored_mib else None
    if written is None:
        name = vm.disks.snapshots[-1].name
        fault = problem(
            "memory_not_saved",
            f"snapshot {name!r} has the disks, but no memory, since the guest or its node stopped "
            "meanwhile: delete it, and take it again",
        )
        for operation in transaction.operations_on(vm.id):
            if operation.kind == SNAPSHOT and operation.request_number == memory.change:
                end_operation(transaction, operation, OperationEvent.FAILED, fault)
    return replace(vm, disks=with_memories(vm.disks, lambda m: written if m is memory else m))
