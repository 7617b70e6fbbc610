"""Defines the routes of storage pools, which also serve pools that have no record."""

from __future__ import annotations

from controlplane.api.route import Route, delete, get, patch, post
from controlplane.services.pools import changes, contents, views

_SECRETS = frozenset({"key"})

ROUTES: tuple[Route, ...] = (
    get("/pools", views.list_pools, "List storage pools, by name"),
    post(
        "/pools",
        changes.create_pool,
        "Create a storage pool in a directory or in Ceph",
        plan=changes.plan_pool,
        status=201,
        secrets=_SECRETS,
    ),
    get("/pools/{pool}", views.get_pool, "Get one storage pool by id or name"),
    patch(
        "/pools/{pool}",
        changes.change_pool,
        "Change a storage pool's limits, nodes or Ceph credentials",
        plan=changes.plan_pool_change,
        immutable=frozenset({"/name", "/directory", "/ceph/pool"}),
        secrets=_SECRETS,
    ),
    delete("/pools/{pool}", changes.delete_pool, changes.POOLS.deletes),
    get(
        "/pools/{pool}/contents",
        contents.get_contents,
        "List a storage pool's largest consumers and its orphaned files",
    ),
)
