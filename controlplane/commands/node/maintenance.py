"""Writes a node's maintenance mark, returns the node, and shuts guests down for maintenance.

The core needs these for cordons and restores; ``features/maintenance`` decides when.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Author, Transaction
from shared.derived.vm_properties import attempt_generation
from shared.errors import StateConflict
from shared.model import Node, Vm
from shared.parts.cluster.maintenance import (
    EarlierCordon,
    NodeMaintenance,
    UpdateStage,
)
from shared.parts.guest_requests import GuestRequest, RequestKind
from shared.records.maintenance import MaintenanceRun, NodeOutcome, RunState

# A run's record has a text for each of its nodes.
DETAIL_CHARS_MAX = 500
UNVERIFIED = "its update was interrupted. Check the node, then uncordon it"
_BEFORE_UPDATE = (
    *(UpdateStage.CHECKING, UpdateStage.EVACUATING),
    *(UpdateStage.READY, UpdateStage.STOPPING),
)


def shut_down_for_maintenance(
    transaction: Transaction, vm: Vm, deadline_s: float, by: Author
) -> None:
    """End a VM's present guest without changing its desired power."""
    generation = attempt_generation(vm)
    request = GuestRequest(
        number=vm.request_number + 1,
        kind=RequestKind.SHUTDOWN,
        generation=generation,
        deadline_s=deadline_s,
    )
    transaction.event("vm.stopping_for_maintenance", vm.id, by, tenant=vm.tenant)
    status = replace(vm.status, held_generation=generation)
    put_vm(transaction, replace(vm, request=request, request_number=request.number, status=status))


def mark_of(node: Node) -> NodeMaintenance:
    """Raises StateConflict for a node that is in no run."""
    if node.maintenance is None:
        raise StateConflict(f"node {node.name!r} is not being updated")
    return node.maintenance


def put_mark(transaction: Transaction, node_id: str, **changes: Any) -> None:
    """Change a node's mark. A new stage has its own time, detail and check."""
    node = transaction.node(node_id)
    if "stage" in changes:
        changes = {"since": transaction.now, "detail": "", "is_checked": False, **changes}
    mark = replace(mark_of(node), **changes)
    mark = replace(mark, detail=mark.detail[:DETAIL_CHARS_MAX])
    if mark != node.maintenance:
        transaction.put(replace(node, maintenance=mark, updated_at=transaction.now))


def run_number(run: MaintenanceRun) -> int:
    return int(run.name.rpartition("-")[2])


def next_run_name(runs: Iterable[MaintenanceRun]) -> str:
    return f"roll-{max(map(run_number, runs), default=0) + 1}"


def put_run(transaction: Transaction, run_id: str, **changes: Any) -> None:
    run = transaction.resource(MaintenanceRun, run_id)
    transaction.put(replace(run, updated_at=transaction.now, **changes))


def put_outcome(
    transaction: Transaction, run_id: str, node_id: str, outcome: NodeOutcome, detail: str = ""
) -> None:
    now = transaction.now
    stamps: dict[NodeOutcome, dict[str, Any]] = {
        NodeOutcome.PENDING: {"began_at": None, "ended_at": None},
        NodeOutcome.ACTIVE: {"began_at": now, "ended_at": None},
    }
    times = stamps.get(outcome, {"ended_at": now})
    detail = detail[:DETAIL_CHARS_MAX]
    put_entry(transaction, run_id, node_id, outcome=outcome, detail=detail, **times)


def put_entry(transaction: Transaction, run_id: str, node_id: str, **changes: Any) -> None:
    nodes = tuple(
        replace(entry, **changes) if entry.node == node_id else entry
        for entry in transaction.resource(MaintenanceRun, run_id).nodes
    )
    put_run(transaction, run_id, nodes=nodes)


def has_begun_update(mark: NodeMaintenance) -> bool:
    """Return whether the node may have been changed, so that only a healthy one is returned."""
    return mark.stage not in _BEFORE_UPDATE or mark.is_touched


