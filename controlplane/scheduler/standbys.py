"""Chooses the node for a VM's standby. Pure: no I/O, no clock, no logging."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.headroom import takers_if_empty
from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import PlacementRequest, request_of
from shared.model import Vm
from shared.text.names import Labels

RACK = "rack"


class StandbyPlace(Struct, frozen=True):
    """The node for the copies; None with the reason ``why`` if there is none.

    ``can_start``: the node could start the VM at this moment.
    """

    node: NodeView | None
    why: str = ""
    can_start: bool = False


class StandbyPreference(Struct, frozen=True, kw_only=True):
    """The ids of the preferred ``node`` and of an ``excluded`` one.

    ``restarts``: the VM is to start unasked, for which its hard affinity rules count.
    """

    node: str = ""
    excluded: str = ""
    restarts: bool = False


def copies_request(vm: Vm, disks_gib: dict[str, int]) -> PlacementRequest:
    """Return the request of a VM as if it were new, with its copies for its disks."""
    return replace(
        request_of(vm),
        bound_to=None,
        keeps_reservation=False,
        disks_in=(),
        left_behind=(),
        disks_gib=disks_gib,
    )


def share_rack(first: Labels, second: Labels) -> bool:
    return RACK in first and first[RACK] == second.get(RACK)


def place_standby(
    planner: Planner, request: PlacementRequest, own: str, preference: StandbyPreference
) -> StandbyPlace:
    """Return the best node other than ``own`` that can store the VM's copies and could run it.

    Nodes that could start the VM at this moment come first, but a copy on a full node is worth more
    than none. Then the preferred node comes first, then those without failing hardware, then those
    in other racks. Free space breaks ties.
    """
    snapshot, home = planner.snapshot, planner.snapshot.nodes.get(own)
    if home is None:
        return StandbyPlace(None, "the VM has no node")
    soft = tuple(replace(rule, hard=False) for rule in request.affinity)
    start = request if preference.restarts else replace(request, affinity=soft)
    masks = zip(
        planner.views, takers_if_empty(planner, request), planner.fitting(start), strict=True
    )
    barred = (own, preference.excluded)
    able = [(view, bool(fits)) for view, can, fits in masks if can and view.id not in barred]

    def left_gib(view: NodeView) -> float:
        return min(snapshot.free_gib(view, pool) - gib for pool, gib in request.disks_gib.items())

    def rank(found: tuple[NodeView, bool]) -> tuple[bool, bool, bool, bool, float]:
        view, fits = found
        return (
            fits,
            view.id == preference.node,
            not view.is_failing,
            not share_rack(home.labels, view.labels),
            min(left_gib(view), *(view.pools[p].reported_free_gib for p in request.disks_gib)),
        )

    best = max((each for each in able if left_gib(each[0]) >= 0), key=rank, default=None)
    if best is not None:
        return StandbyPlace(best[0], can_start=best[1])
    space = ", ".join(
        f"{gib} GiB in pool {pool}" for pool, gib in sorted(request.disks_gib.items())
    )
    if able:
        return StandbyPlace(None, f"no other node has space for its copies ({space})")
    read = "".join(f", read Ceph pool {pool}" for pool in request.source_pools)
    return StandbyPlace(
        None, f"no other node could run the VM{read} and store its copies ({space})"
    )
