"""Keeps each router on nodes that work.

OVN itself fails over when a gateway stops answering BFD, but it would also fail back, and it never
notices a dead uplink. So the leader moves a failed gateway off the list, and records a takeover.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator

from controlplane.commands.network.gateways import (
    choose_gateways,
    forwarding_fault,
    gateway_loads,
    is_doubtful,
    uplink_name,
)
from controlplane.commands.node.drains import draining_nodes
from controlplane.features.ovn.projection import is_admitted
from controlplane.features.ovn.reconcilers.service import ServeOvn
from controlplane.features.ovn.wiring import gateway_port
from controlplane.features.routers.commands.routers import MoveGateways
from controlplane.reconcilers.batching import submit_together
from controlplane.reconcilers.term_parts import TermParts
from shared.model import Node
from shared.records.network.routers import Router

# A node whose agent or ovn-controller is away keeps its routers for so long without applying a
# write. That covers a restart of either, and the search for a new leader.
DOUBT_LIMIT_S = 10.0
# A node that follows has applied a write within this time.
ANSWER_LIMIT_S = 2.0
# Another gateway than the first has taken over once it has had the port for this long. One that
# joins may take it for a moment, until its BFD session with the first is up.
TAKEOVER_LIMIT_S = 3.0
PAUSE_S = 0.1


class MaintainGateways:
    name = "gateways"
    period_s = 30.0

    def __init__(self, term: TermParts, service: ServeOvn) -> None:
        self._term = term
        self._service = service
        # By uplink and node id: since when a doubtful node has not applied a write.
        self._behind_s: dict[str, dict[str, float]] = {}
        # By uplink: when last none of its nodes followed.
        self._outage_s: dict[str, float] = {}
        # By router id: its first gateway, and until when another one may still have its port.
        self._handover: dict[str, tuple[str, float]] = {}

    async def reconcile(self) -> None:
        routers = [stored.record for stored in self._term.state.all_of(Router)]
        if routers := [router for router in routers if router.outside]:
            await submit_together(self._term.applier, list(self._moves(routers)))
            await asyncio.sleep(PAUSE_S)

    def _moves(self, routers: list[Router]) -> Iterator[MoveGateways]:
        state, now_s = self._term.state, asyncio.get_running_loop().time()
        loads = gateway_loads(routers)
        nodes = [
            stored.record for stored in state.nodes.values() if is_admitted(state, stored.record)
        ]
        admitted = {node.id for node in nodes}
        draining = draining_nodes(state)
        working: dict[str, list[Node]] = {}
        earlier, self._handover = self._handover, {}
        for router in sorted(routers, key=lambda router: router.id):
            if (uplink := uplink_name(state, router)) not in working:
                working[uplink] = self._working(nodes, uplink, now_s)
            present = self._as_seen(router, earlier.get(router.id), now_s)
            chosen = choose_gateways(present, working[uplink], draining, loads)
            # While no node works, those that may recover stay.
            gateways = chosen or tuple(node_id for node_id in present if node_id in admitted)
            if gateways != router.gateways:
                loads.update(gateways)
                yield MoveGateways(router_id=router.id, before=router.gateways, gateways=gateways)

    def _working(self, nodes: list[Node], uplink: str, now_s: float) -> list[Node]:
        """Return the nodes with an uplink, less those that are seen not to follow OVN's database.

        If none follows, the fault is near the leader. Then all count as working, also while they
        return one by one: a gateway that moved would end connections for nothing.
        """
        writer, earlier = self._service.writer, self._behind_s.get(uplink, {})
        able = [node for node in nodes if not forwarding_fault(node, uplink)]
        behind_s = self._behind_s[uplink] = {
            node.id: -math.inf if node.ovn_behind_since else earlier.get(node.id, now_s)
            for node in able
            if writer is not None and is_doubtful(node)
            if node.ovn_behind_since or not writer.probe(node.name)
        }
        lags_s = [now_s - behind_s.get(node.id, now_s) for node in able]
        if min(lags_s, default=0.0) >= ANSWER_LIMIT_S:
            self._outage_s[uplink] = now_s
        if now_s - self._outage_s.get(uplink, -math.inf) < DOUBT_LIMIT_S:
            return able
        return [node for node, lag_s in zip(able, lags_s, strict=True) if lag_s < DOUBT_LIMIT_S]

    def _as_seen(
        self, router: Router, handover: tuple[str, float] | None, now_s: float
    ) -> tuple[str, ...]:
        """Return a router's gateways, with one that has taken over in the first place."""
        writer = self._service.writer
        if writer is None or not router.gateways:
            return router.gateways
        first, *others = router.gateways
        binding = writer.bindings.get(gateway_port(router.id, router.outside))
        active = None if binding is None else self._term.state.node_id_by_name(binding.node)
        until_s = handover[1] if handover and handover[0] == first else math.inf
        if active == first:
            until_s = math.inf
        elif binding and writer.has_applied_gateway(binding.node, router):
            until_s = min(until_s, now_s + TAKEOVER_LIMIT_S)
        self._handover[router.id] = first, until_s
        if active is None or active not in others or now_s < until_s:
            return router.gateways
        return active, *(node for node in others if node != active), first
