"""Places a VM the slow way: node by node, with plain numbers, for comparison with the planner."""

from __future__ import annotations

from collections import Counter

from controlplane.scheduler.filters import filters_for
from controlplane.scheduler.node_view import DeviceView, NodeView
from controlplane.scheduler.planner import Placement, ordered
from controlplane.scheduler.policies import policy_of
from controlplane.scheduler.reasons import PlacementContext, ReasonCode, context_of
from controlplane.scheduler.request import PlacementRequest, memory_needed_mib
from controlplane.scheduler.snapshot import Snapshot
from shared.parts.placement_policies import PlacementPolicy
from shared.parts.spec_parts import GroupRule
from shared.parts.taints import TaintEffect


def place(snapshot: Snapshot, request: PlacementRequest) -> Placement:
    context = context_of(snapshot, request)
    checks = [entry.check for entry in filters_for(request) if entry.concerns(request)]
    refusals: Counter[ReasonCode] = Counter()
    best: tuple[float, str] | None = None
    chosen: str | None = None
    has_taints = any(_avoided(request, each, every=True) for each in snapshot.nodes.values())
    for node in snapshot.nodes.values():
        for check in checks:
            reason = check(request, node, context)
            if reason is not None:
                refusals[reason.code] += 1
                break
        else:
            rank = (-_score(request, node, context, has_taints=has_taints), node.name)
            if best is None or rank < best:
                best, chosen = rank, node.id
    return Placement(chosen, ordered(refusals))


def _score(
    request: PlacementRequest, node: NodeView, context: PlacementContext, *, has_taints: bool
) -> float:
    terms = _policy_terms(request, node, context)
    if any(not rule.hard for rule in (*request.affinity, *request.anti_affinity)):
        terms.append((3.0, _groups(request, node, context)))
    if request.disks_gib:
        policy = policy_of(context.snapshot, request)
        weight = 1e-4 if policy in (PlacementPolicy.PACK, PlacementPolicy.FIT) else 0.1
        terms.append((weight, _pool_room(request, node, context)))
    if has_taints:
        terms.append((4.0, 1 / (1 + _avoided(request, node))))
    total = sum(weight * value for weight, value in terms)
    return round(total * (10**9 / sum(weight for weight, _ in terms)))


def _policy_terms(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> list[tuple[float, float]]:
    cpu, memory = _used_after(request, node, context)
    free, even = 1.0 - max(cpu, memory), 1.0 - abs(cpu - memory)
    in_use = float(node.allocated_vcpus > 0)
    match policy_of(context.snapshot, request):
        case PlacementPolicy.SPREAD:
            return [(1.0, free), (0.5, even)]
        case PlacementPolicy.PACK:
            room = _useless_part(request, node, context)
            return [(1.0, in_use), (0.4, (1 - room) / 2), (0.002, (cpu + memory) / 2)]
        case PlacementPolicy.FIT:
            room = _useless_part(request, node, context)
            mix = context.snapshot.mix
            names = () if mix is None else set(mix.devices) - request.devices.keys()
            spare = any(node.devices[name].capacity for name in names if name in node.devices)
            tight = [(0.3, in_use), (0.6, (1 - room) / 2), (0.003, (cpu + memory) / 2)]
            return [(0.5, float(not spare)), *tight]
        case PlacementPolicy.KEEP_EMPTY:
            return [(1.0, in_use), (0.3, free), (0.1, even)]
        case PlacementPolicy.LOAD:
            busy = context.snapshot.busy
            part = 0.0 if busy is None else busy.parts.get(node.id, busy.mean)
            return [(1.0, 1 - part), (0.4, free), (0.1, even)]
        case policy:
            raise AssertionError(f"{policy} is never the one that counts")


def _useless_part(request: PlacementRequest, node: NodeView, context: PlacementContext) -> float:
    """Return how much more of the node is free and too little for usual VMs with the VM there."""
    mix = context.snapshot.mix
    if mix is None:
        return 0.0
    gpus = {name: node.devices.get(name, DeviceView(0)) for name in mix.devices}
    whole = [node.vcpus_limit, node.memory_limit_mib, *(max(1, d.capacity) for d in gpus.values())]
    free = [node.free_vcpus, node.free_memory_mib, *(d.free for d in gpus.values())]
    taken = [request.vcpus, context.memory_needed_mib, *(request.devices.get(n, 0) for n in gpus)]
    found = []
    for left in ([f - t for f, t in zip(free, taken, strict=True)], free):
        lacking = 0
        for size, count in mix.sizes:
            needed_mib = memory_needed_mib(size.memory_mib, size.vcpus)
            needs = [size.vcpus, needed_mib, *(dict(size.devices).get(name, 0) for name in gpus)]
            lacking += count * any(n > there for n, there in zip(needs, left, strict=True))
        part = sum(each / all_of / len(free) for each, all_of in zip(left, whole, strict=True))
        found.append(lacking / sum(count for _, count in mix.sizes) * part)
    return found[0] - found[1]


def _groups(request: PlacementRequest, node: NodeView, context: PlacementContext) -> float:
    terms = [
        float(_members(request, rule, node, context) > 0)
        for rule in request.affinity
        if not rule.hard
    ]
    for rule in request.anti_affinity:
        if rule.hard:
            continue
        too_many = _members(request, rule, node, context)
        if rule.max_skew is not None:
            nodes = [
                each
                for each in context.snapshot.nodes.values()
                if rule.label is None or rule.label in each.labels
            ]
            least = min((_members(request, rule, each, context) for each in nodes), default=0)
            too_many = max(0, too_many + 1 - least - rule.max_skew)
        is_known = rule.label is None or rule.label in node.labels
        terms.append(is_known / (1 + too_many))
    return sum(terms) / len(terms)


def _members(
    request: PlacementRequest, rule: GroupRule, node: NodeView, context: PlacementContext
) -> int:
    """Count a group's VMs on a node, or on all nodes with its value of the rule's label."""
    group = (request.tenant, rule.group)
    if rule.label is None:
        return node.members(group)
    return sum(
        each.members(group)
        for each in context.snapshot.nodes.values()
        if rule.label in node.labels and each.labels.get(rule.label) == node.labels[rule.label]
    )


def _avoided(request: PlacementRequest, node: NodeView, *, every: bool = False) -> int:
    tolerated = () if every else {(each.key, each.value) for each in request.tolerations}
    return sum(
        taint.effect is TaintEffect.AVOID
        and (taint.key, None) not in tolerated
        and (taint.key, taint.value) not in tolerated
        for taint in node.taints
    )


def _pool_room(request: PlacementRequest, node: NodeView, context: PlacementContext) -> float:
    shares = []
    for name, size_gib in request.disks_gib.items():
        capacity_gib = node.pools[name].capacity_gib
        left_gib = context.snapshot.free_gib(node, name) - size_gib
        shares.append(left_gib / capacity_gib if capacity_gib else 0.0)
    return _clamped(min(shares))


def _used_after(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> tuple[float, float]:
    cpu = (node.allocated_vcpus + request.vcpus) / (node.vcpus_limit or 1)
    memory_mib = node.allocated_memory_mib + context.memory_needed_mib
    return _clamped(cpu), _clamped(memory_mib / (node.memory_limit_mib or 1))


def _clamped(share: float) -> float:
    return min(1.0, max(0.0, share))
