"""Finds where a role is to be granted or revoked, and checks that the caller may do that."""

from __future__ import annotations

from controlplane.commands.identity.held_roles import is_cell_place
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.identity.tenants import TENANTS
from controlplane.services.resources.named_resources import find_seen
from controlplane.services.roles import IN_CLUSTER, IN_TENANT, check_not_above
from controlplane.services.scope import authorize, find_named
from shared.errors import FieldError, Forbidden, StateConflict, ValidationFailed
from shared.model import DEFAULT_TENANT
from shared.records.federation import Cell
from shared.records.identity import ALL_CELLS, WHOLE_CLUSTER, Role


def place_to_change(
    context: Context, principal: Principal, tenant: str | None, cell: str | None
) -> str:
    """Return the key of a role. Raises Forbidden, NotFound, ValidationFailed, StateConflict."""
    if cell is None:
        return _tenant_to_change(context, principal, tenant)
    authorize(principal, Permission.CLUSTER_WRITE)
    if tenant is not None:
        message = "must be omitted: a role in a tenant counts in all cells of that tenant"
        raise ValidationFailed((FieldError("/cell", "not_allowed", message),))
    if not context.state.count(Cell):
        raise StateConflict("this cluster is not a hub: join a cell first (novacron cell join)")
    if cell == ALL_CELLS:
        return ALL_CELLS
    found = find_named(context, Cell, "cell", cell).record
    return WHOLE_CLUSTER if found.is_hub else found.id


def check_role(principal: Principal, tenant: str, role: Role) -> None:
    """Raise ValidationFailed, Forbidden unless the caller may give a role there."""
    is_whole = tenant == WHOLE_CLUSTER or is_cell_place(tenant)
    known = IN_CLUSTER if is_whole else IN_TENANT
    if role not in known:
        names = ", ".join(known_role.value for known_role in known)
        where = "the whole cluster" if is_whole else "a tenant"
        fault = FieldError("/role", "not_allowed", f"must be one of these for {where}: {names}")
        raise ValidationFailed((fault,))
    check_not_above(principal, {tenant: role})


def _tenant_to_change(context: Context, principal: Principal, reference: str | None) -> str:
    """Return the tenant whose roles the caller may change. Raises Forbidden, NotFound.

    Roles in the whole cluster are for who administers it; those in a tenant also for its own
    administrators.
    """
    if reference is None:
        authorize(principal, Permission.CLUSTER_WRITE)
        return WHOLE_CLUSTER
    if reference == DEFAULT_TENANT:
        tenant = DEFAULT_TENANT
    else:
        tenant = find_seen(context, principal, TENANTS, reference).record.id
    if Permission.CLUSTER_WRITE in principal.permissions:
        return tenant
    if principal.scope.tenant != tenant:
        raise Forbidden(f"{principal.name} administers another tenant: specify it with --tenant")
    return tenant
