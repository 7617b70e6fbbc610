"""Makes the records of a node that is proven off, and of its VMs before they have another one."""

from __future__ import annotations

from msgspec.structs import replace

from shared.derived.vm_properties import PLACED
from shared.model import AttemptState, Condition, Node, NodeState, Vm
from shared.parts.node_power import NodeOff, OffProof
from tests.worlds.scheduler.cluster_text import EPOCH


def gone(node: Node) -> Node:
    off = NodeOff(at=EPOCH, by="ada", proof=OffProof.PERSON)
    return replace(node, state=NodeState.SILENT, boot_id="off boot-1", off=off)


def bound(vm: Vm, node_id: str) -> Vm:
    """Return a VM that has its place on a node."""
    placed = Condition(type=PLACED, status=True, since=EPOCH)
    status = replace(vm.status, node=node_id, has_run=True, conditions=(placed,))
    return replace(vm, status=status)


def ended(vm: Vm) -> Vm:
    """Return a VM whose node is off; it keeps its place there until it has another one."""
    assert vm.status.attempt is not None, "it ran"
    attempt = replace(vm.status.attempt, state=AttemptState.ENDED)
    placed = Condition(type=PLACED, status=True, since=EPOCH)
    return replace(vm, status=replace(vm.status, attempt=attempt, conditions=(placed,)))
