"""Starts a revert with a restart, after asking the records, the scheduler and the VM's node."""

from __future__ import annotations

from controlplane.commands.snapshot.restarts import UNREACHABLE, RevertAndRestart
from controlplane.commands.tpm import tpm_of
from controlplane.commands.vm.snapshots import snapshot_of
from controlplane.crypto.encryption import decrypt_tpm
from controlplane.sagas.revert import REVERTING
from controlplane.services.context import Context, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import start_operation
from controlplane.services.placement.placement import planned
from controlplane.services.placement.plans import planned_vm
from controlplane.services.schemas.views import OperationView
from shared.derived.states import VmAction
from shared.errors import FieldError, MemoryUnloadable, NovacronError, RevertRefused, Unavailable
from shared.messages.queries import Query, QueryKind, RevertCheck
from shared.model import Vm
from shared.records.tpm import SavedFirmware
from shared.runtime.codec import unpack


async def revert_and_restart(
    context: Context, principal: Principal, vm: Vm, snapshot_id: str, *, memory: bool = True
) -> OperationView:
    """Raises RevertRefused with every reason, UpgradeUnfinished, and what committing raises."""
    command = RevertAndRestart(
        vm_id=vm.id,
        snapshot_id=snapshot_id,
        steps=REVERTING.names,
        no_return=REVERTING.no_return,
        by=principal.author,
        memory=memory,
    )
    reasons: tuple[FieldError, ...] = ()
    try:
        await dry_run(context, command)
    except RevertRefused as refused:
        reasons = refused.errors
    reasons += _check_tpm(context, principal, vm, snapshot_id)
    if UNREACHABLE not in reasons:
        reasons += await _ask_scheduler(context, principal, vm)
        # Amid another change, its new files would be reported as missing.
        is_changing = any(reason.code == "disks_in_use" for reason in reasons)
        blockers = () if is_changing else await _ask_node(context, principal, vm, snapshot_id)
        reasons += tuple(b for b in blockers if memory or b.code != MemoryUnloadable.code)
    if reasons:
        raise RevertRefused(reasons)
    return await start_operation(context, command)


def _check_tpm(
    context: Context, principal: Principal, vm: Vm, snapshot_id: str
) -> tuple[FieldError, ...]:
    """Return why the start would wait for a TPM state. Without the snapshot's, the VM's stays."""
    if not vm.spec.hardware.tpm:
        return ()
    saved = context.state.find(SavedFirmware, snapshot_of(vm, snapshot_id).firmware)
    if saved is not None and saved.firmware.tpm is not None:
        try:
            decrypt_tpm(context.encryptor, saved.firmware.tpm)
        except NovacronError as error:
            detail = f" ({error})" if principal.sees_cell else ""
            why = f"the snapshot's TPM state cannot be decrypted{detail}: ask an administrator"
            return (FieldError("", "tpm_state_missing", f"{why}, or choose another snapshot"),)
    elif tpm_of(context.state, vm.id).current.is_missing:
        why = "the snapshot has no TPM state, and the VM's is missing: restore a backup, or accept"
        remedy = f"an empty TPM (novacron vm reset-tpm {vm.name})"
        return (FieldError("", "tpm_state_missing", f"{why} {remedy}"),)
    return ()


async def _ask_scheduler(context: Context, principal: Principal, vm: Vm) -> tuple[FieldError, ...]:
    plan = planned_vm(context, vm, VmAction.START, await planned(context, principal, vm))
    return tuple(
        FieldError("", reason.code, f"it could not start: {reason.message}")
        for reason in plan.reasons
    )


async def _ask_node(
    context: Context, principal: Principal, vm: Vm, snapshot_id: str
) -> tuple[FieldError, ...]:
    query = Query(
        id=f"{principal.request_id}-revert",
        kind=QueryKind.REVERT,
        vm_id=vm.id,
        domain_name=vm.domain_name,
        payload=snapshot_id.encode(),
    )
    try:
        return unpack(await context.ask(vm.status.node or "", query), RevertCheck).blockers
    except Unavailable:
        return (UNREACHABLE,)
    except NovacronError as error:
        why = f": {error}" if principal.sees_cell else ""
        return (FieldError("", error.code, f"its node cannot check its files now{why}: try again"),)
