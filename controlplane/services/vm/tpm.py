"""Describes and resets a VM's TPM. No answer contains its state."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.commands.tpm import earlier_states, tpm_of
from controlplane.commands.tpm_reset import ResetTpm
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.schemas.views import VmView
from controlplane.services.scope import find_vm, needs
from controlplane.services.vm.vms import get_vm


class RetainedTpmView(Struct, frozen=True, kw_only=True):
    """An earlier state, which a reset can bring back."""

    id: str
    reason: str
    replaced_at: datetime


class TpmView(Struct, frozen=True, kw_only=True):
    """``state`` is ``none`` without a TPM, ``new`` before its first use, ``saved``, or ``missing``
    if a guest has used it and its node has not sent the state.
    """

    state: str = "none"
    saved_at: datetime | None = None
    retained: tuple[RetainedTpmView, ...] = ()


class TpmResetOrder(Struct, frozen=True, kw_only=True):
    """``to``: the id of a retained state. Without it, the VM gets an empty TPM."""

    to: Annotated[str, Meta(min_length=1, max_length=64)] | None = None


@needs(Permission.VMS_READ)
async def get_tpm(context: Context, principal: Principal, reference: str) -> TpmView:
    """Raises Forbidden, NotFound."""
    vm = find_vm(context, principal, reference).record
    record = tpm_of(context.state, vm.id)
    retained = tuple(
        RetainedTpmView(id=entry.id, reason=entry.reason, replaced_at=entry.replaced_at)
        for entry in earlier_states(context.state, vm)
    )
    if not vm.spec.hardware.tpm:
        return TpmView(retained=retained)
    current = record.current
    state = "new" if current.is_new else "missing" if current.is_missing else "saved"
    return TpmView(state=state, saved_at=current.saved_at, retained=retained)


@needs(Permission.VMS_WRITE)
async def reset_tpm(
    context: Context, principal: Principal, reference: str, order: TpmResetOrder
) -> VmView:
    """Raises Forbidden, NotFound, StateConflict, UpgradeUnfinished, and what committing raises."""
    vm_id = find_vm(context, principal, reference).record.id
    await context.execute(ResetTpm(vm_id=vm_id, to=order.to or "", by=principal.author))
    return await get_vm(context, principal, vm_id)
