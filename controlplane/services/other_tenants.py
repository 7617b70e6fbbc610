"""Says in which other tenants an object is that the caller's tenant does not have."""

from __future__ import annotations

from itertools import islice

from controlplane.services.authentication import still_allows, tenant_name
from controlplane.services.context import Context, Permission, Principal
from shared.derived.vm_properties import is_deleted
from shared.model import DEFAULT_TENANT, Record, Vm
from shared.records.identity import Tenant

# Many tenants can have a VM named web-1.
NAMED_MAX = 5


def other_tenants_hint(
    context: Context, principal: Principal, kind: type[Record], reference: str, reads: Permission
) -> str:
    """Return the end of a "not found" message; empty if no other tenant has the object.

    It names only tenants in which the caller's credential has the permission ``reads``.
    """
    state = context.state

    def has_object(tenant: str) -> bool:
        record = state.named(kind, reference, tenant)
        return record is not None and not (isinstance(record, Vm) and is_deleted(record))

    tenants = {DEFAULT_TENANT, *(stored.record.id for stored in state.all_of(Tenant))}
    owners = sorted(filter(has_object, tenants - {principal.scope.tenant}))
    allowed = (
        owner for owner in owners if still_allows(context, principal.credential, owner, reads)
    )
    names = sorted(tenant_name(state, owner) for owner in islice(allowed, NAMED_MAX))
    if not names:
        return ""
    where = f"tenant {names[0]} has" if len(names) == 1 else f"tenants {', '.join(names)} have"
    return f" in this tenant, but {where} one (--tenant {names[0]})"
