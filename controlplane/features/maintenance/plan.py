"""Plans a maintenance run: the order of its nodes, and what happens to each guest. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.gateways import gateway_fault, uplink_name
from controlplane.features.maintenance.guests import Fate, fate_of, unmanaged_domains
from controlplane.features.maintenance.pins import Records, pins_of, records_of
from controlplane.scheduler.checks.moves import version_numbers
from controlplane.scheduler.companions import companions, place_companions
from controlplane.scheduler.moves import copied_disks, move_request
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import Ruled, disks_by_pool
from controlplane.scheduler.snapshot import Snapshot
from controlplane.state.cluster_state import ClusterState
from shared.derived.maintenance import has_guest_on
from shared.derived.vm_properties import is_standby_vm
from shared.model import Node, NodeState, Power, Vm
from shared.records.maintenance import RunOptions
from shared.records.network.routers import Router

# A plan lists this many migrations and refusals, and counts the others.
MOVES_LISTED_MAX, REFUSALS_LISTED_MAX = 2000, 100


class PlannedMove(Struct, frozen=True):
    """``copy_gib`` is the guest's memory, and the full size of its local disks."""

    vm: Vm
    destination: Node
    copy_gib: float


class Stay(Struct, frozen=True):
    vm: Vm
    why: str


class NodePlan(Struct, kw_only=True):
    """One node's turn. ``migrations`` and ``copy_gib`` also count moves that are not listed.

    ``stops`` are shut down, and ``jobs`` are awaited. The replication of ``paused`` VMs pauses.
    ``routers`` are the names of those that have no other gateway.
    """

    node: Node
    migrations: int = 0
    copy_gib: float = 0.0
    moves: list[PlannedMove] = []
    stops: list[Stay] = []
    jobs: list[Stay] = []
    paused: list[Vm] = []
    routers: Sequence[str] = ()


class Refusal(Struct, frozen=True):
    """``code`` is capacity, cannot_leave or unmanaged_domain; ``name`` the VM's or the domain's."""

    code: str
    node: Node
    name: str
    why: str


class RunPlan(Struct, kw_only=True):
    """``nodes`` are in their order, and ``skipped`` each with the reason.

    No run may start with ``refusals``; ``refusal_count`` includes those that are not listed.
    """

    nodes: list[NodePlan] = []
    skipped: list[tuple[Node, str]] = []
    refusals: list[Refusal] = []
    refusal_count: int = 0


class PlanInputs(Struct, frozen=True):
    """``copies_on``: by VM id, the nodes with standby copies. ``routers``: names, by uplink."""

    records: Records
    copies_on: Mapping[str, Collection[str]]
    routers: Mapping[str, list[str]]


def inputs_of(state: ClusterState) -> PlanInputs:
    """Return what ``plan_run`` needs of the state. Call it on the event loop."""
    routers = defaultdict(list)
    for router in (stored.record for stored in state.all_of(Router) if stored.record.gateways):
        routers[uplink_name(state, router)].append(router.name)
    return PlanInputs(records_of(state), state.standby_nodes(), routers)


def plan_run(
    inputs: PlanInputs,
    snapshot: Snapshot,
    ruled: Ruled,
    node_ids: Collection[str],
    options: RunOptions,
    *,
    hosts: Collection[str] = (),
    leader: str = "",
    skip: Mapping[str, str] | None = None,
) -> RunPlan:
    """Plan a run over some nodes. Call it in a thread.

    ``hosts`` are the ids of the nodes on whose machines the control plane runs, and ``leader`` that
    of the leader's. ``skip`` has reasons against nodes, by id.
    """
    nodes, skip = inputs.records.nodes, dict(skip or {})
    skip |= {n: "it is unreachable" for n in node_ids if nodes[n].state is not NodeState.READY}
    due = {node_id for node_id in node_ids if node_id not in skip}
    run = _Rehearsal(inputs, snapshot, ruled, options, due)
    run.plan.skipped = sorted(((nodes[n], why) for n, why in skip.items()), key=lambda s: s[0].name)
    waiting, out = run.order(hosts, leader), list[str]()
    while waiting:
        # As the leader does: ``at_once`` nodes, of which one may host the control plane.
        kept = len(out)
        while len(out) < options.at_once:
            is_taken = any(node_id in hosts for node_id in out)
            if not (found := next((n for n in waiting if not (is_taken and n in hosts)), None)):
                break
            waiting.remove(found)
            out.append(found)
            run.cordon(found)
        for node_id in out[kept:]:
            run.evacuate(node_id, len(out))
        run.give_back(out.pop(0))
    return run.plan


