"""Makes a drain wait for the VMs of other nodes whose only standby copies are on its node.

The standby reconciler moves the copies; the drain only observes that.
"""

from __future__ import annotations

from datetime import timedelta

from controlplane.commands.guard.holds import restore_hold
from controlplane.commands.node.drains import journal_of
from controlplane.rules.standbys import only_copies_on
from controlplane.sagas.context import StepContext
from controlplane.sagas.drain_action import DrainAction, DrainActionKind
from controlplane.state.cluster_state import ClusterState
from shared.derived.standby_rules import present_series, standby_of, why_without_copies
from shared.model import Node, Vm
from shared.records.standbys import Standby

# By then the leader has searched for another node, so a recorded problem is not an old one.
SEARCH_LIMIT = timedelta(seconds=20)
WAITS_FOR_COPY = (
    "its only standby copies are on this node: the drain is waiting for a copy on another node"
)


def copy_actions(context: StepContext, node: Node) -> list[tuple[Vm, DrainAction]]:
    """Return what the drain does about each VM that would have no copy without its node."""
    state, skip = context.state, journal_of(context.operation).skip
    actions = []
    for vm in () if node.is_off else only_copies_on(state, node.id):
        if vm.id in skip:
            continue
        why = _why_stuck(state, vm)
        if why and context.is_over_limit(SEARCH_LIMIT):
            actions.append((vm, DrainAction(DrainActionKind.STAY, copies_stay(vm, why))))
        else:
            actions.append((vm, DrainAction(DrainActionKind.WAIT, WAITS_FOR_COPY)))
    return actions


def standby_vm_action(context: StepContext, vm: Vm) -> DrainAction:
    """Return what the drain does about a recovery plan's VM, which moves with its next copy."""
    from shared.records.peering.recovery import RecoveryMember, RecoverySource, member_id, source_id

    assert vm.transit is not None, "it is held"
    state, original = context.state, vm.transit.other
    member = state.find(RecoveryMember, member_id(original.cell, original.vm))
    source = state.find(RecoverySource, source_id(original.cell))
    if member is None or member.vm != vm.id or member.failover:
        why = "no recovery plan makes new copies of it: delete it, or leave it with --skip"
        return DrainAction(DrainActionKind.STAY, f"{why} {vm.name}")
    series = (series for series in state.standby_series_of(vm.id) if not series.deleting)
    reasons = (
        source.refusal or source.problem if source else "",
        member.obstacle or member.problem,
        "the cluster's restore is not reviewed" if restore_hold(state.cluster()) else "",
        "" if all(context.nodes.trusts(s.node) for s in series) else "a node is unreachable",
    )
    why = next(filter(None, reasons), "")
    if why and context.is_over_limit(SEARCH_LIMIT):
        return DrainAction(DrainActionKind.STAY, copies_stay(vm, why))
    return DrainAction(DrainActionKind.WAIT, WAITS_FOR_COPY)


def copies_stay(vm: Vm, why: str) -> str:
    """Return the reason and the remedy for a VM whose copies cannot leave a drained node."""
    return (
        f"its only standby copies are on this node, and no other node can receive one ({why}): "
        f"fix that, or accept the risk with --skip {vm.name}"
    )


def why_no_source(state: ClusterState, vm: Vm) -> str:
    """Return why a VM's node cannot send a new copy; empty if it can."""
    own = state.find(Node, vm.status.node or "")
    if own is None or own.unreachable_since:
        return "its own node is unreachable"
    if restore_hold(state.cluster()):
        # Without the hold, the copies of a VM that gets no more would be deleted at once.
        standby = standby_of((stored.record for stored in state.all_of(Standby)), vm)
        if standby is None or why_without_copies(vm, own):
            return "it gets no new copies, and the cluster's restore is not reviewed"
    return ""


def _why_stuck(state: ClusterState, vm: Vm) -> str:
    series = present_series(state.standby_series_of(vm.id))
    return why_no_source(state, vm) or ("" if series is None else series.problem)
