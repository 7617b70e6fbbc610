"""Makes the routes of the resource kinds, such as networks and flavors, from their declarations."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from controlplane.api.route import BASE, Route, patch, post, with_dry_run
from controlplane.services.pools.changes import POOLS
from controlplane.services.resource_kinds import CORE_KINDS
from controlplane.services.resources.images import IMAGES
from controlplane.services.resources.named_resources import (
    ResourceKind,
    delete_item,
    get_item,
    list_items,
)
from controlplane.services.resources.networks import NETWORKS, change_network
from controlplane.services.resources.placement_rules import check_expression
from controlplane.services.schemas.requests import PageQuery
from controlplane.services.vm.volumes import VOLUMES


def resource_routes(kind: ResourceKind[Any, Any, Any]) -> Iterator[Route]:
    """Yield the routes of a kind: list, get, delete, and create if that needs no operation."""
    name = kind.name.replace("-", "_")
    yield Route(
        method="GET",
        path=f"{BASE}/{kind.name}s",
        handler=lambda c: list_items(c.context, c.principal, kind, c.query),
        permission=kind.reads,
        summary=f"List {kind.word}s, oldest first",
        view=kind.listing,
        query=PageQuery,
    )
    yield Route(
        method="GET",
        path=f"{BASE}/{kind.name}s/{{{name}}}",
        handler=lambda c: get_item(c.context, c.principal, kind, c.path[name]),
        permission=kind.reads,
        summary=f"Get one {kind.word} by id or name",
        view=kind.item,
    )
    deletion = Route(
        method="DELETE",
        path=f"{BASE}/{kind.name}s/{{{name}}}",
        handler=lambda c: delete_item(c.context, c.principal, kind, c.path[name]),
        permission=kind.writes,
        or_permission=kind.writes_own,
        summary=kind.deletes,
        view=kind.item,
    )
    yield with_dry_run(deletion)
    if kind.create is not None:
        yield post(
            f"/{kind.name}s",
            kind.create,
            kind.creates,
            status=201,
            secrets=kind.secrets,
            or_permission=kind.writes_own,
        )


# Images, volumes and pools are in ``image.py``, ``disk.py`` and ``pool.py``.
ROUTES: tuple[Route, ...] = (
    *(
        route
        for kind in CORE_KINDS
        if kind not in (IMAGES, VOLUMES, POOLS)
        for route in resource_routes(kind)
    ),
    patch(
        "/networks/{network}",
        change_network,
        "Change a network's DNS servers, router, closed subnets or VLAN tags",
        or_permission=NETWORKS.writes_own,
    ),
    post(
        "/placement-rules/actions/check",
        check_expression,
        "Test an expression against a VM and all nodes, without adding a rule",
    ),
)
