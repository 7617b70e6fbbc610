"""Defines the port through which the use cases of VMs reach VMs at clouds."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec import Struct

from controlplane.commands.transaction import Command
from controlplane.commands.vm.vms import ActOnVm, DeleteVm
from controlplane.services.context import Context, Principal
from controlplane.services.operation_starts import start_notes
from controlplane.services.schemas.price_views import CloudOffer
from controlplane.services.schemas.requests import NewVm
from controlplane.services.scope import authorize_purge
from controlplane.state.cluster_state import ClusterState
from shared.derived.states import VmAction
from shared.errors import FieldError
from shared.model import Vm
from shared.records.clouds import Cloud


class CloudVms(Struct, frozen=True, kw_only=True):
    """``faults`` and ``offers`` get the id of a tenant. ``notes`` say what an action, such as
    ``shutdown`` or ``release``, means for the bill.
    """

    faults: Callable[[ClusterState, str, NewVm], tuple[FieldError, ...]]
    offers: Callable[[Context, str, NewVm], tuple[CloudOffer, ...]]
    creation: Callable[[Context, Principal, NewVm], Command[str]]
    action: Callable[[Principal, Vm, VmAction], Command[str]]
    release: Callable[[Principal, Vm], Command[str]]
    notes: Callable[[Context, Vm, str], tuple[str, ...]]
    serial_log: Callable[[Context, Vm], Awaitable[bytes]]


def action_command(
    context: Context,
    principal: Principal,
    vm: Vm,
    action: VmAction,
    deadline_s: float = 60.0,
    *,
    discard_memory: bool = False,
    purge: bool = False,
) -> Command[str]:
    """Return the command for a power action or a deletion, wherever the VM is."""
    if vm.cloud is not None:
        return context.ports[CloudVms].action(principal, vm, action)
    if action is VmAction.DELETE:
        if purge:
            authorize_purge(context, principal, vm)
        return DeleteVm(vm_id=vm.id, by=principal.author, purge=purge)
    by, notes = principal.author, start_notes(context, vm, action)
    return ActOnVm(
        vm_id=vm.id,
        action=action,
        by=by,
        deadline_s=deadline_s,
        notes=notes,
        discard_memory=discard_memory,
    )


def cloud_offers(context: Context, tenant: str, new: NewVm) -> tuple[CloudOffer, ...]:
    return (
        context.ports[CloudVms].offers(context, tenant, new) if context.state.count(Cloud) else ()
    )
