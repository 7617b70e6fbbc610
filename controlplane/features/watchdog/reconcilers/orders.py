"""Tells each daemon its partners and whether to arm, and records its report.

Nothing here is needed for safety: a daemon without orders keeps its last one.
"""

from __future__ import annotations

import asyncio
import math
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.features.watchdog import rules
from controlplane.features.watchdog.commands.observations import RecordWatchdog
from controlplane.features.watchdog.daemons import Daemons, has_daemon
from controlplane.features.watchdog.partners import PARTNERS_MIN, Place, choose_partners
from controlplane.reconcilers.batching import submit_together
from controlplane.reconcilers.term_parts import TermParts
from controlplane.sagas.fence_facts import would_unblock_a_vm
from controlplane.scheduler.standbys import RACK
from novacron_watchdog.messages import Order, Partner, Status, name_of
from shared.derived.maintenance import is_shut_down, is_under_update
from shared.derived.watchdogs import SHUT_DOWN
from shared.errors import NovacronError
from shared.model import Node, NodeState
from shared.parts.node_power import NodeWatchdog, WatchdogPartner, WatchdogReport, WatchdogState

POLL_S = 2.0
# In a large cluster the nodes take turns; those with a new order are polled first.
NODES_PER_PASS, POLLS_PER_PASS = 1000, 200
# A partner that the leader has not reached for this long is replaced. It outlasts a restart of
# its daemon, and the agents' connections to a new leader.
AWAY_S = 60.0
# For that many polls of silence, a partner still counts as reachable.
MISSED_POLLS = 4
RELAYS = 2


class _Seen(Struct):
    partner: Partner
    at_s: float


