"""Asks a member what one of the hub's tenants is called there, and what it has."""

from __future__ import annotations

from urllib.parse import quote

from msgspec import Struct

from controlplane.features.federation.assertions import assertion_for
from controlplane.features.federation.member_calls import API, ask
from controlplane.features.federation.port import CellCalls, address_of
from controlplane.features.federation.services.cells import CELLS
from controlplane.features.federation.wire import TenantMap
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.identity.tenants import TENANTS
from controlplane.services.resources.named_resources import find_seen
from controlplane.services.scope import needs
from shared.derived.quotas import MEASURES
from shared.errors import CellRefused
from shared.records.federation import CellState


class CellTenantView(Struct, frozen=True, kw_only=True):
    """A tenant of the hub in one cell. ``name`` is null while the cell does not share it."""

    name: str | None
    vms: int = 0


class _Usage(Struct):
    usage: dict[str, int]


@needs(Permission.CLUSTER_READ)
async def get_cell_tenant(
    context: Context, principal: Principal, cell_reference: str, tenant_reference: str
) -> CellTenantView:
    """Return what a cell says of a tenant now.

    Raises Forbidden, NotFound, CellRefused, CellUnreachable, NotMember, StateConflict.
    """
    cell = find_seen(context, principal, CELLS, cell_reference).record
    tenant = find_seen(context, principal, TENANTS, tenant_reference).record
    if cell.is_hub:
        usage = dict(zip(MEASURES, context.state.usage(tenant.id), strict=True))
        return CellTenantView(name=tenant.name, vms=usage["vms"])
    if cell.state is not CellState.JOINED:
        raise CellRefused(f"cell {cell.name} takes no requests, because it is {cell.state.value}")
    calls, address = context.ports[CellCalls], address_of(cell)
    token = assertion_for(context, cell, None)
    known = await ask(calls, address, "/tenants", TenantMap, assertion=token)
    local = next((key for key, hub_id in known.tenants.items() if hub_id == tenant.id), None)
    if local is None:
        return CellTenantView(name=None)
    path = f"/tenants/{quote(local, safe='')}"
    found = await ask(calls, address, path, _Usage, assertion=token, base=API)
    return CellTenantView(name=known.names.get(local, local), vms=found.usage.get("vms", 0))
