"""Finds new places for VMs that must run together, so that they can leave a node.

Each VM alone would be rejected everywhere, since the others are still on its node. Their groups are
therefore ignored during the search for a common destination. The VMs move one after the other, and
are apart only during the moves. Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.moves import move_request
from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import Load, PlacementRequest, Ruled, load_of_request, unruled
from controlplane.scheduler.snapshot import Snapshot
from controlplane.scheduler.vm_loads import loads_of
from shared.model import Node, Vm
from shared.parts.spec_parts import GroupRule

# Nodes that are tried for the first VM, which takes a tenth of a second. If none of these can fit
# all the VMs, trying more rarely helps.
TRIES_MAX = 100

# The labels by which two VMs have to be on the same nodes; None stands for the node itself.
Links = frozenset[str | None]


def companions(vms: Iterable[Vm]) -> dict[str, tuple[Vm, ...]]:
    """Return for each VM all that must run together with it, also through others; itself included.

    VMs that belong to no group at present, since they are stopped, have none.
    """
    counted = [vm for vm in vms if _has_rules(vm) and any(x.groups for x in loads_of(vm).values())]
    members: dict[tuple[str, str], list[Vm]] = defaultdict(list)
    needed: dict[tuple[str, str], None] = {}
    for vm in counted:
        for rule in (*vm.spec.placement.affinity, *vm.spec.placement.anti_affinity):
            members[vm.tenant, rule.group].append(vm)
        needed |= {
            (vm.tenant, each.group): None for each in vm.spec.placement.affinity if each.hard
        }
    found = {vm.id: {vm.id: vm} for vm in counted}
    for group in needed:
        joined: dict[str, Vm] = {}
        for vm in members[group]:
            joined |= found[vm.id]
        found |= dict.fromkeys(joined, joined)
    return {vm_id: tuple(sorted(each.values(), key=_by_id)) for vm_id, each in found.items()}


def place_companions(
    planner: Planner,
    vm: Vm,
    company: Sequence[Vm],
    nodes: Mapping[str, Node],
    leaving: Collection[str],
    fixed: Collection[str] = (),
    ruled: Ruled = unruled,
    wanted: str | None = None,
) -> dict[str, str]:
    """Return new nodes for a VM and as few others of its ``company`` as have to move with it.

    They are by the VMs' ids, and empty if there are none. Those on nodes in ``leaving`` move first,
    those in ``fixed`` never. The VM itself goes to the node ``wanted``, if any.
    """
    for movers in _who_moves(vm, company, leaving, fixed):
        ids = {mover.id for mover in movers}
        staying = [each for each in company if each.id not in ids]
        requests = [
            (mover, ruled(mover, move_request(mover, nodes[mover.status.node or ""])))
            for mover in movers
        ]
        if places := place_together(planner, requests, wanted, staying):
            return places
    return {}


def place_together(
    planner: Planner,
    requests: Sequence[tuple[Vm, PlacementRequest]],
    wanted: str | None = None,
    staying: Sequence[Vm] = (),
) -> dict[str, str]:
    """Return a node for each of some VMs by which their rules hold; empty if there is none.

    So do the rules of those that are ``staying``. The planner is afterwards as before.
    """
    ordered = list(_in_link_order(requests))
    loads = [planner.remove(vm) for vm, _ in ordered]
    # Until they have moved, they take what they do where they are.
    ungrouped = [without_groups(each) for each in loads]
    for each in ungrouped:
        planner.put_back(each)
    try:
        lonely = _left_alone(planner, staying)
        return _try_nodes(planner, ordered, wanted, lonely)
    finally:
        for each, before in zip(ungrouped, loads, strict=True):
            planner.take_away(each)
            planner.put_back(before)


def find_places(
    planner: Planner, requests: Sequence[tuple[Vm, PlacementRequest]]
) -> dict[str, str]:
    """Return a node for each of some VMs that count nowhere; empty if there is none."""
    return _try_nodes(planner, list(_in_link_order(requests)), None, ())


def without_groups(loads: Mapping[str, Load], but: str | None = None) -> dict[str, Load]:
    """Return loads that belong to no group, except on the node ``but``."""
    return {
        node_id: load if node_id == but else replace(load, groups={})
        for node_id, load in loads.items()
    }


def without_followers(snapshot: Snapshot, vm: Vm, followers: Iterable[Vm]) -> Snapshot:
    """Return the cluster without a VM that moves, and with those that follow it in no group where
    they still are.
    """
    changed = snapshot.without(vm)
    for follower in followers:
        claim = follower.status.migration
        loads = changed.remove(follower)
        changed.add(without_groups(loads, but=None if claim is None else claim.destination))
    return changed


def _who_moves(
    vm: Vm, company: Sequence[Vm], leaving: Collection[str], fixed: Collection[str]
) -> Iterator[list[Vm]]:
    """Yield the VMs that could move with one, which is the first: the fewest before the others."""
    others = [each for each in company if each.id != vm.id and each.id not in fixed]
    yield [vm]
    yield [vm, *(each for each in others if each.status.node in leaving)]
    hosts = Counter(each.status.node for each in others if each.status.node not in leaving)
    for host, _ in hosts.most_common() if len(hosts) > 1 else ():
        yield [vm, *(each for each in others if each.status.node != host)]
    if hosts:
        yield [vm, *others]


class _Lonely(Struct, frozen=True):
    """A VM that stays, and whose rule needs one of a group beside it."""

    tenant: str
    rule: GroupRule
    node: NodeView


def _left_alone(planner: Planner, staying: Iterable[Vm]) -> list[_Lonely]:
    """Return the rules of staying VMs that hold only if a VM that moves comes to them."""
    found = []
    for vm in staying:
        node = planner.snapshot.nodes.get(vm.status.node or "")
        for rule in vm.spec.placement.affinity if node is not None else ():
            assert node is not None, "it was looked for"
            key = (vm.tenant, rule.group)
            near = [
                view for view in planner.views if _is_near(view, [(frozenset({rule.label}), node)])
            ]
            # It is a member itself.
            if rule.hard and sum(each.members(key) for each in near) < 2:
                found.append(_Lonely(vm.tenant, rule, node))
    return found


def _try_nodes(
    planner: Planner,
    requests: Sequence[tuple[Vm, PlacementRequest]],
    wanted: str | None,
    lonely: Sequence[_Lonely],
) -> dict[str, str]:
    tried: tuple[str, ...] = ()
    for _ in range(TRIES_MAX if wanted is None else 1):
        places = _place_sequentially(planner, requests, tried, wanted, lonely)
        if len(places) in (0, len(requests)):
            return places
        tried = (*tried, next(iter(places.values())))
    return {}


def _place_sequentially(
    planner: Planner,
    requests: Sequence[tuple[Vm, PlacementRequest]],
    tried: tuple[str, ...],
    wanted: str | None,
    lonely: Sequence[_Lonely],
) -> dict[str, str]:
    """Place one VM after the other, until one fits nowhere; the first one on no node in ``tried``.

    Returns the places so far.
    """
    placed: list[tuple[Vm, PlacementRequest, str]] = []
    for vm, request in requests:
        near = [(links(vm, other), planner.snapshot.nodes[node]) for other, _, node in placed]
        near += [
            (frozenset({each.rule.label}), each.node)
            for each in lonely
            if each.tenant == vm.tenant and each.rule.group in _groups(vm)
        ]
        if not placed:
            request = replace(request, left_behind=(*request.left_behind, *tried))
        node_id = _choose(planner, request, near, None if placed else wanted)
        if node_id is None:
            break
        planner.add(request, node_id)
        placed.append((vm, request, node_id))
    for _, request, node_id in placed:
        planner.take_away({node_id: load_of_request(request)})
    return {vm.id: node_id for vm, _, node_id in placed}


def _choose(
    planner: Planner,
    request: PlacementRequest,
    near: Sequence[tuple[Links, NodeView]],
    wanted: str | None,
) -> str | None:
    """Return the best node for a VM that is near enough to those placed before it."""
    best = planner.place(request).node
    if best is None:
        return None
    if wanted in (None, best) and _is_near(planner.snapshot.nodes[best], near):
        return best
    for view, fits in zip(planner.views, planner.fitting(request), strict=True):
        if fits and wanted in (None, view.id) and _is_near(view, near):
            return view.id
    return None


def _is_near(node: NodeView, near: Sequence[tuple[Links, NodeView]]) -> bool:
    return all(
        node.id == other.id if label is None else node.labels.get(label) == other.labels.get(label)
        for labels, other in near
        for label in labels
    )


def links(one: Vm, other: Vm) -> Links:
    """Return by which labels two VMs must be together; empty if neither has a rule for it."""
    if one.tenant != other.tenant:
        return frozenset()
    found = (
        rule.label
        for vm, beside in ((one, other), (other, one))
        for rule in vm.spec.placement.affinity
        if rule.hard and rule.group in _groups(beside)
    )
    return frozenset(found)


def _in_link_order(
    requests: Sequence[tuple[Vm, PlacementRequest]],
) -> Iterator[tuple[Vm, PlacementRequest]]:
    """Yield the first VM, then again and again one that is linked to those before it."""
    left, done = list(requests), list[Vm]()
    while left:
        following = next(
            (i for i, (vm, _) in enumerate(left) if any(links(vm, each) for each in done)), 0
        )
        vm, request = left.pop(following)
        done.append(vm)
        yield vm, request


def _groups(vm: Vm) -> set[str]:
    return {rule.group for rule in (*vm.spec.placement.affinity, *vm.spec.placement.anti_affinity)}


def _has_rules(vm: Vm) -> bool:
    return bool(vm.spec.placement.affinity or vm.spec.placement.anti_affinity)


def _by_id(vm: Vm) -> str:
    return vm.id