class _Rehearsal:
    """Takes a copy of the cluster through a run."""

    def __init__(
        self,
        inputs: PlanInputs,
        snapshot: Snapshot,
        ruled: Ruled,
        options: RunOptions,
        due: set[str],
    ) -> None:
        self.plan, self._listed = RunPlan(), 0
        self._inputs, self._ruled, self._pending = inputs, ruled, due
        records = inputs.records
        self._planner, self._nodes = Planner(snapshot), dict(records.nodes)
        self._vms = {vm.id: vm for vm in records.vms}
        # By node: the VMs that count there, and those whose replication needs it.
        self._on: dict[str, dict[str, Vm]] = defaultdict(dict)
        self._paused: dict[str, list[Vm]] = defaultdict(list)
        for vm in records.vms:
            for node_id in snapshot.loads_here(vm):
                self._on[node_id][vm.id] = vm
            standby = (vm.status.node or "",) if is_standby_vm(vm) else ()
            for node_id in {*inputs.copies_on.get(vm.id, ()), *standby}:
                self._paused[node_id].append(vm)
        guests = [(vm, self._nodes[n]) for n in due for vm in self._guests(n)]
        local = options.stop_local
        pins = pins_of(snapshot, records, (vm for vm, _ in guests), ruled, stop_local=local)
        fates = ((vm.id, fate_of(vm, node, options, pins.get(vm.id, ""))) for vm, node in guests)
        self._staying = {vm_id: fate for vm_id, fate in fates if fate[0] is not Fate.MIGRATE}
        self._companies = companions(records.vms)
        self._routers = dict[str, list[str]]()
        for uplink, names in inputs.routers.items():
            able = [node.id for node in self._nodes.values() if not gateway_fault(node, uplink)]
            if len(able) == 1:
                self._routers.setdefault(able[0], []).extend(sorted(names))
        inventories = [node.inventory for node in self._nodes.values() if node.inventory]
        self._newest = max((i.versions.qemu for i in inventories), key=version_numbers, default="")

    def order(self, hosts: Collection[str], leader: str) -> list[str]:
        """Return the nodes by their migrations, since the first one's guests migrate twice.

        Those with a newer QEMU come later, because their guests need updated nodes.
        """
        views = self._planner.snapshot.nodes
        moving = {
            n: sum(vm.id not in self._staying for vm in self._guests(n)) for n in self._pending
        }
        ranked = sorted(
            moving, key=lambda n: (moving[n], -views[n].memory_limit_mib, views[n].name)
        )
        kinds = [n for n in ranked if n in hosts], [n for n in ranked if n not in hosts]
        spread = {n: place / len(kind) for kind in kinds for place, n in enumerate(kind)}
        qemu = {n: version_numbers(views[n].qemu) for n in ranked if moving[n] or n == leader}
        return sorted(ranked, key=lambda n: (qemu.get(n, ()), n == leader, spread[n]))

    def cordon(self, node_id: str) -> None:
        cordoned = replace(self._nodes[node_id], cordoned=True)
        self._planner.put_node(cordoned, self._on[node_id].values())

    def give_back(self, node_id: str) -> None:
        """Return a node, whose update is taken to bring the cluster's newest QEMU."""
        node = self._nodes[node_id]
        if (inventory := node.inventory) is not None:
            versions = replace(inventory.versions, qemu=self._newest)
            node = replace(node, inventory=replace(inventory, versions=versions))
        self._planner.put_node(node, self._on[node_id].values())
        self._pending.remove(node_id)

    def evacuate(self, node_id: str, nodes_out: int) -> None:
        node, routers = self._nodes[node_id], self._routers.get(node_id, ())
        turn = NodePlan(node=node, paused=self._paused[node_id], routers=routers)
        self.plan.nodes.append(turn)
        self._planner.defer(self._pending)
        for name in unmanaged_domains(node):
            why = "this unmanaged domain is running: stop it, or adopt it (novacron node adopt)"
            self._refuse(Refusal("unmanaged_domain", node, name, why))
        for vm in list(self._guests(node_id)):
            fate, why = self._staying.get(vm.id, (Fate.MIGRATE, ""))
            if fate is Fate.BLOCK:
                self._refuse(Refusal("cannot_leave", node, vm.name, why))
            elif fate is not Fate.MIGRATE:
                (turn.stops if fate is Fate.STOP else turn.jobs).append(Stay(vm, why))
            elif vm.id in self._on[node_id] and (why := self._migrate(turn, vm)):
                others = f" while {nodes_out} nodes are out (--at-once)" * (nodes_out > 1)
                why = f"{why}{others}. Free some capacity, or add or uncordon a node"
                self._refuse(Refusal("capacity", node, vm.name, why))

    def _guests(self, node_id: str) -> Iterator[Vm]:
        vms = (vm for vm in self._on[node_id].values() if has_guest_on(vm, self._nodes[node_id]))
        return (vm for vm in vms if vm.spec.power is not Power.STOPPED and not vm.deleting)

    def _migrate(self, turn: NodePlan, vm: Vm) -> str:
        """Move a VM, and those that must run with it. Return why it stays; empty if it does not."""
        planner = self._planner
        company = [self._vms[other.id] for other in self._companies.get(vm.id, ())]
        places = {}
        if len(company) > 1:
            leaving, fixed = (turn.node.id,), self._staying
            places = place_companions(
                planner, vm, company, self._nodes, leaving, fixed, self._ruled
            )
            if not places:
                return "no other location has capacity for it and the VMs that must run with it"
        if len(places) < 2:
            request = self._ruled(vm, move_request(vm, turn.node))
            loads = planner.remove(vm)
            placement = planner.place(request, self._inputs.copies_on.get(vm.id, ()))
            planner.put_back(loads)
            if placement.node is None:
                return placement.reason()
            places = {vm.id: placement.node}
        for vm_id, node_id in places.items():
            self._move(turn, self._vms[vm_id], self._nodes[node_id])
        return ""

    def _move(self, turn: NodePlan, vm: Vm, destination: Node) -> None:
        attempt = vm.status.attempt and replace(vm.status.attempt, node=destination.id)
        status = replace(vm.status, node=destination.id, attempt=attempt, migration=None)
        moved = self._vms[vm.id] = replace(vm, status=replace(status, leftovers=()))
        for node_id in self._planner.put_vm(vm, moved)[0]:
            del self._on[node_id][vm.id]
        self._on[destination.id][vm.id] = moved
        copied = copied_disks(vm, self._nodes[vm.status.node or ""], destination)
        copy_gib = vm.spec.memory_mib / 1024 + sum(disks_by_pool(vm, copied).values())
        turn.migrations += 1
        turn.copy_gib += copy_gib
        if self._listed < MOVES_LISTED_MAX:
            self._listed += 1
            turn.moves.append(PlannedMove(vm, destination, copy_gib))

    def _refuse(self, refusal: Refusal) -> None:
        self.plan.refusal_count += 1
        if len(self.plan.refusals) < REFUSALS_LISTED_MAX:
            self.plan.refusals.append(refusal)
