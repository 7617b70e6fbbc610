"""Binds VMs that do not run to other nodes.

The old node removes its domain first: libvirt may still carry out a start that it has refused or
not answered. Only a VM that is proven stopped need not wait for a node that cannot be asked.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import with_condition
from controlplane.commands.operations import put_vm
from controlplane.commands.restored import check_recovered
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.migrations import RecordCleanup, with_log_on
from shared.derived.unpinned_vms import abandoned_disks, is_proven_stopped, is_stopped, tie_to_node
from shared.derived.vm_properties import PLACED, attempt_generation, may_run_elsewhere
from shared.errors import StateConflict
from shared.journals.migration import Leftover
from shared.model import Condition, Node, NodeState, Power, Vm, VmStatus

NodeCheck = Callable[[Transaction, Vm, str], None]


class RebindVm(Struct, frozen=True, kw_only=True):
    """Binds a stopped VM to another node, which has confirmed its disks; ``why`` is for users.

    Raises NotFound, StateConflict when the VM or a node has changed since the decision, or while
    its old node may still start it and does not answer.
    """

    vm_id: str
    node_id: str
    new_node_id: str
    why: str
    by: Author
    check: NodeCheck

    def decide(self, transaction: Transaction) -> None:
        vm, node = transaction.vm(self.vm_id), transaction.node(self.node_id)
        if vm.spec.power is Power.STOPPED:
            raise StateConflict(f"{vm.name!r} is no longer waiting for {node.name!r}")
        rebind(transaction, vm, node, self.new_node_id, self.why, self.by, self.check)


def rebind(
    transaction: Transaction,
    vm: Vm,
    node: Node,
    new_node_id: str,
    why: str,
    by: Author,
    check: NodeCheck,
) -> None:
    """Bind a stopped VM to another node. Raises StateConflict as ``RebindVm``."""
    if vm.status.node != node.id or not is_stopped(vm):
        raise StateConflict(f"{vm.name!r} is no longer stopped on {node.name!r}")
    if why_not := reason_to_stay(vm, node, transaction.now):
        raise StateConflict(f"{vm.name!r} cannot leave {node.name!r}: {why_not}")
    check_recovered(transaction, vm)
    check(transaction, vm, new_node_id)
    new_node = transaction.node(new_node_id)
    placed = Condition(type=PLACED, status=True, since=transaction.now)
    status = replace(
        left_node(transaction, vm, node, new_node.id),
        crashes=0,
        not_before=None,
        fault=None,
        locked_since=None,
    )
    note_rebound(transaction, vm, node, new_node, why, by)
    if vm.spec.power is not Power.STOPPED:
        status = with_condition(status, placed)
    put_vm(transaction, replace(vm, status=status))


def note_rebound(
    transaction: Transaction, vm: Vm, node: Node, new_node: Node, why: str, by: Author
) -> None:
    transaction.event(
        "vm.rebound",
        vm.id,
        by,
        tenant=vm.tenant,
        node=node.id,
        node_name=node.name,
        new_node=new_node.id,
        new_node_name=new_node.name,
        why=why,
    )


def reason_to_stay(vm: Vm, node: Node, now: datetime) -> str:
    """Return why a stopped VM cannot leave its node at present; empty if it can."""
    if may_run_elsewhere(vm):
        return "a previous node may still be running it"
    if tie := tie_to_node(vm, node, now):
        return tie
    if node.unreachable_since is None or node.is_off or is_proven_stopped(vm):
        return ""
    return may_start_late(node)


def may_start_late(node: Node) -> str:
    """Return why a VM waits for a node that cannot be asked, and may not have let it go."""
    if node.libvirt_down_since is not None and node.state is NodeState.READY:
        return f"libvirt may still start it there: check {node.name} (systemctl status libvirtd)"
    return (
        f"{node.name} is unreachable, and may still start it: if the machine is off, confirm that "
        f"(novacron node confirm-off {node.name})"
    )


def left_node(transaction: Transaction, vm: Vm, node: Node, new_node: str | None) -> VmStatus:
    """Return the status of a stopped VM after it has left its node for another one.

    Its old node counts as one that may run it until it has removed its domain, unless it cannot be
    asked: then the VM is proven stopped.
    """
    stopped = is_proven_stopped(vm)
    there = None if new_node is None else transaction.node(new_node)
    left = Leftover(
        node=node.id,
        generation=attempt_generation(vm),
        disks=abandoned_disks(vm, node, there),
        empty=node.is_off or (stopped and node.unreachable_since is not None),
        at_rest=stopped,
    )
    return replace(
        with_log_on(vm.status, node.id, new_node),
        node=new_node,
        attempt=None,
        leftovers=(*vm.status.leftovers, left),
        rests_on=new_node or "",
    )


class ForgetUnreachableNode(Struct, frozen=True, kw_only=True):
    """Lets a VM start that was proven stopped when it left a node which cannot be asked since.

    What is left there counts as files only.
    """

    vm_id: str
    node_id: str

    def decide(self, transaction: Transaction) -> None:
        vm, node = transaction.find(Vm, self.vm_id), transaction.node(self.node_id)
        if vm is None or node.unreachable_since is None:
            return
        for left in vm.status.leftovers:
            if left.node == node.id and left.at_rest and not left.empty:
                RecordCleanup(
                    vm_id=vm.id, node_id=node.id, generation=left.generation, gone=False
                ).decide(transaction)
