"""Lists what the cluster will do to a VM by itself, as the features report it."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from controlplane.services.context import Context, Permission, Principal
from controlplane.services.extensions import Extensions
from controlplane.services.schemas.upcoming import UpcomingList
from controlplane.services.scope import find_any_vm, needs
from shared.derived.states import VmAction
from shared.model import Vm


class MemberStarts(Struct, frozen=True):
    """The port to VM groups: ``notes`` warns if a member is deleted once it runs again."""

    notes: Callable[[Context, Vm], tuple[str, ...]]


def start_notes(context: Context, vm: Vm, action: str) -> tuple[str, ...]:
    """Return the warnings for an action that makes a VM run."""
    if vm.member is None or action not in (VmAction.START, VmAction.RESUME):
        return ()
    return context.ports[MemberStarts].notes(context, vm)


@needs(Permission.VMS_READ)
async def list_upcoming(context: Context, principal: Principal, reference: str) -> UpcomingList:
    """Return a VM's upcoming actions, the earliest first. Raises Forbidden, NotFound."""
    vm = find_any_vm(context, principal, reference).record
    actions = [
        item for source in context.ports[Extensions].upcoming for item in source(context, vm)
    ]
    actions.sort(key=lambda action: (action.at is None, action.at))
    return UpcomingList(items=tuple(actions))