class OrderDaemons:
    name = "watchdogs"
    period_s = 1.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        self._daemons = Daemons(term.sessions, "watchdogs")
        self._began_s = asyncio.get_running_loop().time()
        # By name: the daemons that have answered, arbiters included.
        self._seen: dict[str, _Seen] = {}
        self._arbiters: set[str] = set()
        # By node id: the last answer, and when it was last asked.
        self._statuses: dict[str, Status] = {}
        self._asked_s: dict[str, float] = {}
        self._plan: tuple[object, dict[str, list[str]]] = (None, {})
        self._is_early = True
        # The names of the nodes that are being updated, which are nobody's partners.
        self._updated: set[str] = set()
        # The ids of the nodes for each remaining pass of this round.
        self._turns: list[list[str]] = []

    async def reconcile(self) -> None:
        state = self._term.state
        if not has_level(state, REVIEW_LEVEL):
            return
        if not self._turns:
            await self._begin_round()
        found = (state.find(Node, node_id) for node_id in self._turns.pop())
        connected = [node for node in found if node is not None and self._is_connected(node)]
        orders = {node.id: self._order(node) for node in connected}
        due = self._due(connected, orders)
        interval_s = max(POLL_S, len(self._asked_s) / POLLS_PER_PASS)
        since_s = asyncio.get_running_loop().time() - MISSED_POLLS * interval_s
        failures, _ = await asyncio.gather(
            asyncio.gather(*(self._poll(node, orders[node.id]) for node in due)),
            self._find_arbiters(due),
        )
        reachable = {seen.partner["id"] for seen in self._seen.values() if seen.at_s >= since_s}
        commands = [
            self._record(node, failure, reachable)
            for polled, failure in zip(due, failures, strict=True)
            if (node := state.find(Node, polled.id)) is not None and self._is_connected(node)
        ]
        await submit_together(self._term.applier, [command for command in commands if command])

    def _is_connected(self, node: Node) -> bool:
        return node.state is NodeState.READY and self._term.sessions.greeted(node.id)

    async def _begin_round(self) -> None:
        """Choose the partners, and divide the connected nodes among the next passes."""
        nodes = [stored.record for stored in self._term.state.nodes.values()]
        nodes = [node for node in nodes if has_daemon(node) or node.watchdog is not None]
        ids = [node.id for node in nodes if self._is_connected(node)]
        self._statuses = {id_: self._statuses[id_] for id_ in ids if id_ in self._statuses}
        self._asked_s = {id_: self._asked_s.get(id_, -math.inf) for id_ in ids}
        away_s = AWAY_S + MISSED_POLLS * len(nodes) / POLLS_PER_PASS
        since_s = asyncio.get_running_loop().time() - away_s
        self._seen = {name: seen for name, seen in self._seen.items() if seen.at_s >= since_s}
        self._is_early = self._began_s > since_s
        places = [Place(node.name, node.labels.get(RACK, "")) for node in nodes]
        self._updated = {node.name for node in nodes if is_under_update(node)}
        present = self._seen.keys() - self._updated - {node.name for node in nodes if node.is_off}
        arbiters = sorted(self._arbiters - {node.name for node in nodes})
        if self._plan[0] != (inputs := (places, arbiters, present)):
            self._plan = inputs, await self._term.offload(lambda: choose_partners(*inputs))
        passes = max(1, math.ceil(len(ids) / NODES_PER_PASS))
        self._turns = [ids[first::passes] for first in range(passes)]

    def _order(self, node: Node) -> Order | None:
        """Return what a daemon should do; None until it has reported in this boot."""
        status, watchdog = self._statuses.get(node.id), node.watchdog or NodeWatchdog()
        if status is None or status["boot"] != node.boot_id:
            return None
        partners = [self._seen[name].partner for name in self._plan[1].get(node.name, ())]
        before = [] if status["order"] is None else status["order"]["partners"]
        # Too few may only mean that their agents are down, or have not found this leader yet.
        is_unknown = self._is_early and any(name_of(old["id"]) not in self._seen for old in before)
        if len(before) >= PARTNERS_MIN and (len(partners) < PARTNERS_MIN or is_unknown):
            partners = before
        # The daemon's own clock ends a pause: this leader's date may be wrong.
        until, now = watchdog.paused_until, self._term.clock.now()
        disarm = self._reason_to_disarm(node, watchdog, partners)
        return Order(
            partners=partners,
            timeout_s=watchdog.timeout_s,
            device="" if disarm else watchdog.tested_device,
            pause="" if until is None else until.isoformat(),
            pause_s=0 if until is None else math.ceil((until - now).total_seconds()),
        )

    def _reason_to_disarm(
        self, node: Node, watchdog: NodeWatchdog, partners: list[Partner]
    ) -> rules.Standing | None:
        if watchdog.enabled and is_shut_down(self._term.state.cluster()):
            return WatchdogState.PAUSED, SHUT_DOWN
        protects = watchdog.enabled and would_unblock_a_vm(self._term.state, node)
        loses = any(name_of(partner["id"]) in self._updated for partner in partners)
        return rules.reason_to_disarm(node, watchdog, protects_a_vm=protects, loses_partner=loses)

    def _is_new(self, node: Node, order: Order | None) -> bool:
        known = self._statuses[node.id]["order"] if order is not None else None
        return order is not None and (
            known is None or known | {"pause_s": order["pause_s"]} != order
        )

    def _due(self, nodes: list[Node], orders: dict[str, Order | None]) -> list[Node]:
        now_s = asyncio.get_running_loop().time()
        ranked = sorted(
            (not self._is_new(node, orders[node.id]), self._asked_s[node.id], index)
            for index, node in enumerate(nodes)
        )
        due = [nodes[i] for is_old, at_s, i in ranked if not is_old or now_s - at_s >= POLL_S]
        return due[:POLLS_PER_PASS]

    async def _poll(self, node: Node, order: Order | None) -> str:
        """Return why the daemon has not answered; empty if it has."""
        loop = asyncio.get_running_loop()
        self._asked_s[node.id] = loop.time()
        try:
            if order is not None and self._is_new(node, order):
                status = await self._daemons.order(node, order)
            else:
                status = await self._daemons.status(node)
        except NovacronError as error:
            self._statuses.pop(node.id, None)
            return str(error)
        if (name_of(status["id"]), status["boot"]) != (node.name, node.boot_id):
            self._statuses.pop(node.id, None)
            return f"novacron-watchdog there runs as {name_of(status['id'])!r}, or in another boot"
        self._statuses[node.id] = status
        partner = Partner(id=status["id"], addresses=status["addresses"])
        self._seen[node.name] = _Seen(partner, loop.time())
        return ""

    async def _find_arbiters(self, polled: list[Node]) -> None:
        """Ask the arbiters that the daemons' configurations name."""
        through: dict[tuple[str, ...], list[Node]] = {}
        for node in polled:
            for addresses in (
                self._statuses[node.id]["arbiters"] if node.id in self._statuses else ()
            ):
                through.setdefault(tuple(addresses), []).append(node)

        async def find(addresses: tuple[str, ...], node: Node) -> None:
            found = await self._daemons.relay([node], list(addresses), {"op": "identify"}, Partner)
            if found is not None:
                self._arbiters.add(name_of(found["id"]))
                self._seen[name_of(found["id"])] = _Seen(found, asyncio.get_running_loop().time())

        await asyncio.gather(
            *(find(at, node) for at, nodes in through.items() for node in nodes[:RELAYS])
        )

    def _record(self, node: Node, failure: str, reachable: set[str]) -> RecordWatchdog | None:
        watchdog, status = node.watchdog or NodeWatchdog(), self._statuses.get(node.id)
        has_failed = status is not None and status["overdue"] and bool(watchdog.tested_device)
        if status is None:
            state = WatchdogState.FAULTY if watchdog.enabled else WatchdogState.DISABLED
            why = f"{failure}. Check it on the node: systemctl status novacron-watchdog"
            report = replace(watchdog.report, state=state, why=why, device_fault=why, pause=None)
        else:
            report = self._report(node, watchdog, status, reachable)
        if node.watchdog and report == watchdog.report and not watchdog.hold and not has_failed:
            return None
        return RecordWatchdog(node_id=node.id, report=report, has_failed=has_failed)

    def _report(
        self, node: Node, watchdog: NodeWatchdog, status: Status, reachable: set[str]
    ) -> WatchdogReport:
        order = status["order"]
        disarm = self._reason_to_disarm(node, watchdog, order["partners"] if order else [])
        pause = datetime.fromisoformat(order["pause"]) if order and status["paused"] else None
        state, why = rules.standing(disarm, pause, status, reachable)
        was_disarmed = watchdog.report.state in (WatchdogState.IDLE, WatchdogState.PAUSED)
        if state is WatchdogState.FAULTY and was_disarmed and rules.is_settling(status):
            state, why = watchdog.report.state, watchdog.report.why
        partners = [] if status["state"] is None else status["state"]["partners"]
        report = replace(
            watchdog.report,
            state=state,
            why=why,
            is_armed=status["armed"],
            may_arm=bool(status["order"] and status["order"]["device"]),
            pause=pause,
            device=status["device"],
            device_fault=status["fault"],
            is_softdog=status["is_softdog"],
            period_s=status["period_s"],
            partners=tuple(WatchdogPartner(p["id"], tuple(p["addresses"])) for p in partners),
        )
        if (last := status["last_expiry"]) is None or last["is_test"] or last.get("has_failed"):
            return report
        return replace(report, reset_boot=last["boot"], reset_reason=last["reason"])
