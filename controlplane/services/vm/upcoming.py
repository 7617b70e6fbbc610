"""Lists what the cluster will do to a VM by itself, as the features report it."""

from __future__ import annotations

from controlplane.services.context import Context, Permission, Principal
from controlplane.services.extensions import Extensions
from controlplane.services.schemas.upcoming import UpcomingList
from controlplane.services.scope import find_any_vm, needs


@needs(Permission.VMS_READ)
async def list_upcoming(context: Context, principal: Principal, reference: str) -> UpcomingList:
    """Return a VM's upcoming actions, the earliest first. Raises Forbidden, NotFound."""
    vm = find_any_vm(context, principal, reference).record
    actions = [
        item for source in context.ports[Extensions].upcoming for item in source(context, vm)
    ]
    actions.sort(key=lambda action: (action.at is None, action.at))
    return UpcomingList(items=tuple(actions))