def return_node(
    transaction: Transaction, node_id: str, outcome: NodeOutcome, detail: str, by: Author
) -> None:
    """Remove a node's mark, so that its VMs start, and give it the cordon that it had before."""
    node = transaction.node(node_id)
    mark = mark_of(node)
    returned = replace(node, maintenance=None, updated_at=transaction.now)
    # Another reason means that the node was cordoned for a fault, such as a replaced machine.
    if node.cordoned and node.cordon_reason == mark.cordon_reason:
        if (kept := mark.earlier_cordon) is None:
            transaction.event("node.uncordoned", node.id, by, name=node.name, reason="")
            returned = replace(returned, cordoned=False, cordoned_by="")
        kept = kept or EarlierCordon()
        returned = replace(returned, cordon_reason=kept.reason, hands_off=kept.hands_off)
    transaction.put(returned)
    put_outcome(transaction, mark.run, node.id, outcome, detail)
    if outcome is NodeOutcome.UPDATED:
        transaction.event("node.updated", node.id, by, name=node.name)
    elif outcome is not NodeOutcome.PENDING:
        transaction.event("node.not_updated", node.id, by, name=node.name, reason=detail)


def uncordon_marked(transaction: Transaction, node: Node, by: Author) -> None:
    """Take a person's word that a node's update is over. Raises StateConflict before that."""
    mark = mark_of(node)
    run = transaction.resource(MaintenanceRun, mark.run)
    is_unattended = not run.is_attached
    # A node that is down would keep its cancelled run active until the time limit.
    is_given_up = mark.is_interrupted and node.unreachable_since is not None
    is_unchecked = mark.stage is UpdateStage.VERIFYING and is_unattended
    if mark.stage is UpdateStage.FAILED or is_given_up or is_unchecked:
        put_mark(transaction, node.id, earlier_cordon=None, cordon_reason=node.cordon_reason)
        detail = f"{by.principal} has uncordoned it: {mark.detail or 'it was not checked'}"
        return_node(transaction, node.id, NodeOutcome.UNVERIFIED, detail, by)
    elif mark.stage is UpdateStage.UPDATING and (is_unattended or not run.options.has_command):
        put_mark(transaction, node.id, stage=UpdateStage.RETURNING, old_boot="")
    elif mark.stage is UpdateStage.RETURNING and mark.is_interrupted:
        put_mark(transaction, node.id, old_boot="", earlier_cordon=None)
    elif mark.stage not in (UpdateStage.RETURNING, UpdateStage.VERIFYING):
        raise StateConflict(
            f"maintenance run {run.name} is updating node {node.name!r} ({mark.stage.value}): wait "
            f"for it, or cancel it (novacron cluster roll --cancel {run.name})"
        )
    if transaction.node(node.id) != node:
        transaction.audit("node.uncordoned", node.id, by)


def with_later_cordon(node: Node, reason: str, *, hands_off: bool) -> Node:
    """Return a marked node that a person cordons: that cordon outlasts the update."""
    mark = mark_of(node)
    earlier = mark.earlier_cordon or EarlierCordon()
    kept = EarlierCordon(reason=reason or earlier.reason, hands_off=hands_off or earlier.hands_off)
    is_ours = node.cordon_reason == mark.cordon_reason
    shown = reason or node.cordon_reason
    seen = shown if is_ours else mark.cordon_reason
    mark = replace(mark, earlier_cordon=kept, cordon_reason=seen)
    return replace(node, maintenance=mark)


def interrupted(mark: NodeMaintenance, boot_id: str) -> NodeMaintenance:
    """Return the mark of a node whose update may be running, and whose end nobody will report.

    The node returns after its next boot, or after the run's time limit, and stays cordoned.
    """
    return replace(
        mark,
        stage=UpdateStage.RETURNING,
        detail="",
        is_interrupted=True,
        old_boot=mark.old_boot or boot_id,
        earlier_cordon=mark.earlier_cordon or EarlierCordon(reason=UNVERIFIED),
    )


def restored_mark(node: Node) -> NodeMaintenance | None:
    """Return a node's mark from a backup: an evacuated node may have been updated since."""
    mark = node.maintenance
    if mark is None or mark.stage is UpdateStage.FAILED:
        return mark
    if mark.is_evacuated or mark.stage is UpdateStage.STOPPING:
        return interrupted(mark, node.last_boot_id)
    return mark


def restored_run(run: MaintenanceRun) -> MaintenanceRun:
    """Return a run from a backup. It begins no node, and its terminal ends its commands."""
    run = replace(run, terminal="", is_attached=False)
    if run.state is not RunState.RUNNING:
        return run
    reason = "the control plane was restored: check which nodes were updated since its backup"
    return replace(run, state=RunState.STOPPED, reason=reason)
