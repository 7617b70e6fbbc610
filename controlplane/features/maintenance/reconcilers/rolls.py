"""Advances the active maintenance run: gathers facts, and commits each node's next step."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Hashable, Iterable

from msgspec.structs import replace

from controlplane.commands.cluster.cluster import StepDown
from controlplane.commands.node.maintenance import DETAIL_CHARS_MAX, has_begun_update
from controlplane.commands.record_view import RecordView
from controlplane.commands.restored import is_recovering
from controlplane.commands.sagas import CancelOperation
from controlplane.commands.transaction import Command
from controlplane.features.maintenance import health
from controlplane.features.maintenance.commands import stages
from controlplane.features.maintenance.commands.runs import LEADER, EndRun, SkipNode, marked_nodes
from controlplane.features.maintenance.commands.terminals import ExpireLease
from controlplane.features.maintenance.guests import Fate, fate_of, obstacles, unmanaged_domains
from controlplane.features.maintenance.plan import pins_of
from controlplane.features.maintenance.steps import Act, Facts, next_step
from controlplane.fencing.rules import MachineFacts
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from controlplane.rules.masks import PlacementRules
from controlplane.sagas.drain import DRAINING
from controlplane.sagas.fence_facts import member_place, replica_place
from controlplane.store.port import Store
from shared.derived.maintenance import has_guest_on
from shared.derived.vm_properties import is_told_to_stop
from shared.derived.watchdogs import is_disarmed, partner_names
from shared.errors import NotFound, StateConflict
from shared.model import Node, NodeState, Power, Vm
from shared.parts.cluster.maintenance import NodeMaintenance, UpdateStage
from shared.records.coordination import Replica
from shared.records.history_entries import FinishedOperation
from shared.records.maintenance import LEASE_S, MaintenanceRun, NodeOutcome, RunState

log = logging.getLogger(__name__)

# Asking etcd's members waits for those that are down.
MEMBERS_TTL_S = 2.0
_STAGES = {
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
        self._term, self._state = term, term.state
        self._capacity, self._store = capacity, store
        self._own_name, self._replicas = own_name, replicas
        # Time limits count from when this term first saw a value, so no date can shorten them.
        self._first_seen: dict[Hashable, tuple[object, float]] = {}
        self._control_plane: tuple[float, MachineFacts] | None = None

    async def reconcile(self) -> None:
        runs = [stored.record for stored in self._state.all_of(MaintenanceRun)]
        for leased in (run for run in runs if run.is_attached):
            if self._age_s(leased.id, leased.renewals) > LEASE_S:
                await self._submit(ExpireLease(run_id=leased.id, renewals=leased.renewals))
        run = next((run for run in runs if run.is_active), None)
        if run is None or is_recovering(self._state.cluster()):
            self._first_seen = {
                r.id: self._first_seen[r.id] for r in runs if r.id in self._first_seen
            }
            return
        for node_id in run.ids(NodeOutcome.ACTIVE):
            await self._advance(run.id, node_id)
        await self._begin_next(run.id)

    def _age_s(self, key: Hashable, value: object) -> float:
        """Return for how long ``key`` has had its value."""
        now_s = asyncio.get_running_loop().time()
        if key not in self._first_seen or self._first_seen[key][0] != value:
            self._first_seen[key] = value, now_s
        return now_s - self._first_seen[key][1]

    async def _submit(self, command: Command[object]) -> None:
        try:
            await self._term.applier.submit(command)
        except (NotFound, StateConflict) as changed:
            log.debug("%s: %s", self.name, changed)

    async def _machine(self, node: Node) -> MachineFacts:
        """Return what else runs on a node's machine. Raises what etcd raises."""
        loop = asyncio.get_running_loop()
        if self._control_plane is None or loop.time() - self._control_plane[0] > MEMBERS_TTL_S:
            members = await self._store.members()
            places = tuple(member_place(m.endpoint, m.reachable) for m in members if m.endpoint)
            facts = MachineFacts(
                node="", address="", boot_id="", leader_boot_id="", replicas=(), members=places
            )
            self._control_plane = loop.time(), facts
        return replace(
            self._control_plane[1],
            node=node.name,
            address=node.address,
            boot_id=node.boot_id,
            replicas=tuple(map(replica_place, self._replicas())),
        )

    async def _begin_next(self, run_id: str) -> None:
        run = self._state.find(MaintenanceRun, run_id)
        if run is None or run.state is not RunState.RUNNING:
            return
        active, until = marked_nodes(RecordView(self._state), run), run.options.until
        pending = run.ids(NodeOutcome.PENDING)
        if not pending or (until is not None and self._term.clock.now() >= until):
            if not active:
                await self._submit(EndRun(run_id=run.id))
            return
        if len(active) >= run.options.at_once or (
            run.options.needs_terminal and not run.is_attached
        ):
            return
        is_taken = any(health.REPLICA in m.had or health.MEMBER in m.had for _, m in active)
        for node_id in pending:
            if (command := await self._beginning(run, node_id, is_taken=is_taken)) is not None:
                await self._submit(command)
                return

    async def _beginning(
        self, run: MaintenanceRun, node_id: str, *, is_taken: bool
    ) -> Command[None] | None:
        """``is_taken``: a host of the control plane has its turn."""
        if (node := self._state.find(Node, node_id)) is None:
            return SkipNode(run_id=run.id, node_id=node_id, why="it was removed")
        if node.state is not NodeState.READY:
            # Agents need some time to find a new leader.
            is_late = self._age_s((node.id, "away"), node.state_since) > LEASE_S or node.is_off
            return (
                SkipNode(run_id=run.id, node_id=node.id, why="it is unreachable")
                if is_late
                else None
            )
        machine = await self._machine(node)
        if health.is_indispensable(machine):
            return SkipNode(run_id=run.id, node_id=node.id, why=health.control_plane_need(machine))
        if (is_taken and health.hosts_control_plane(machine)) or not self._is_connected(node):
            return None
        had = health.traits(self._state, node, machine)
        return stages.BeginNode(run_id=run.id, node_id=node.id, had=had)

    def _is_connected(self, node: Node) -> bool:
        return node.unreachable_since is None and self._term.sessions.trusts(node.id)

    async def _advance(self, run_id: str, node_id: str) -> None:
        if (node := self._state.find(Node, node_id)) is None or node.maintenance is None:
            await self._submit(SkipNode(run_id=run_id, node_id=node_id, why="it was removed"))
            return
        machine = await self._machine(node)
        run, mark = self._state.find(MaintenanceRun, run_id), node.maintenance
        if run is None or node is not self._state.find(Node, node_id):
            return
        vms = [stored.record for stored in self._state.vms_on(node.id)]
        guests = [vm for vm in vms if has_guest_on(vm, node)]
        is_draining = mark.drain in self._state.operations
        fates = {} if is_draining else await self._fates(run, node, mark, guests)
        facts = self._facts(run, node, mark, vms, machine)
        refusals = [
            f"{vm.name}: {fates[vm.id][1]}"
            for vm in guests
            if fates.get(vm.id, (None,))[0] is Fate.BLOCK
        ]
        refusals += [f"the unmanaged domain {name} is running" for name in unmanaged_domains(node)]
        act, why = next_step(replace(facts, is_draining=is_draining, blocker="; ".join(refusals)))
        if act is Act.EVACUATE:
            command: Command[object] | None = stages.Evacuate(
                node_id=node.id,
                seen=mark,
                stops=tuple(vm_id for vm_id, (fate, _) in fates.items() if fate is Fate.STOP),
                jobs=tuple(vm_id for vm_id, (fate, _) in fates.items() if fate is Fate.WAIT),
                steps=DRAINING.names,
                no_return=DRAINING.no_return,
            )
        else:
            command = self._command(node, mark, act, why[:DETAIL_CHARS_MAX])
        if command is not None:
            await self._submit(command)

    def _command(
        self, node: Node, mark: NodeMaintenance, act: Act, why: str
    ) -> Command[object] | None:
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
            return StepDown(term=str(self._term.applier.term), leader=self._own_name, by=LEADER)
        return (
            stages.NoteWait(node_id=node.id, seen=mark, detail=why) if why != mark.detail else None
        )

    async def _fates(
        self, run: MaintenanceRun, node: Node, mark: NodeMaintenance, guests: list[Vm]
    ) -> dict[str, tuple[Fate, str]]:
        """Return what becomes of the node's guests; those that stay are not planned again."""
        if has_begun_update(mark):
            return {}
        staying = dict.fromkeys((*mark.stops, *mark.jobs), "it cannot migrate")
        guests = [vm for vm in guests if vm.spec.power is not Power.STOPPED and not vm.deleting]
        pins = {}
        if unplanned := [vm for vm in guests if vm.id not in staying]:
            snapshot, rules = self._capacity.current(), PlacementRules(self._state)
            pins = await self._term.offload(
                lambda: pins_of(snapshot, node, unplanned, rules.applied)
            )
        pins |= staying
        return {vm.id: fate_of(vm, node, run.options, pins.get(vm.id, "")) for vm in guests}

    def _facts(
        self,
        run: MaintenanceRun,
        node: Node,
        mark: NodeMaintenance,
        vms: list[Vm],
        machine: MachineFacts,
    ) -> Facts:
        guests = [vm for vm in vms if has_guest_on(vm, node)]
        ending = [vm for vm in guests if is_told_to_stop(vm) or vm.spec.power is Power.STOPPED]
        ending += [vm for vm in guests if vm.deleting]
        lacks = self._lacks(node, mark, machine) if has_begun_update(mark) else ""
        others = [op for op in self._state.operation_ids_on(node.id) if op != mark.drain]
        jobs = [vm.name for vm in guests if vm.id in mark.jobs]
        healthy_s = self._age_s((node.id, "health"), (lacks, node.boot_id, mark.since))
        return Facts(
            mark=mark,
            options=run.options,
            state=run.state,
            is_attached=run.is_attached,
            waited_s=self._age_s(
                (node.id, "stage"),
                (
                    mark.stage,
                    mark.since,
                    run.is_attached or mark.stage is UpdateStage.RETURNING,
                    mark.is_evacuated,
                ),
            ),
            is_connected=self._is_connected(node),
            is_off=node.is_off,
            has_new_boot=node.last_boot_id != mark.old_boot,
            drain_error=self._error_of(mark.drain),
            other_operation=f"{others[0]} is running on the node" if others else "",
            strays=next(obstacles(node, vms, (*mark.stops, *mark.jobs)), ""),
            jobs=f"the job {jobs[0]} is still running" if jobs else "",
            must_stop=any(vm not in ending for vm in guests),
            stopping=f"{ending[0].name} is shutting down" if ending else "",
            is_in_use=bool(guests),
            control_plane=health.control_plane_need(machine),
            hosts_leader=self._own_name in health.replicas_on(machine),
            watchdog=self._watchdog_wait(node) if mark.stage is UpdateStage.STOPPING else "",
            lacks=lacks,
            healthy_s=healthy_s,
        )

    def _lacks(self, node: Node, mark: NodeMaintenance, machine: MachineFacts) -> str:
        if node.state is not NodeState.READY or not self._term.sessions.trusts(node.id):
            return "its agent is not connected"
        gone = health.missing(mark.had, health.traits(self._state, node, machine))
        return f"it lacks {', '.join(gone)}" if gone else ""

    def _watchdog_wait(self, node: Node) -> str:
        if not is_disarmed(node):
            return "its watchdog is still armed"
        for other in (stored.record for stored in self._state.nodes.values()):
            is_armed = other.watchdog is not None and other.watchdog.report.is_armed
            if is_armed and not other.is_off and node.name in partner_names(other):
                return f"the watchdog of {other.name} still depends on it"
        return ""

    def _error_of(self, operation_id: str) -> str:
        """Return why a drain has failed. Once history has moved on, the drain is repeated."""
        if not operation_id or operation_id in self._state.operations:
            return ""
        for entry in self._state.history.values():
            if isinstance(entry, FinishedOperation) and entry.operation.id == operation_id:
                if (error := entry.operation.error) is None:
                    return ""
                causes = (f"{e.pointer.rpartition('/')[2]}: {e.message}" for e in error.errors)
                return "; ".join(causes) or error.detail
        return ""
