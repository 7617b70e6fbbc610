"""Builds situations for the balancer, and carries its moves out in the records."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta

from msgspec.structs import replace

from controlplane.scheduler.balance.draft import moved_to
from controlplane.scheduler.balance.plans import Situation
from controlplane.scheduler.evacuation import restarting
from controlplane.scheduler.headroom import Losses
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import SchedulerSettings
from controlplane.scheduler.snapshot import build_snapshot
from shared.derived.busy_moments import MOMENTS, BusyMoments
from shared.journals.migration import MigrationClaim, MigrationStage
from shared.journals.rebalancing import PlannedMove, RebalanceOrder
from shared.model import Node, Vm
from tests.worlds.scheduler.cluster_text import EPOCH

NOW = EPOCH + timedelta(days=30)
_AT = tuple(NOW - timedelta(hours=hours) for hours in range(MOMENTS, 0, -1))


def situation_of(
    nodes: Sequence[Node],
    vms: Sequence[Vm],
    order: RebalanceOrder | None = None,
    cpus: Mapping[str, float | Sequence[float]] | None = None,
) -> Situation:
    """Return a cluster; ``cpus`` has the use of VMs at each moment, or one figure for all."""
    figures = {
        vm_id: (used,) * MOMENTS if isinstance(used, float | int) else used
        for vm_id, used in (cpus or {}).items()
    }
    return Situation(
        order=order or RebalanceOrder(),
        planner=Planner(build_snapshot(nodes, vms, SchedulerSettings())).ready(),
        nodes={node.id: node for node in nodes},
        vms=vms,
        now=NOW,
        moments=BusyMoments(at=_AT if figures else (), cpus=figures),
    )


def with_records(situation: Situation, *records: Node | Vm) -> Situation:
    """Return a cluster in which some records are new or have changed."""
    nodes = {**situation.nodes, **{each.id: each for each in records if isinstance(each, Node)}}
    vms = {vm.id: vm for vm in (*situation.vms, *records) if isinstance(vm, Vm)}
    planner = Planner(build_snapshot(nodes.values(), vms.values(), SchedulerSettings()))
    return replace(situation, planner=planner, nodes=nodes, vms=list(vms.values()))


def carried_out(situation: Situation, moves: Iterable[PlannedMove]) -> Situation:
    vms = {vm.id: vm for vm in situation.vms}
    return with_records(situation, *(moved_to(vms[move.vm], move.destination) for move in moves))


def migrating(situation: Situation, moves: Iterable[PlannedMove], generation: int = 2) -> Situation:
    """Return a cluster in which moves are under way; in generation 0 they are only admitted."""
    vms, changed = {vm.id: vm for vm in situation.vms}, []
    for move in moves:
        claim = MigrationClaim(
            operation="op-1",
            stage=MigrationStage.TRANSFER if generation else MigrationStage.REQUESTED,
            source=move.source,
            source_generation=1,
            destination=move.destination,
            generation=generation,
        )
        changed.append(replace(vms[move.vm], status=replace(vms[move.vm].status, migration=claim)))
    return with_records(situation, *changed)


def cannot_lose(situation: Situation) -> int:
    """Return the number of nodes whose VMs would lack room elsewhere."""
    nodes, here = situation.nodes.values(), restarting(situation.vms)
    losses = Losses().of_each(situation.planner, nodes, here, situation.ruled)
    return sum(any(each.lacks_room for each in loss.stranded) for loss in losses)
