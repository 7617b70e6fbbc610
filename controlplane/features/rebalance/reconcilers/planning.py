"""Makes the plans by which the leader decides whether a run is worth its record."""

from __future__ import annotations

from controlplane.commands.upgrade import STORAGE_LEVEL, has_level
from controlplane.features.rebalance.commands.holds import why_paused, why_updating
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from controlplane.rules.situation import cpu_figures, situation_of
from controlplane.scheduler.balance.plans import Situation
from controlplane.state.cluster_state import ClusterState
from shared.journals.rebalancing import RebalanceJournal, RebalanceOrder
from shared.records.cluster import Cluster


def balanced_cluster(term: TermParts) -> Cluster | None:
    """Return the cluster; None before its upgrade is finalized, and while no move may begin."""
    cluster = term.state.cluster()
    is_paused = why_paused(cluster, term.clock.now()) or why_updating(term.state)
    return cluster if has_level(term.state, STORAGE_LEVEL) and not is_paused else None


def open_run(state: ClusterState) -> RebalanceJournal | None:
    """Return the journal of the rebalancing that is in progress."""
    journals = (state.operations[each].record.saga for each in state.saga_ids())
    return next((journal for journal in journals if isinstance(journal, RebalanceJournal)), None)


async def situation_now(term: TermParts, capacity: Capacity, order: RebalanceOrder) -> Situation:
    """Return the current planning input for an order."""
    moments, recent = await cpu_figures(term.state, term.cpu_use, order)
    return situation_of(term.state, capacity.planner(), order, term.clock.now(), moments, recent)
