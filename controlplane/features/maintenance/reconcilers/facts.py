"""Gathers the facts from which ``steps.py`` chooses the next step of a node's update."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Iterable, Iterator

from msgspec.structs import replace

from controlplane.commands.node.maintenance import has_begun_update
from controlplane.features.maintenance import health
from controlplane.features.maintenance.guests import Fate, fate_of, obstacles, unmanaged_domains
from controlplane.features.maintenance.pins import pins_of, records_of
from controlplane.features.maintenance.steps import AWAY, Facts
from controlplane.fencing.rules import MachineFacts, MemberPlace
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from controlplane.rules.masks import PlacementRules
from controlplane.sagas.fence_facts import machine_of, member_place, replica_place
from controlplane.store.port import Store
from shared.derived.maintenance import has_guest_on
from shared.derived.vm_properties import is_told_to_stop
from shared.derived.watchdogs import is_disarmed, partner_names
from shared.model import Node, NodeState, Power, Vm
from shared.parts.cluster.maintenance import NodeMaintenance, UpdateStage
from shared.records.coordination import Replica
from shared.records.history_entries import FinishedOperation
from shared.records.maintenance import MaintenanceRun

# Asking etcd's members waits for those that are down.
MEMBERS_TTL_S = 2.0

Fates = dict[str, tuple[Fate, str]]


class Ages:
    """Counts from when this term first saw a value, so no date can shorten a time limit."""

    def __init__(self) -> None:
        self._seen: dict[Hashable, tuple[object, float]] = {}
        self._used: set[Hashable] = set()

    def of(self, key: Hashable, value: object = None) -> float:
        """Return for how many seconds ``key`` has had its value."""
        now_s = asyncio.get_running_loop().time()
        if key not in self._seen or self._seen[key][0] != value:
            self._seen[key] = value, now_s
        self._used.add(key)
        return now_s - self._seen[key][1]

    def forget_unused(self) -> None:
        """End a pass: a key that it has not read begins at 0 again."""
        self._seen = {key: self._seen[key] for key in self._used}
        self._used = set()


class NodeFacts:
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
        self._control_plane: tuple[float, tuple[MemberPlace, ...]] | None = None
        self.ages = Ages()

    def is_connected(self, node: Node) -> bool:
        is_ready = node.state is NodeState.READY and node.unreachable_since is None
        return is_ready and self._term.sessions.trusts(node.id)

    def away_s(self, node: Node) -> float:
        return 0.0 if self.is_connected(node) else self.ages.of((node.id, "away"))

    def lease_age_s(self, run: MaintenanceRun) -> float:
        return self.ages.of(run.id, run.renewals)

    async def machine(self, node: Node) -> MachineFacts:
        """Return what else runs on a node's machine. Raises what etcd raises."""
        loop = asyncio.get_running_loop()
        if self._control_plane is None or loop.time() - self._control_plane[0] > MEMBERS_TTL_S:
            members = await self._store.members()
            places = tuple(
                member_place(m.endpoint, m.reachable, m.resolved) for m in members if m.endpoint
            )
            self._control_plane = loop.time(), places
        replicas = tuple(map(replica_place, self._replicas()))
        return health.with_aliases(machine_of(self._state, node, self._control_plane[1], replicas))

    async def fates(self, run: MaintenanceRun, node: Node, mark: NodeMaintenance) -> Fates:
        """Return what becomes of the node's guests; those that stay are not planned again."""
        if has_begun_update(mark) or mark.drain in self._state.operations:
            return {}
        guests = [vm for vm in self._vms(node) if has_guest_on(vm, node)]
        staying = dict.fromkeys((*mark.stops, *mark.jobs), "it cannot migrate")
        guests = [vm for vm in guests if vm.spec.power is not Power.STOPPED and not vm.deleting]
        pins = {}
        if unplanned := [vm for vm in guests if vm.id not in staying]:
            snapshot, rules = self._capacity.current(), PlacementRules(self._state)
            records, local = records_of(self._state), run.options.stop_local
            pins = await self._term.offload(
                lambda: pins_of(snapshot, records, unplanned, rules.applied, stop_local=local)
            )
        pins |= staying
        return {vm.id: fate_of(vm, node, run.options, pins.get(vm.id, "")) for vm in guests}

    def gather(
        self,
        run: MaintenanceRun,
        node: Node,
        mark: NodeMaintenance,
        machine: MachineFacts,
        fates: Fates,
    ) -> Facts:
        vms, staying = self._vms(node), (*mark.stops, *mark.jobs)
        guests = [vm for vm in vms if has_guest_on(vm, node)]
        ending = [
            vm
            for vm in guests
            if is_told_to_stop(vm) or vm.spec.power is Power.STOPPED or vm.deleting
        ]
        others = [op for op in self._state.operation_ids_on(node.id) if op != mark.drain]
        jobs = [vm.name for vm in guests if vm.id in mark.jobs]
        stays = (vm_id for vm_id, (fate, _) in fates.items() if fate is not Fate.MIGRATE)
        facts = Facts(
            mark=mark,
            options=run.options,
            state=run.state,
            is_attached=run.is_attached,
            is_connected=self.is_connected(node),
            is_off=node.is_off,
            has_new_boot=node.last_boot_id != mark.old_boot,
            is_draining=mark.drain in self._state.operations,
            drain_error=self._error_of(mark.drain),
            other_operation=f"{others[0]} is running on the node" if others else "",
            blocker="; ".join(_blockers(node, mark, guests, fates)),
            strays=next(obstacles(node, vms, staying), ""),
            has_new_stays=any(vm_id not in staying for vm_id in stays),
            jobs=f"the job {jobs[0]} is still running" if jobs else "",
            must_stop=len(ending) < len(guests),
            stopping=f"{ending[0].name} is shutting down" if ending else "",
            is_in_use=bool(guests),
            control_plane=health.control_plane_need(machine),
            hosts_leader=self._own_name in health.replicas_on(machine),
            watchdog=self._watchdog_wait(node, mark.stage),
            lacks=self._lacks(node, mark, machine) if has_begun_update(mark) else "",
        )
        return self._with_times(facts, run, node)

    def _with_times(self, facts: Facts, run: MaintenanceRun, node: Node) -> Facts:
        mark, ages = facts.mark, self.ages
        # The time without a terminal does not count against a gate.
        is_attended = run.is_attached or mark.stage is UpdateStage.RETURNING
        stage = mark.stage, mark.since, mark.is_evacuated, is_attended
        waited_s = ages.of((node.id, "stage"), stage)
        is_blocked = facts.obstacle and not facts.is_draining
        return replace(
            facts,
            waited_s=waited_s,
            is_heard=run.is_attached and self.lease_age_s(run) < waited_s,
            away_s=self.away_s(node),
            blocked_s=ages.of((node.id, "blocked")) if is_blocked else 0.0,
            healthy_s=ages.of((node.id, "health"), (facts.lacks, node.boot_id, mark.since)),
        )

    def _vms(self, node: Node) -> list[Vm]:
        return [stored.record for stored in self._state.vms_on(node.id)]

    def _lacks(self, node: Node, mark: NodeMaintenance, machine: MachineFacts) -> str:
        if node.state is not NodeState.READY or not self._term.sessions.trusts(node.id):
            return AWAY
        gone = health.missing(mark.had, health.traits(self._state, node, machine))
        return f"it lacks {', '.join(gone)}" if gone else ""

    def _watchdog_wait(self, node: Node, stage: UpdateStage) -> str:
        """Before guests are shut down, only a watchdog counts that cannot be told of the update."""
        if stage not in (UpdateStage.READY, UpdateStage.STOPPING):
            return ""
        if stage is UpdateStage.STOPPING and not is_disarmed(node):
            return "its watchdog is still armed"
        for other in (stored.record for stored in self._state.nodes.values()):
            report = other.watchdog and other.watchdog.report
            is_armed = report and (report.is_armed or report.may_arm)
            counts = stage is UpdateStage.STOPPING or other.state is not NodeState.READY
            if is_armed and counts and not other.is_off and node.name in partner_names(other):
                why = f"the watchdog of {other.name} still depends on it"
                away = f"; {other.name} is unreachable: repair it, or confirm that it is off"
                return why if other.state is NodeState.READY else why + away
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


def _blockers(node: Node, mark: NodeMaintenance, guests: list[Vm], fates: Fates) -> Iterator[str]:
    for vm in guests:
        fate, why = fates.get(vm.id, (Fate.MIGRATE, ""))
        if fate is Fate.BLOCK:
            yield f"{vm.name}: {why}"
    yield from (f"the unmanaged domain {name} is running" for name in unmanaged_domains(node))
    if mark.cordon_reason is not None and not node.cordoned:
        yield "its cordon was removed"
