"""Places new VMs so that the cluster can still lose any one node.

The rule is enforced in the leader's single placement pass. There, concurrent creations cannot
allocate the same capacity twice, as they could if each request were checked separately. A pass is
checked as a whole, and bisected only if that fails.

The rule delays only new VMs. Only lack of capacity counts: VMs that no other node could take if it
were empty, or whose disks are on their node alone, would gain nothing.

Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.evacuation import restarting
from controlplane.scheduler.headroom import Loss, Losses
from controlplane.scheduler.planner import Placement, Planner, shape_of
from controlplane.scheduler.request import PlacementRequest, Ruled, request_of
from shared.derived.vm_properties import PLACED, may_have_disks
from shared.model import Condition, Node, Vm

# Each takes 0.01 s for 200 nodes, or 0.7 s where they are so full that all VMs are placed again.
CHECKS_MAX = 50
RULE = "new VMs must leave failover capacity for any one node (scheduler.spare_nodes)"

_Asked = tuple[Vm, PlacementRequest]
_OnNodes = Mapping[str, Sequence[Vm]]


class _Batch(Struct, frozen=True):
    """The places of some VMs, and the VMs of all nodes with them."""

    placements: list[Placement]
    here: _OnNodes
    has_new: bool


class SpareCapacity:
    """Remembers from pass to pass what helps to decide quickly."""

    def __init__(self) -> None:
        self._losses = Losses()
        # The node whose loss could not be absorbed the last time: mostly it still cannot.
        self._first = ""

    def place(
        self,
        planner: Planner,
        vms: Sequence[Vm],
        nodes: Sequence[Node],
        others: Iterable[Vm],
        ruled: Ruled,
    ) -> list[Placement]:
        """Place VMs in order, each beside those before it; ``others`` are all VMs with a node.

        After many checks the last VMs are left for the next pass, and have no placement.
        """
        here: _OnNodes = restarting(others)
        found: list[Placement] = []
        refused: dict[bytes, Placement] = {}
        batches = [[(vm, ruled(vm, request_of(vm))) for vm in vms]]
        for _ in range(CHECKS_MAX):
            if not batches:
                break
            asked = batches.pop()
            before = planner.snapshot.copy()
            batch = _place(planner, asked, here, refused)
            loss = self._unabsorbed(planner, nodes, batch.here, ruled) if batch.has_new else None
            if loss is None:
                found += batch.placements
                here = batch.here
                continue
            planner.undo(before)
            if len(asked) > 1:
                half = len(asked) // 2
                batches += [asked[half:], asked[:half]]
            else:
                placement = Placement(None, {}, _why(loss))
                refused[shape_of(asked[0][1])] = placement
                found.append(placement)
        return found

    def _unabsorbed(
        self, planner: Planner, nodes: Sequence[Node], here: _OnNodes, ruled: Ruled
    ) -> Loss | None:
        """Return a node whose VMs would lack capacity elsewhere, if there is one.

        A new VM with a reservation counts as placed: it needs spare capacity too.
        """
        held = planner.snapshot.held
        if held is not None and held.vm.status.node is None:
            planner, loads = planner.copy(), planner.snapshot.held_loads()
            planner.hold(None)
            planner.put_back(loads)
            placed = restarting([_as_bound(held.vm, held.node)]).get(held.node, ())
            here = {**here, held.node: [*here.get(held.node, ()), *placed]}
        for loss in self._losses.of_each(planner, nodes, here, ruled, self._first):
            if any(each.lacks_room for each in loss.stranded):
                self._first = loss.node.id
                return loss
        return None


def _place(
    planner: Planner, asked: Sequence[_Asked], here: _OnNodes, refused: Mapping[bytes, Placement]
) -> _Batch:
    """Place VMs in order; one like a refused one is refused as well, since nodes are no emptier."""
    placements, bound, has_new = [], [], False
    for vm, request in asked:
        is_new = not may_have_disks(vm)
        is_like_others = is_new and planner.snapshot.held_for(vm.id) is None
        placement = refused.get(shape_of(request)) if is_like_others else None
        placement = placement or planner.assign(request)
        placements.append(placement)
        if placement.node is not None:
            bound.append(_as_bound(vm, placement.node))
            has_new = has_new or is_new
    after = {node: [*here.get(node, ()), *vms] for node, vms in restarting(bound).items()}
    return _Batch(placements, {**here, **after}, has_new)


def _as_bound(vm: Vm, node_id: str) -> Vm:
    """Return a VM as it will be once it runs on a node."""
    placed = Condition(type=PLACED, status=True, since=vm.created_at)
    status = replace(vm.status, node=node_id, has_run=True, conditions=(placed,))
    return replace(vm, status=status)


def _why(loss: Loss) -> str:
    lacking = [each.vm.spec for each in loss.stranded if each.lacks_room]
    vms = "a VM" if len(lacking) == 1 else f"{len(lacking)} VMs"
    vcpus, memory_mib = sum(s.vcpus for s in lacking), sum(s.memory_mib for s in lacking)
    size = f"{vcpus} vCPU{'' if vcpus == 1 else 's'}, {memory_mib} MiB"
    return f"{RULE}: with this one, {vms} of a failed node ({size}) could not restart"
