"""Refuses another machine the name of a node on which guests may still run.

A node's new boot ID proves that the guests of its last boot have ended, but only if it comes from
the same machine. Neither a name nor an address identifies a machine. Its boot ID does, and so does
the state of its agent: a generation of a VM is used by one node only.
"""

from __future__ import annotations

from collections.abc import Mapping

from controlplane.commands.restored import must_tell
from controlplane.commands.transaction import Transaction
from shared.derived.problems import named
from shared.derived.vm_properties import is_moving
from shared.errors import Conflict
from shared.model import AttemptState, Node, Vm


def check_replacement(transaction: Transaction, node: Node) -> None:
    """Raise Conflict unless it is proven that no guest runs on a node's last known machine."""
    if node.is_off:
        return
    names = [vm.name for vm in transaction.vms_on(node.id) if _may_run_on(vm, node)]
    if names:
        risk = f"may still run {named('VMs', names)}, which would then run twice"
    elif must_tell(transaction.cluster(), node) and not node.recovery.gone:
        risk = "has not reported its VMs since the restore, and they could run twice"
    else:
        return
    raise Conflict(
        f"this machine has neither the boot ID nor the agent's state of node {node.name!r}, and "
        f"that node {risk}: power the old machine off, and confirm that (novacron node confirm-off "
        f"{node.name})"
    )


def is_same_machine(
    transaction: Transaction, node: Node, boot_id: str, generations: Mapping[str, int]
) -> bool:
    """Return whether a machine is the node's; ``generations`` are those it has used, by VM id."""
    if boot_id and boot_id == node.boot_id:
        return True
    return any(
        (attempt.node, attempt.generation) == (node.id, generations.get(vm.id))
        for vm in transaction.vms_on(node.id)
        if vm.status.node == node.id and (attempt := vm.status.attempt) is not None
    )


def _may_run_on(vm: Vm, node: Node) -> bool:
    status, attempt = vm.status, vm.status.attempt
    if status.unproven is not None or is_moving(vm):
        return True
    if any(left.node == node.id and not left.empty for left in status.leftovers):
        return True
    return (
        attempt is not None
        and attempt.state is not AttemptState.ENDED
        and (attempt.node, attempt.boot_id) == (node.id, node.boot_id)
    )
