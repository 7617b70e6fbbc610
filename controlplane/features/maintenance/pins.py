"""Finds the guests that no other node could ever run. Pure.

Such a guest may be shut down, so every doubt counts against a pin: a node's lack of capacity, its
cordon, its silence, its faults and its older QEMU all pass.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain

from msgspec import Struct
from msgspec.structs import replace

from controlplane.features.maintenance.guests import Fate, fate_of
from controlplane.features.maintenance.health import is_impaired
from controlplane.scheduler.filters import FILTERS
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.planner import lasting_shape
from controlplane.scheduler.reasons import ReasonCode as Code
from controlplane.scheduler.reasons import context_of
from controlplane.scheduler.request import PlacementRequest, Ruled
from controlplane.scheduler.snapshot import Snapshot
from controlplane.state.cluster_state import ClusterState
from shared.derived.pools import selects
from shared.derived.vm_properties import is_job
from shared.model import Node, Power, Vm
from shared.records.maintenance import RunOptions
from shared.records.pools import Pool

# These follow from what administrators have set, and those below from what a node reports.
_SET = {Code.OTHER_TENANTS, Code.TAINTED, Code.NODE_LABELS, Code.PLACEMENT_RULE}
_OF_POOLS = {Code.MISSING_POOL, Code.POOL_NOT_SHARED}
_REPORTED = _OF_POOLS | {
    *(Code.MISSING_NETWORK, Code.SUBNET_IN_USE, Code.MISSING_BRIDGE_FIREWALL, Code.CANNOT_LIMIT),
    *(Code.MISSING_ARTEFACT, Code.MISSING_SWTPM, Code.MISSING_FIRMWARE, Code.CANNOT_MIGRATE),
    *(Code.OTHER_VIRTUALIZATION, Code.CPU_MODEL, Code.OTHER_CPU),
}


class Records(Struct, frozen=True):
    """``impaired`` are the ids of the nodes whose report may lack something for now."""

    nodes: Mapping[str, Node]
    vms: Sequence[Vm]
    impaired: Collection[str] = ()
    pools: Sequence[Pool] = ()


def records_of(state: ClusterState) -> Records:
    """Return what a thread needs of the state. Call it on the event loop."""
    nodes = {stored.record.id: stored.record for stored in state.nodes.values()}
    impaired = {node.id for node in nodes.values() if is_impaired(state, node)}
    pools = [stored.record for stored in state.all_of(Pool)]
    return Records(nodes, [stored.record for stored in state.vms.values()], impaired, pools)


def pins_of(
    snapshot: Snapshot, records: Records, vms: Iterable[Vm], ruled: Ruled, *, stop_local: bool
) -> dict[str, str]:
    """Return by VM id why no other node could run a guest, even with free capacity.

    With ``stop_local``, guests with local disks stay, and so do those that must run with them.
    """
    pins = _Pins(snapshot, records, ruled, stop_local)
    return {vm.id: why for vm in vms if (why := pins.alone(vm) or pins.in_company(vm))}


class _Group(Struct):
    """The VMs of a placement group, and the labels of their hard rules (None: the node)."""

    vms: list[Vm] = []
    together: set[str | None] = set()
    apart: list[str | None] = []


class _Pins:
    def __init__(self, snapshot: Snapshot, records: Records, ruled: Ruled, local: bool) -> None:
        self._snapshot, self._records = snapshot, records
        self._ruled, self._options = ruled, RunOptions(stop_pinned=True, stop_local=local)
        nodes = records.nodes
        self._views = [v for v in snapshot.nodes.values() if v.id in nodes and not nodes[v.id].lost]
        # By a request's shape and a node's id. Nodes are examined only until one takes the VM.
        self._refusals: dict[bytes, dict[str, str]] = defaultdict(dict)

    def alone(self, vm: Vm) -> str:
        """Return why a VM cannot leave, apart from the VMs that must run with it."""
        refusal = self._refusal_for(vm)
        if next(self._takers(vm, refusal), None) is None:
            codes = {refusal(view) for view in self._views if view.id != vm.status.node}
            listed = ", ".join(sorted(codes))
            return f"no other node can run it ({listed})" if codes else "there is no other node"
        for name, group in self._groups_of(vm):
            if any(self._is_crowded(vm, group, label) for label in set(group.apart)):
                return f"the VMs of group {name} must run apart, and there are too few other nodes"
        return ""

    def in_company(self, vm: Vm) -> str:
        """Return why the VMs that must share a VM's node, or its domain, keep it there."""
        for label in {label for _, group in self._groups_of(vm) for label in group.together}:
            home = self._domain(vm.status.node, label)
            if label and any(self._domain(n, label) == home for n in self._takers(vm)):
                continue
            company = self._company(vm, label)
            if any(self._domain(other.status.node, label) != home for other in company):
                continue  # Some have moved, and the others follow.
            if stays := next(filter(self._stays, company[1:]), None):
                return f"it must run together with {stays.name}, which cannot leave"
            refusals = [self._refusal_for(other) for other in company]
            views = (view for view in self._views if view.id != home)
            if label is None and all(any(refuses(v) for refuses in refusals) for v in views):
                return "no other node can run all the VMs that must run together with it"
        return ""

    @cached_property
    def _groups(self) -> dict[tuple[str, str], _Group]:
        """Return the groups without the VMs that are about to end."""
        groups: dict[tuple[str, str], _Group] = defaultdict(_Group)
        for vm in self._records.vms:
            placement = vm.spec.placement
            if not (names := _group_names(vm)) or vm.status.node not in self._records.nodes:
                continue
            if vm.spec.power is Power.STOPPED or vm.deleting or is_job(vm):
                continue
            for name in names:
                groups[vm.tenant, name].vms.append(vm)
            for rule in (rule for rule in placement.affinity if rule.hard):
                groups[vm.tenant, rule.group].together.add(rule.label)
            for rule in (r for r in placement.anti_affinity if r.hard and r.max_skew is None):
                groups[vm.tenant, rule.group].apart.append(rule.label)
        return groups

    def _groups_of(self, vm: Vm) -> list[tuple[str, _Group]]:
        return [(name, self._groups[vm.tenant, name]) for name in sorted(_group_names(vm))]

    def _company(self, vm: Vm, label: str | None) -> list[Vm]:
        """Return a VM, and then all that must share its domain, also through others."""
        found, seen = [vm], {vm.id}
        for member in found:
            for _, group in self._groups_of(member):
                if group.together & {label, None}:
                    found += [other for other in group.vms if other.id not in seen]
                    seen |= {other.id for other in group.vms}
        return found

    def _stays(self, vm: Vm) -> bool:
        node = self._records.nodes[vm.status.node or ""]
        return fate_of(vm, node, self._options, self.alone(vm))[0] is Fate.STOP

    def _is_crowded(self, vm: Vm, group: _Group, label: str | None) -> bool:
        """Return whether a group needs more domains than it has without a VM's node."""
        # Members without the rule may share one.
        needed = min(group.apart.count(label) + 1, len(group.vms))
        homes = (member.status.node for member in group.vms)
        domains = set()
        for node_id in chain(homes, chain.from_iterable(map(self._takers, group.vms))):
            if node_id != vm.status.node:
                domains.add(self._domain(node_id, label))
            if len(domains) >= needed:
                return False
        return True

    def _domain(self, node_id: str | None, label: str | None) -> str | None:
        return node_id if label is None else self._records.nodes[node_id or ""].labels.get(label)

    def _takers(self, vm: Vm, refusal: Callable[[NodeView], str] | None = None) -> Iterator[str]:
        refusal = refusal or self._refusal_for(vm)
        return (v.id for v in self._views if v.id != vm.status.node and not refusal(v))

    def _refusal_for(self, vm: Vm) -> Callable[[NodeView], str]:
        """Return a function that gives a node's lasting reason against a VM; empty if none."""
        request = self._ruled(vm, move_request(vm, self._records.nodes[vm.status.node or ""]))
        assert request.move is not None, "it is the request of a migration"
        move = replace(request.move, source="")
        request = replace(request, move=move, source_pools=(), from_peer=False)
        known = self._refusals[lasting_shape(request)]

        def refusal(view: NodeView) -> str:
            if view.id not in known:
                known[view.id] = self._lasting_reason(request, view)
            is_sure = view.id not in self._records.impaired
            return known[view.id] or "too_small" * (is_sure and _is_too_small(view, request))

        return refusal

    def _lasting_reason(self, request: PlacementRequest, view: NodeView) -> str:
        node = self._records.nodes[view.id]
        inventory, lasting = node.inventory, _SET
        if inventory is not None and request.move and view.id not in self._records.impaired:
            # An agent that has just started names no pool that has not answered yet.
            meant = {pool.name for pool in self._records.pools if selects(pool, node)}
            silent = {*meant, *inventory.configured_pools} - view.pools.keys()
            faulty = {*inventory.pool_faults, *view.unavailable_pools, *silent}
            is_passing = faulty & {*request.disks_gib, *request.move.shared_gib}
            lasting = _SET | (_REPORTED - _OF_POOLS if is_passing else _REPORTED)
        if view.ovn is not None:
            view = replace(view, ovn=replace(view.ovn, fault=""), is_ovn_behind=False)
        context = context_of(self._snapshot, request)
        checks = (f.check for f in FILTERS if f.array_check is None and f.concerns(request))
        reasons = (check(request, view, context) for check in checks)
        return next((r.code.value for r in reasons if r and r.code in lasting), "")


def _is_too_small(view: NodeView, request: PlacementRequest) -> bool:
    pages = view.hugepages.get(request.hugepages_mib)
    if request.hugepages_mib and (pages is None or pages.capacity < request.memory_mib):
        return True
    is_narrow = min(view.cpus, view.vcpus_limit) < request.vcpus
    return is_narrow or view.memory_limit_mib < request.memory_needed_mib


def _group_names(vm: Vm) -> set[str]:
    return {rule.group for rule in vm.spec.placement.affinity + vm.spec.placement.anti_affinity}
