"""Begins the runs of the mode ``auto``: one in each window, and reliefs of hot nodes at any hour.

The leader plans first, and begins a run only if something can move. Pauses are measured in the time
since the machine's boot, which no change of the date affects.
"""

from __future__ import annotations

from datetime import datetime

from controlplane.commands.transaction import Author
from controlplane.features.rebalance.commands.automatic import BeginAutomaticRun
from controlplane.features.rebalance.commands.requests import RequestRebalance
from controlplane.features.rebalance.reconcilers.planning import (
    balanced_cluster,
    open_run,
    situation_now,
)
from controlplane.features.rebalance.sagas.rebalance import REBALANCING
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from controlplane.scheduler.balance.plan import plan_balance
from shared.derived.backup_schedule import last_due, window
from shared.journals.rebalancing import MoveState, RebalanceOrder
from shared.parts.cluster.rebalance_settings import RebalanceMode, RebalanceSettings
from shared.records.cluster import Cluster

LEADER = Author("leader")
PERIOD_S = 60.0
# A new leader plans once the agents have connected to it: until then their nodes count as
# unreachable.
CONNECTED_S = 120.0
# After a plan without moves. At night, backups may have held the VMs.
PLAN_AGAIN_S = 900.0
# A node is hot by its last 30 minutes, and a run ends up to a period after it was last seen.
EFFECT_SHOWN_S = 1800.0 + PERIOD_S
# Plans for hot nodes in one pass: in a full cluster all nodes are hot, and nothing can move.
RELIEF_PLANS_MAX = 3


class RebalanceAutomatically:
    name = "automatic rebalancing"
    period_s = PERIOD_S

    def __init__(self, term: TermParts, capacity: Capacity) -> None:
        self._term = term
        self._capacity = capacity
        now_s = term.clock.boottime_s()
        self._night_from_s = now_s + CONNECTED_S
        # The window whose last plan had no moves, and when it is planned again.
        self._empty: tuple[datetime, float] | None = None
        # The leader before may just have relieved any node.
        self._relief_from_s = now_s + EFFECT_SHOWN_S
        self._cooldown_until_s: dict[str, float] = {}

    async def reconcile(self) -> None:
        cluster = balanced_cluster(self._term)
        if cluster is None or cluster.rebalance.mode is not RebalanceMode.AUTO:
            return
        if (run := open_run(self._term.state)) is not None:
            moved = (MoveState.MOVING, MoveState.DONE)
            sources = {move.source for move in run.moves if move.state in moved}
            for node_id in (sources | {run.order.relieves}) - {""}:
                self._start_cooldown(node_id, EFFECT_SHOWN_S)
        # The night comes first: it is one run, and reliefs could fill its whole window.
        elif not await self._begin_night(cluster) and cluster.rebalance.relieves:
            await self._relieve(cluster.rebalance)

    async def _begin_night(self, cluster: Cluster) -> bool:
        """Begin the run of the present window, if it is due and has moves; return whether."""
        clock, schedule = self._term.clock, cluster.rebalance.schedule
        now, now_s = clock.now(), clock.boottime_s()
        at = last_due(schedule, now)
        if at is None or now - at >= window(schedule) or at in cluster.balancer.windows:
            return False
        waits = self._empty is not None and self._empty[0] == at and now_s < self._empty[1]
        if waits or now_s < self._night_from_s:
            return False
        order = RebalanceOrder(automatic=True)
        if not await self._has_moves(order):
            self._empty = at, now_s + PLAN_AGAIN_S
            return False
        await self._begin(order, cluster.rebalance, at)
        return True

    async def _relieve(self, settings: RebalanceSettings) -> None:
        """Begin the relief of one hot node; those that have waited longest come first."""
        now_s = self._term.clock.boottime_s()
        if now_s < self._relief_from_s:
            return
        hot = await self._term.cpu_use.hot_nodes()
        nodes = self._term.state.nodes
        cooldowns = {
            each: until_s for each, until_s in self._cooldown_until_s.items() if each in nodes
        }
        self._cooldown_until_s = cooldowns
        waiting = sorted((cooldowns.get(each, 0.0), each) for each in hot if each in nodes)
        for until_s, node_id in waiting[:RELIEF_PLANS_MAX]:
            if until_s > now_s:
                return
            order = RebalanceOrder(relieves=node_id, automatic=True)
            if await self._has_moves(order):
                # Before the request, whose outcome may stay unknown.
                self._start_cooldown(node_id, EFFECT_SHOWN_S)
                await self._begin(order, settings)
                return
            self._start_cooldown(node_id, PLAN_AGAIN_S)

    def _start_cooldown(self, node_id: str, seconds: float) -> None:
        self._cooldown_until_s[node_id] = self._term.clock.boottime_s() + seconds

    async def _has_moves(self, order: RebalanceOrder) -> bool:
        situation = await situation_now(self._term, self._capacity, order)
        return await self._term.offload(lambda: bool(plan_balance(situation).moves))

    async def _begin(
        self, order: RebalanceOrder, settings: RebalanceSettings, at: datetime | None = None
    ) -> None:
        request = RequestRebalance(order=order, steps=REBALANCING.names, by=LEADER)
        await self._term.applier.submit(
            BeginAutomaticRun(request=request, settings=settings, window=at)
        )
