"""Sets a VM's generation ID, by which a guest notices that it was copied or reverted."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, has_level
from shared.model import Vm
from shared.runtime.ids import generation_uuid


def first_generation_id(transaction: Transaction, vm_id: str) -> str:
    """Return the generation ID of a new VM; empty while an older replica would drop it."""
    if not has_level(transaction, TOPOLOGY_LEVEL):
        return ""
    return generation_uuid(vm_id, transaction.now)


def with_new_generation_id(transaction: Transaction, vm: Vm) -> Vm:
    """Return the VM with a new generation ID. A VM without one keeps its hardware."""
    if not vm.generation_id:
        return vm
    return replace(vm, generation_id=generation_uuid(vm.generation_id, transaction.now))
