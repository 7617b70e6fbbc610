"""Takes the cluster through its shutdown and its start, and records what the leader has seen."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from itertools import islice
from typing import Any

from msgspec.structs import replace

from controlplane.commands.node.drains import DRAIN
from controlplane.commands.sagas import CancelOperation, is_past_return
from controlplane.commands.transaction import Command
from controlplane.commands.vm.migrations import MIGRATE
from controlplane.features.maintenance.commands.runs import LEADER
from controlplane.features.maintenance.commands.shutdown import (
    EndShutdown,
    ExpectNode,
    NoteProgress,
    SpareGuest,
    StopGuest,
)
from controlplane.features.maintenance.shutdown_order import (
    concerns,
    due_guests,
    has_deadline,
    has_guest,
)
from controlplane.reconcilers.batching import submit_each
from controlplane.reconcilers.term_parts import TermParts
from shared.derived.start_order import start_delay_s
from shared.derived.vm_properties import is_held_for_maintenance
from shared.derived.watchdogs import is_disarmed
from shared.journals.rebalancing import REBALANCE
from shared.model import Node, NodeState, Vm
from shared.parts.cluster.maintenance import POWER_OFF_S, ClusterShutdown, ShutdownState

# The next leader continues with the recorded time, which no wrong date can shorten.
NOTE_EVERY_S = 5
# Bounds a pass, so that a large tenant does not delay the next priority of the others.
STOPS_PER_PASS = 5000


class ShutDown:
    name = "cluster shutdown"
    period_s = 1.0

    def __init__(self, term: TermParts) -> None:
        self._term, self._state = term, term.state
        # The request that is being timed, when this term first saw it, and its end.
        self._timed: object = None
        self._began_s = self._end_s = 0.0

    async def reconcile(self) -> None:
        cluster = self._state.cluster()
        if cluster is None or (shutdown := cluster.shutdown) is None:
            return
        now_s = asyncio.get_running_loop().time()
        if self._timed != shutdown.since:
            self._timed, self._began_s, self._end_s = shutdown.since, now_s, math.inf
        self._end_s = min(self._end_s, now_s + shutdown.left_s)
        nodes = {node_id: stored.record for node_id, stored in self._state.nodes.items()}
        connected = {node.id for node in nodes.values() if self._is_connected(node)}
        away = [node for node in nodes.values() if node.id not in connected and not node.is_off]
        # These are about to connect to a new leader, or to be marked as unreachable.
        is_unsettled = any(node.state is NodeState.READY for node in away)
        if shutdown.state is ShutdownState.STARTING:
            await self._start(shutdown, away, connected, is_unsettled=is_unsettled)
        else:
            await self._stop(shutdown, nodes, connected, is_unsettled=is_unsettled)

    def _is_connected(self, node: Node) -> bool:
        return node.state is NodeState.READY and self._term.sessions.trusts(node.id)

    def _left_s(self) -> float:
        return max(0.0, self._end_s - asyncio.get_running_loop().time())

    async def _stop(
        self,
        shutdown: ClusterShutdown,
        nodes: dict[str, Node],
        connected: set[str],
        *,
        is_unsettled: bool,
    ) -> None:
        vms, left_s = [stored.record for stored in self._state.vms.values()], self._left_s()
        is_late = asyncio.get_running_loop().time() > self._end_s + POWER_OFF_S

        def plan() -> tuple[int, list[Vm], bool, tuple[str, ...]]:
            guests = [vm for vm in vms if vm.status.node in connected and has_guest(vm)]
            due = islice(due_guests(guests, shutdown.deadline_s, left_s), STOPS_PER_PASS)
            leftovers = (left for vm in vms for left in vm.status.leftovers)
            is_cleaning = any(left.node in connected and not left.empty for left in leftovers)
            found = concerns(nodes, vms, connected, is_late=is_late)
            return len(guests), list(due), is_cleaning, found

        guests, due, is_cleaning, found = await self._term.offload(plan)
        is_armed = not all(is_disarmed(nodes[node_id]) for node_id in connected)
        state = ShutdownState.INCOMPLETE if found else ShutdownState.DOWN
        if (guests or is_armed or is_cleaning or is_unsettled) and not is_late:
            state = ShutdownState.STOPPING
        await self._note(shutdown, state=state, guests=guests, concerns=found)
        stops = (StopGuest(since=shutdown.since, vm_id=vm.id, left_s=self._left_s) for vm in due)
        commands: list[Command[Any]] = [*self._cancellations(), *stops]
        await submit_each(self._term.applier, commands)  # The next pass repeats what was refused.

    def _cancellations(self) -> Iterator[CancelOperation]:
        for saga in (self._state.operations[id_].record for id_ in self._state.saga_ids()):
            is_open = not saga.undoing and not is_past_return(saga)
            if is_open and saga.kind in (MIGRATE, DRAIN, REBALANCE):
                yield CancelOperation(operation_id=saga.id, by=LEADER)

    async def _start(
        self,
        shutdown: ClusterShutdown,
        away: list[Node],
        connected: set[str],
        *,
        is_unsettled: bool,
    ) -> None:
        vms = [stored.record for stored in self._state.vms.values()]
        told = islice(filter(has_deadline, vms), STOPS_PER_PASS)
        if spared := [SpareGuest(since=shutdown.since, vm_id=vm.id) for vm in told]:
            await submit_each(self._term.applier, spared)
            return
        # The start order would take a guest that is still shutting down for one that serves.
        ending = sum(
            is_held_for_maintenance(vm) and has_guest(vm) and vm.status.node in connected
            for vm in vms
            if start_delay_s(vm)
        )
        waited_s = asyncio.get_running_loop().time() - self._began_s
        is_early = waited_s < shutdown.deadline_s + POWER_OFF_S
        if (away and self._left_s()) or ((ending or is_unsettled) and is_early):
            await self._note(shutdown, guests=ending)
            return
        expected = [ExpectNode(since=shutdown.since, node_id=node.id) for node in away]
        if not any(await submit_each(self._term.applier, expected)):
            await self._term.applier.submit(EndShutdown(since=shutdown.since))

    async def _note(self, shutdown: ClusterShutdown, **changes: Any) -> None:
        left_s = math.ceil(self._left_s())
        is_old = shutdown.left_s - left_s >= NOTE_EVERY_S or (shutdown.left_s and not left_s)
        if is_old or replace(shutdown, **changes) != shutdown:
            note = NoteProgress(since=shutdown.since, left_s=left_s, changes=changes)
            await self._term.applier.submit(note)
