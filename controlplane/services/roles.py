"""Defines what each role may do, in a tenant and in the whole cluster."""

from __future__ import annotations

from controlplane.commands.identity.held_roles import is_cell_place
from controlplane.services.context import Permission, Principal
from shared.catalog.index import CATALOG
from shared.errors import Forbidden
from shared.records.identity import RANKS, WHOLE_CLUSTER, Role


def _can(access: str, *objects: str) -> frozenset[Permission]:
    return frozenset(Permission(f"{each}:{access}") for each in objects)


def _resources(role: Role, where: str) -> frozenset[Permission]:
    """Return what a role may do with resources, as each kind declares it; ``where`` it is held."""
    held = RANKS[: RANKS.index(role) + 1]
    return frozenset(
        Permission(f"{kind.word}s:{name}")
        for kind in CATALOG.resources
        for name, access in (("read", kind.read), ("write", kind.write))
        if getattr(access, where) in held
    )


# An account without a role sees only itself.
WITHOUT_ROLE = frozenset({Permission.ME_READ, Permission.ME_WRITE})
_VIEWS = WITHOUT_ROLE | _can("read", "vms", "operations", "events", "metrics", "costs")
_OPERATES = (
    _VIEWS
    | _can("write", "vms", "operations", "tenant-networks")
    | {Permission.VMS_CONSOLE, Permission.VMS_EXPORT}
)
# A cluster-wide role applies in every tenant, and grants read access to cluster-scoped objects.
_VIEWS_CELL = _can("read", "nodes", "cluster", "audit")

IN_TENANT: dict[Role, frozenset[Permission]] = {
    Role.VIEWER: _VIEWS | _resources(Role.VIEWER, "in_tenant"),
    Role.OPERATOR: _OPERATES | _resources(Role.OPERATOR, "in_tenant"),
    Role.TENANT_ADMIN: _OPERATES
    | _resources(Role.TENANT_ADMIN, "in_tenant")
    | _can("read", "audit")
    | {Permission.DISK_KEYS_WRITE, Permission.VMS_PURGE},
}
IN_CLUSTER: dict[Role, frozenset[Permission]] = {
    Role.VIEWER: _VIEWS | _VIEWS_CELL | _resources(Role.VIEWER, "in_cluster"),
    Role.OPERATOR: _OPERATES
    | _VIEWS_CELL
    | _can("write", "nodes")
    | _resources(Role.OPERATOR, "in_cluster"),
    Role.CLUSTER_ADMIN: frozenset(Permission),
}
# What a hub may do in its own name in a member: list and follow, and ask where a VM would fit.
OF_HUB = _can("read", "vms", "nodes", "operations", "events", "metrics", "cluster") | _can(
    "read", "cells", "tenants", "networks", "images", "flavors", "pools", "price-lists"
)


def permissions_at(place: str, role: Role) -> frozenset[Permission]:
    """Return what a role allows in a tenant, in the whole cluster or in the whole of a cell."""
    is_whole = place == WHOLE_CLUSTER or is_cell_place(place)
    return (IN_CLUSTER if is_whole else IN_TENANT).get(role, frozenset())


def role_within(roles: dict[str, Role], tenant: str) -> Role | None:
    """Return the role of a key or trust that is limited to a tenant, given its account's roles.

    A role in the whole cluster counts as the matching role in that tenant.
    """
    in_cluster = roles.get(WHOLE_CLUSTER)
    matching = Role.TENANT_ADMIN if in_cluster is Role.CLUSTER_ADMIN else in_cluster
    held = (role for role in (matching, roles.get(tenant)) if role is not None)
    return max((role for role in held if role in IN_TENANT), key=RANKS.index, default=None)


def check_not_above(principal: Principal, roles: dict[str, Role]) -> None:
    """Raise Forbidden if roles, by tenant, allow more than the caller's token does.

    A token may be limited to managing accounts; it must not make itself a stronger one.
    """
    given: set[Permission] = set()
    for where, role in roles.items():
        given |= permissions_at(where, role)
        if is_cell_place(where):
            # Only the hub's administrators give roles in other cells.
            given.add(Permission.CLUSTER_WRITE)
    excess = given - principal.permissions - WITHOUT_ROLE
    if excess:
        raise Forbidden(
            f"the account has more permissions than this token of {principal.name}, such as "
            f"{min(excess)}"
        )
