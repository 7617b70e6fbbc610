"""Serves tenants, with what they use of their quotas."""

from __future__ import annotations

from datetime import datetime
from fractions import Fraction
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import asdict

from controlplane.commands.identity.held_roles import roles_of
from controlplane.commands.identity.tenants import (
    ChangeTenant,
    CreateTenant,
    DeleteTenant,
    check_budget_level,
    check_quota_level,
    check_sharing_level,
)
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from controlplane.services.authentication import account_of
from controlplane.services.context import Context, Permission, Principal, write_permission
from controlplane.services.pricing import Pricing
from controlplane.services.resources.deleted_dependents import has_key
from controlplane.services.resources.named_resources import (
    ResourceKind,
    find_item,
    item_after,
)
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import authorize, needs
from controlplane.services.spec.validation import check_name
from controlplane.state.cluster_state import Versioned
from shared.derived.quotas import MEASURES
from shared.errors import FieldError, ValidationFailed
from shared.parts.placement_policies import PlacementPolicy
from shared.parts.quota_limits import Quota
from shared.records.federation import Cell
from shared.records.identity import Tenant
from shared.records.price_lists import Money, ambiguity
from shared.text.names import Name, OneLine, Reference

# More than a federation is made for.
CELLS_MAX = 1000


class NewTenant(Struct, frozen=True, kw_only=True):
    """A tenant to create; without a ``quota`` it has no limits.

    ``placement_policy`` applies to its VMs without one of their own, instead of the cluster's.
    """

    name: Name
    description: OneLine = ""
    quota: Quota = Quota()
    placement_policy: PlacementPolicy | None = None


class TenantPatch(Struct, frozen=True, kw_only=True):
    """``quota`` replaces all limits: an omitted or null limit is removed.

    ``placement_policy``: null removes it, so that the cluster's applies. ``budget`` is the monthly
    cost limit, in the currency of its price list; it only warns, and null removes it. ``cells``
    are the other cells of a federation in which the tenant and its roles count.

    ``share_memory``: on nodes with KSM, its VMs share identical memory pages with those of all such
    tenants, from their next start or migration. Merged pages leak information between guests.
    """

    description: OneLine | None = None
    quota: Quota | None = None
    placement_policy: PlacementPolicy | UnsetType | None = UNSET
    budget: Money | UnsetType | None = UNSET
    cells: Annotated[tuple[Reference, ...], Meta(max_length=CELLS_MAX)] | None = None
    share_memory: bool | None = None


class TenantView(Struct, frozen=True, kw_only=True):
    """``usage`` has a number for each field of ``quota``.

    ``cells``: the other cells in which a hub's tenant counts. ``from_hub``: in a member, it is one.

    ``has_key``: its new disks are encrypted. In the dry run of a deletion, ``notes`` name the
    deleted VMs and the key that it affects.
    """

    id: str
    name: str
    description: str
    created_at: datetime
    updated_at: datetime
    quota: Quota
    placement_policy: PlacementPolicy | None
    budget: str | None
    usage: dict[str, int]
    cells: tuple[str, ...]
    from_hub: bool
    share_memory: bool
    has_key: bool = False
    notes: tuple[str, ...] = ()


class TenantList(Struct, frozen=True, kw_only=True):
    items: tuple[TenantView, ...]
    next_cursor: str | None
    revision: str


@needs(write_permission(Tenant))
async def create_tenant(context: Context, principal: Principal, new: NewTenant) -> TenantView:
    """Create a tenant and return it.

    Raises Forbidden, ValidationFailed, NameTaken, UpgradeUnfinished, and what committing raises.
    """
    require_level(context.state, HARDWARE_LEVEL, "tenants")
    check_quota_level(context.state, new.quota)
    check_name(new.name)
    now = context.clock.now()
    tenant = Tenant(id="", created_at=now, updated_at=now, **asdict(new))
    tenant_id = await context.execute(CreateTenant(tenant=tenant, by=principal.author))
    return item_after(context, TENANTS, tenant_id)


@needs(write_permission(Tenant))
async def change_tenant(
    context: Context, principal: Principal, reference: str, patch: TenantPatch
) -> TenantView:
    """Change a tenant's description, quota, placement policy or budget and return it.

    Raises Forbidden, NotFound, ValidationFailed, UpgradeUnfinished, and what committing raises.
    """
    tenant = find_item(context, principal, TENANTS, reference).record
    check_quota_level(context.state, patch.quota)
    check_budget_level(context.state, patch.budget)
    check_sharing_level(context.state, patch.share_memory)
    if isinstance(patch.budget, str) and not Fraction(patch.budget):
        message = "must be greater than 0; to disable warnings, remove the budget"
        raise ValidationFailed((FieldError("/budget", "too_small", message),))
    decimals = context.ports[Pricing].decimals(context.state, context.clock.now().date())
    if isinstance(patch.budget, str) and (why_ambiguous := ambiguity(patch.budget, decimals)):
        raise ValidationFailed((FieldError("/budget", "bad_format", why_ambiguous),))
    command = ChangeTenant(
        tenant_id=tenant.id,
        description=patch.description,
        quota=patch.quota,
        placement_policy=patch.placement_policy,
        budget=patch.budget,
        share_memory=patch.share_memory,
        cells=None if patch.cells is None else _cell_ids(context, principal, patch.cells),
        by=principal.author,
    )
    return item_after(context, TENANTS, await context.execute(command))


def _cell_ids(context: Context, principal: Principal, names: tuple[str, ...]) -> tuple[str, ...]:
    """Return the ids of cells, without the hub's. Raises Forbidden, ValidationFailed."""
    # This gives the tenant's members roles there.
    authorize(principal, Permission.CLUSTER_WRITE)
    cells = [context.state.named(Cell, name) for name in names]
    faults = tuple(
        FieldError(f"/cells/{position}", "not_found", f"there is no cell {names[position]!r}")
        for position, cell in enumerate(cells)
        if cell is None
    )
    if faults:
        raise ValidationFailed(faults)
    return tuple(cell.id for cell in cells if cell is not None and not cell.is_hub)


def _view(context: Context, versioned: Versioned[Tenant]) -> TenantView:
    tenant = versioned.record
    cells = filter(None, (context.state.find(Cell, cell_id) for cell_id in tenant.cells))
    return view_from(
        TenantView,
        tenant,
        usage=dict(zip(MEASURES, context.state.usage(tenant.id), strict=True)),
        cells=tuple(sorted(cell.name for cell in cells)),
        from_hub=bool(tenant.hub_id),
        has_key=has_key(context, tenant),
    )


def _seen(context: Context, principal: Principal) -> frozenset[str] | None:
    """Return the tenants of a member; a role in the whole cluster shows all of them."""
    if principal.sees_cell:
        return None
    account = account_of(context.state, principal.account)
    if account is None or principal.scope.limit:
        return frozenset({principal.scope.tenant})
    return frozenset(roles_of(context.state, account))


TENANTS = ResourceKind(
    record=Tenant,
    item=TenantView,
    listing=TenantList,
    view=_view,
    delete=lambda tenant_id, by: DeleteTenant(tenant_id=tenant_id, by=by),
    deletes="Delete a tenant that owns nothing, and is in no other cell",
    create=create_tenant,
    creates="Create a tenant, which has its own VMs and quotas",
    seen=_seen,
)
