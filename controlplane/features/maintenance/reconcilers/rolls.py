"""Advances the active maintenance run: begins its nodes, and commits each one's next step."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable

from controlplane.commands.node.maintenance import DETAIL_CHARS_MAX
from controlplane.commands.record_view import RecordView
from controlplane.commands.restored import is_recovering, must_tell
from controlplane.commands.sagas import CancelOperation
from controlplane.commands.transaction import Command
from controlplane.features.maintenance import health
from controlplane.features.maintenance.commands import stages
from controlplane.features.maintenance.commands.runs import LEADER, EndRun, SkipNode, marked_nodes
from controlplane.features.maintenance.commands.terminals import ExpireLease
from controlplane.features.maintenance.guests import Fate
from controlplane.features.maintenance.reconcilers.facts import Ages, Fates, NodeFacts
from controlplane.features.maintenance.steps import Act, next_step
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from controlplane.sagas.drain import DRAINING
from controlplane.store.port import Store
from shared.derived.maintenance import is_shut_down
from shared.errors import NotFound, NovacronError, StateConflict
from shared.messages.queries import Query, QueryKind
from shared.model import Node
from shared.parts.cluster.maintenance import NodeMaintenance, UpdateStage
from shared.records.coordination import Replica
from shared.records.maintenance import LEASE_S, MaintenanceRun, NodeOutcome, RunState
from shared.runtime.codec import pack

log = logging.getLogger(__name__)

# A node is skipped after this time; agents need some of it to find a new leader.
RECONNECT_S = 60.0
_STAGES = {
    Act.CHECK_AGAIN: UpdateStage.READY,
    Act.BEGIN_STOPPING: UpdateStage.STOPPING,
    Act.AWAIT_RETURN: UpdateStage.RETURNING,
    Act.VERIFY: UpdateStage.VERIFYING,
}
_OUTCOMES = {
    Act.PUT_BACK: NodeOutcome.PENDING,
    Act.GIVE_UP: NodeOutcome.NOT_EVACUATED,
    Act.UPDATED: NodeOutcome.UPDATED,
    Act.UNVERIFIED: NodeOutcome.UNVERIFIED,
}
_PLAIN: dict[Act, Callable[..., Command[None]]] = {
    Act.CLOSE: stages.CloseNode,
    Act.STOP_GUESTS: stages.StopGuests,
    Act.SUSPEND_HA: stages.SuspendHa,
    Act.RELEASE: stages.ReleaseForUpdate,
    Act.INTERRUPT: stages.Interrupt,
}


class AdvanceRuns:
    name = "maintenance runs"
    period_s = 0.5

    def __init__(
        self,
        term: TermParts,
        capacity: Capacity,
        store: Store,
        own_name: str,
        replicas: Callable[[], Iterable[Replica]],
    ) -> None:
        self._term, self._state, self._own_name = term, term.state, own_name
        self._facts = NodeFacts(term, capacity, store, own_name, replicas)

    async def reconcile(self) -> None:
        runs = [stored.record for stored in self._state.all_of(MaintenanceRun)]
        for leased in (run for run in runs if run.is_attached):
            if self._facts.lease_age_s(leased) > LEASE_S:
                await self._submit(ExpireLease(run_id=leased.id, renewals=leased.renewals))
        run = next((run for run in runs if run.is_active), None)
        if run is not None and not is_recovering(self._state.cluster()):
            for node_id in run.ids(NodeOutcome.ACTIVE):
                await self._advance(run.id, node_id)
            await self._begin_next(run.id)
        self._facts.ages.forget_unused()
        if is_shut_down(self._state.cluster()):
            self._facts.ages = Ages()  # A node that is off with the cluster is not overdue.

    async def _submit(self, command: Command[object]) -> None:
        try:
            await self._term.applier.submit(command)
        except (NotFound, StateConflict) as changed:
            log.debug("%s: %s", self.name, changed)

    async def _begin_next(self, run_id: str) -> None:
        run = self._state.find(MaintenanceRun, run_id)
        if run is None or run.state is not RunState.RUNNING:
            return
        active = marked_nodes(RecordView(self._state), run)
        pending, late = run.ids(NodeOutcome.PENDING), self._why_too_late(run)
        if late or not pending:
            if not active:
                await self._submit(EndRun(run_id=run.id, late=late))
            return
        is_unattended = run.options.needs_terminal and not run.is_attached
        if len(active) >= run.options.at_once or is_unattended:
            return
        # A replica that is down is not listed, and a member that is down is not in ``had``.
        hosts = [
            health.REPLICA in mark.had
            or health.hosts_control_plane(await self._facts.machine(node))
            for node, mark in active
        ]
        for node_id in pending:
            if (command := await self._beginning(run, node_id, is_taken=any(hosts))) is not None:
                await self._submit(command)
                return

    def _why_too_late(self, run: MaintenanceRun) -> str:
        if (until := run.options.until) is None:
            return ""
        if (cluster := self._state.cluster()) is not None and cluster.clock_doubt is not None:
            return "the leader's clock is in doubt, so its time (--until) may be over"
        return "its time (--until) is over" if self._term.clock.now() >= until else ""

    async def _beginning(
        self, run: MaintenanceRun, node_id: str, *, is_taken: bool
    ) -> Command[None] | None:
        """``is_taken``: a host of the control plane has its turn."""
        if (node := self._state.find(Node, node_id)) is None:
            return SkipNode(run_id=run.id, node_id=node_id, why="it was removed")
        if node.is_off or self._facts.away_s(node) > RECONNECT_S:
            return SkipNode(run_id=run.id, node_id=node.id, why="it is unreachable")
        if not self._facts.is_connected(node):
            return None
        machine = await self._facts.machine(node)
        if health.is_indispensable(machine):
            return SkipNode(run_id=run.id, node_id=node.id, why=health.control_plane_need(machine))
        if is_taken and health.hosts_control_plane(machine):
            return None
        had = health.traits(self._state, node, machine)
        return stages.BeginNode(run_id=run.id, node_id=node.id, had=had)

    async def _advance(self, run_id: str, node_id: str) -> None:
        node, run = self._state.find(Node, node_id), self._state.find(MaintenanceRun, run_id)
        if run is None or node is None or (mark := node.maintenance) is None:
            await self._submit(SkipNode(run_id=run_id, node_id=node_id, why="it was removed"))
            return
        if must_tell(self._state.cluster(), node) and self._facts.is_connected(node):
            return  # Its VMs' records are still those of a restored backup.
        machine, fates = await self._facts.machine(node), await self._facts.fates(run, node, mark)
        # Both have waited. Each command is refused if the mark has changed meanwhile.
        run = self._state.find(MaintenanceRun, run_id) or run
        node = self._state.find(Node, node_id) or node
        act, why = next_step(facts := self._facts.gather(run, node, mark, machine, fates))
        if act is Act.RELEASE and (fault := await self._tell(node, is_updating=True)):
            act = Act.STOP_RUN if facts.is_overdue else Act.WAIT
            why = f"it cannot record that its update begins: {fault}"
        if act is Act.EVACUATE:
            await self._submit(_evacuation(node, mark, fates))
        elif act is not Act.WAIT or why[:DETAIL_CHARS_MAX] != mark.detail:
            await self._submit(self._command(node, mark, act, why[:DETAIL_CHARS_MAX]))
        if mark.is_evacuated and not (self._state.find(Node, node_id) or node).maintenance:
            await self._tell(node, is_updating=False)  # If this fails, a restore waits in vain.

    async def _tell(self, node: Node, *, is_updating: bool) -> str:
        """Have a node persist its state for a restored leader. Return why it could not."""
        query_id, kind, payload = self._term.ids.new("query"), QueryKind.UPDATE, pack(is_updating)
        query = Query(id=query_id, kind=kind, vm_id="", domain_name="", payload=payload)
        try:
            await self._term.sessions.ask(node.id, query)
        except NovacronError as error:
            return str(error)
        return ""

    def _command(self, node: Node, mark: NodeMaintenance, act: Act, why: str) -> Command[object]:
        if act in _PLAIN:
            return _PLAIN[act](node_id=node.id, seen=mark)
        if act in _STAGES:
            return stages.Advance(node_id=node.id, seen=mark, stage=_STAGES[act])
        if act in _OUTCOMES:
            return stages.ReturnNode(node_id=node.id, seen=mark, outcome=_OUTCOMES[act], detail=why)
        if act in (Act.FAIL, Act.STOP_RUN):
            kind = stages.FailNode if act is Act.FAIL else stages.StopBefore
            return kind(node_id=node.id, seen=mark, why=why)
        if act is Act.CANCEL_DRAIN:
            return CancelOperation(operation_id=mark.drain, by=LEADER)
        if act is Act.STEP_DOWN:
            return stages.HandOver(node_id=node.id, seen=mark, leader=self._own_name)
        return stages.NoteWait(node_id=node.id, seen=mark, detail=why)


def _evacuation(node: Node, mark: NodeMaintenance, fates: Fates) -> stages.Evacuate:
    """The guests that stay only become more, so one that restarts cannot fail drain after drain."""

    def with_fate(known: tuple[str, ...], wanted: Fate) -> tuple[str, ...]:
        return tuple(sorted({*known, *(vm for vm, (fate, _) in fates.items() if fate is wanted)}))

    return stages.Evacuate(
        node_id=node.id,
        seen=mark,
        stops=with_fate(mark.stops, Fate.STOP),
        jobs=with_fate(mark.jobs, Fate.WAIT),
        steps=DRAINING.names,
        no_return=DRAINING.no_return,
    )
