"""Serves imports: their copies, start, rollback and removal.

Each of these can be planned first. A plan has all faults at once; the request itself is refused
with the same ones.
"""

from __future__ import annotations

import contextlib

from msgspec.structs import replace

from controlplane.commands.shared_objects import own_or_common
from controlplane.commands.transaction import Author, Command
from controlplane.commands.upgrade import (
    REVIEW_LEVEL,
    STORAGE_LEVEL,
    TOPOLOGY_LEVEL,
    has_level,
    require_level,
)
from controlplane.features.backups.services.backup_list import ask_vault
from controlplane.features.imports.commands.copies import RequestCopy
from controlplane.features.imports.commands.old_guests import ConfirmOldOff, EndImport, is_confirmed
from controlplane.features.imports.commands.rollback import RollBackImport
from controlplane.features.imports.commands.starts import StartImport
from controlplane.features.imports.commands.status import (
    BACK,
    START,
    has_locked_disks,
    series_of,
    source_of,
    vm_of,
    why_old_cannot_start,
    why_unstoppable,
)
from controlplane.features.imports.places import place_of
from controlplane.features.imports.sagas.copy import COPYING
from controlplane.features.imports.sagas.rollback import ROLLING_BACK
from controlplane.features.imports.sagas.start import STARTING
from controlplane.features.imports.schemas import (
    CopyView,
    ImportBack,
    ImportList,
    ImportPlanView,
    ImportStart,
    ImportVerdict,
    ImportView,
    NewImport,
)
from controlplane.features.imports.services.blueprints import conflicts
from controlplane.features.imports.services.lookup import find_vm, find_vm_to_copy
from controlplane.features.imports.services.phases import advice, phase_of
from controlplane.features.imports.services.plans import (
    Planned,
    options_for,
    plan_vm,
    refused,
    with_node,
)
from controlplane.features.imports.services.sources import IMPORT_SOURCES, source_vms
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.resources.named_resources import ResourceKind, find_item, item_after
from controlplane.services.revisions import epoch_of
from controlplane.services.schemas.record_views import view_from
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import needs
from controlplane.state.cluster_state import Versioned
from shared.derived.source_commands import to_release, to_start
from shared.errors import (
    Conflict,
    FieldError,
    NovacronError,
    SourceFailed,
    SourceUnreachable,
    StateConflict,
    Unavailable,
    ValidationFailed,
)
from shared.journals.imports import Handover
from shared.messages.source_calls import Decided, GuestsSeen, InspectGuests
from shared.messages.source_vms import KEY_SEPARATOR, START_RISKS, OldPower
from shared.messages.vault import BackupsDeleted, DeleteBackups
from shared.model import DEFAULT_TENANT, Operation
from shared.records.identity import Tenant
from shared.records.imports import Blueprint, Import, ImportSource, Runs, SourceKind
from shared.records.networks import Network

_WRITES = write_permission(Import)
_RUNS = (OldPower.RUNNING, OldPower.PAUSED)

# The copy.


@needs(_WRITES)
async def copy_vm(context: Context, principal: Principal, new: NewImport) -> OperationView:
    """Begin a copy. Raises Forbidden, NotFound, ValidationFailed with all faults, Unavailable,
    SourceFailed, StateConflict, UpgradeUnfinished, and what committing raises.
    """
    plan, command = await _copy(context, principal, new)
    if command is None:
        raise ValidationFailed(plan.faults)
    return await start_operation(context, command)


@needs(_WRITES)
async def plan_copy(context: Context, principal: Principal, new: NewImport) -> ImportPlanView:
    """Return what comes over and what does not. Raises as ``copy_vm``, but not for faults."""
    plan, command = await _copy(context, principal, new)
    plan = refused(plan, *await _refusal(context, command))
    plan, why = await with_node(context, principal, plan)
    return replace(plan, notes=(*plan.notes, f"it can be copied, but {why}")) if why else plan


async def _copy(
    context: Context, principal: Principal, new: NewImport
) -> tuple[ImportPlanView, RequestCopy | None]:
    require_level(context.state, STORAGE_LEVEL, "imports")
    chosen = new.choices
    if new.disks or KEY_SEPARATOR in new.vm or (chosen.nics, chosen.boot_all_disks) != (None, None):
        require_level(context.state, TOPOLOGY_LEVEL, "additional disks, NICs or a boot order")
    if chosen.groups is not None:
        require_level(context.state, REVIEW_LEVEL, "security groups for an import")
    check_capacity(context)
    source = find_item(context, principal, IMPORT_SOURCES, new.source).record
    found, known = await find_vm_to_copy(context, source, new)
    tenant = principal.scope.tenant
    if known is not None and tenant == DEFAULT_TENANT:
        tenant = known.for_tenant  # That is also the tenant of a request that names none.
    options = options_for(source, found, known, new, tenant)
    plan = plan_vm(context.state, source, found, known, options)
    blueprint = plan.blueprint_to_store(context.encryptor)
    if blueprint is None:
        return plan.view, None
    wanted = Import(
        id="",
        name=options.name,
        created_at=context.clock.now(),
        source=source.id,
        key=found.key,
        old_name=found.name,
        for_tenant=tenant,
        pool=options.pool,
        networks=plan.view.networks if has_level(context.state, TOPOLOGY_LEVEL) else {},
        choices=options.choices,
        blueprint=blueprint,
    )
    # The plan has checked those that the VM uses. A mistyped one is not remembered.
    used = {nic.network for nic in found.nics}
    networks = {
        there: here
        for there, here in new.networks.items()
        if there in used or here is None or own_or_common(context.state, Network, here, tenant)
    }
    return plan.view, RequestCopy(
        wanted=wanted,
        networks=networks,
        pool=new.pool,
        only_records=has_locked_disks(source, found.guest),
        steps=COPYING.names,
        no_return=COPYING.no_return,
        by=principal.author,
    )


# The start.


@needs(_WRITES)
async def start_import(
    context: Context, principal: Principal, reference: str, order: ImportStart
) -> OperationView:
    """Stop the old guest and start the VM here. Raises as ``copy_vm``."""
    plan, command = await _start(context, principal, reference, order)
    if command is None:
        raise ValidationFailed(plan.faults)
    return await start_operation(context, command)


@needs(_WRITES)
async def plan_start(
    context: Context, principal: Principal, reference: str, order: ImportStart
) -> ImportPlanView:
    """Return what a start would do. Raises as ``start_import``, but not for faults."""
    plan, command = await _start(context, principal, reference, order)
    return refused(plan, *await _refusal(context, command))


async def _start(
    context: Context, principal: Principal, reference: str, order: ImportStart
) -> tuple[ImportPlanView, StartImport | None]:
    check_capacity(context)
    record = find_item(context, principal, IMPORTS, reference).record
    handover = Handover(
        shutdown_s=order.shutdown_timeout_s,
        confirmed=order.confirm_off,
        no_rollback=order.no_rollback,
    )
    in_progress = context.state.find(Operation, record.operation)
    blueprint: Blueprint | None = record.blueprint
    if in_progress is not None:
        # The command returns a start in progress, and refuses during any other operation.
        plan = _recorded(context, record, START)
    else:
        try:
            planned = await _planned_start(context, record, order)
            plan, blueprint = planned.view, planned.blueprint_to_store(context.encryptor)
        except SourceUnreachable as away:
            plan = _without_source(context, record, away, confirmed=order.confirm_off)
            handover = replace(handover, without_source=True)
        plan, why = await with_node(context, principal, plan)
        plan = refused(plan, *(FieldError("/vm", "unschedulable", why),) * bool(why))
    if plan.faults or blueprint is None:
        return plan, None
    return plan, StartImport(
        import_id=record.id,
        blueprint=blueprint,
        handover=handover,
        at_once=order.at_once,
        labels=order.labels,
        steps=STARTING.names,
        no_return=STARTING.no_return,
        by=principal.author,
    )


async def _planned_start(context: Context, record: Import, order: ImportStart) -> Planned:
    """Plan a start by what the source says now."""
    source = source_of(context.state, record)
    found = await find_vm(context, source, record.key)
    as_before = NewImport(source=source.id, vm=record.key)
    options = options_for(source, found, record, as_before, record.for_tenant)
    plan = plan_vm(context.state, source, found, record, options, START)
    view = plan.view
    why = why_unstoppable(source, record, found.guest, confirmed=order.confirm_off)
    if why and view.verdict is not ImportVerdict.IMPORTED:
        view = refused(view, FieldError("/vm", "old_guest_runs", why))
    risks = [obstacle.message for obstacle in found.obstacles if obstacle.code in START_RISKS]
    if risks and not order.no_rollback and view.verdict is not ImportVerdict.IMPORTED:
        why = f"{risks[0]}, or accept that the source VM may never start again (--no-rollback)"
        view = refused(view, FieldError("/no_rollback", "missing", why))
    return replace(plan, view=view)


def _without_source(
    context: Context, record: Import, away: SourceUnreachable, *, confirmed: bool
) -> ImportPlanView:
    """Plan a start from the last copy, for a source that is dead. Raises SourceUnreachable."""
    if source_of(context.state, record).kind is SourceKind.FILES:
        raise away  # Its files may be newer than any copy, and a person's word is always needed.
    series = series_of(context.state, record)
    copy = next(
        (each for each in (series.backups if series else ()) if each.id == record.rest), None
    )
    if copy is None:
        why = (
            "it cannot start without the source, because no copy was taken after the guest stopped"
        )
        raise SourceUnreachable(f"{away}; {why}")
    at = f"{copy.at:%Y-%m-%d %H:%M} UTC"
    if not confirmed:
        raise SourceUnreachable(
            f"{away}; if that machine is permanently off, --confirm-off starts the copy from {at}"
        )
    note = f"it starts from the copy of {at}; the source VM cannot be locked: keep its machine off"
    plan = replace(_recorded(context, record, START), notes=(note,))
    if vm_of(context.state, record) is not None:
        return plan  # The command says what is to be done with it.
    return refused(
        plan, *conflicts(context.state, record.name, record.for_tenant, record.blueprint)
    )


# Rollback and removal.


@needs(_WRITES)
async def roll_back(
    context: Context, principal: Principal, reference: str, order: ImportBack
) -> OperationView:
    """Shut the VM down here, and start the old one. Raises Forbidden, NotFound, StateConflict."""
    record = find_item(context, principal, IMPORTS, reference).record
    return await start_operation(context, _rollback_command(record, order, principal))


@needs(_WRITES)
async def plan_rollback(
    context: Context, principal: Principal, reference: str, order: ImportBack
) -> ImportPlanView:
    """Return what a rollback would do. Raises Forbidden, NotFound, Unavailable, SourceFailed."""
    record = find_item(context, principal, IMPORTS, reference).record
    source = source_of(context.state, record)
    plan = replace(
        _recorded(context, record, BACK),
        at_source=to_release(source, record),
        notes=(
            "data written since the import stays in the imported VM, which cannot be started again",
        ),
    )
    vms = await source_vms(
        context, source, record.key, for_rollback=True, uuid=record.blueprint.uuid
    )
    found = next((vm for vm in vms if vm.key == record.key), None)
    if found is not None:
        plan = replace(plan, power=found.guest.power)
    if source.kind is SourceKind.VSPHERE and found is not None:
        by_api = ("its autostart is restored, its note is deleted, and it is powered on",)
        by_hand = ("it waits for you to power the guest on: the source lets no program do that",)
        plan = replace(plan, at_source=by_hand if found.guest.lockless else by_api)
    if source.cloud_name:
        plan = replace(plan, at_source=("its tag novacron-import is removed, and it is started",))
    if source.kind is SourceKind.FILES:
        plan = replace(plan, notes=(*plan.notes, f"afterwards, {to_start(source, record)}"))
    elif found is None:
        gone = f"{source.name!r} no longer has the VM {record.old_name!r}"
        plan = refused(plan, FieldError("/vm", "not_found", gone))
    elif why := why_old_cannot_start(record, found):
        plan = refused(plan, FieldError("/vm", "source_failed", why))
    return refused(plan, *await _refusal(context, _rollback_command(record, order, principal)))


def _rollback_command(record: Import, order: ImportBack, principal: Principal) -> RollBackImport:
    return RollBackImport(
        import_id=record.id,
        shutdown_s=order.shutdown_timeout_s,
        steps=ROLLING_BACK.names,
        no_return=ROLLING_BACK.no_return,
        by=principal.author,
    )


@needs(_WRITES)
async def confirm_off(context: Context, principal: Principal, reference: str) -> ImportView:
    """Take the caller's word that the old guest is off, unless its source says otherwise.

    Raises Forbidden, NotFound, StateConflict, and what committing raises.
    """
    stored = find_item(context, principal, IMPORTS, reference)
    record = stored.record
    # The vault then drops any order to start the old guest that is still in flight. An operation in
    # progress ensures that itself.
    is_idle = context.state.find(Operation, record.operation) is None
    decided = (epoch_of(context.state), stored.revision) if is_idle else None
    with contextlib.suppress(Unavailable, SourceFailed):
        _check_not_running(record, await _old_power(context, record, decided))
    command = ConfirmOldOff(import_id=record.id, by=principal.author)
    return item_after(context, IMPORTS, await context.execute(command))


async def _end(context: Context, record: Import, by: Author) -> Command[str]:
    """Return the command that ends an import, once the old guest of a started one is off."""
    needs_answer = record.runs is Runs.NEW and not is_confirmed(record, context.clock.now())
    if not needs_answer or context.state.find(Operation, record.operation) is not None:
        return EndImport(import_id=record.id, by=by)
    remedy = "if its source VM is permanently off, confirm this (--confirm-off)"
    try:
        power = await _old_power(context, record)
    except (SourceUnreachable, SourceFailed) as error:
        raise StateConflict(
            f"cannot end the import of {record.name!r}: {error}; {remedy}"
        ) from None
    _check_not_running(record, power)
    # Of files, a person has said so at the start.
    if power is OldPower.UNKNOWN and source_of(context.state, record).kind is not SourceKind.FILES:
        raise StateConflict(
            f"the source cannot report whether {record.old_name!r} is running: {remedy}"
        )
    return EndImport(import_id=record.id, off_for=record.vm, by=by)


async def _drop_unfinished(context: Context, record: Import) -> None:
    """Have the vault delete what a first copy has left that never ended, if it answers."""
    source = context.state.find(ImportSource, record.source)
    if source is not None and series_of(context.state, record) is None:
        request = DeleteBackups(target=source.target, vm=record.id, backups=())
        with contextlib.suppress(NovacronError):
            await ask_vault(context, source.target, request, BackupsDeleted)


# Parts of several use cases.


async def _old_power(
    context: Context, record: Import, decided: Decided | None = None
) -> OldPower | None:
    """Return the power of an old guest now; None if its VM is gone. Raises as ``ask_vault``."""
    source = source_of(context.state, record)
    request = InspectGuests(
        place=place_of(context.state, context.encryptor, source),
        keys=(record.key,),
        decided=decided,
        uuids=(record.blueprint.uuid,),
    )
    guest = (await ask_vault(context, source.target, request, GuestsSeen)).guests.get(record.key)
    return None if guest is None else guest.power


def _check_not_running(record: Import, power: OldPower | None) -> None:
    if power in _RUNS:
        raise StateConflict(
            f"the source VM of {record.name!r} is running: shut it down, or roll back to it "
            f"(novacron import back {record.name})"
        )


async def _refusal(context: Context, command: Command[str] | None) -> tuple[FieldError, ...]:
    """Return why the records refuse a command, such as a quota."""
    try:
        if command is not None:
            await dry_run(context, command)
    except Conflict as conflict:
        return (FieldError("/vm", conflict.code, str(conflict)),)
    return ()


def _recorded(context: Context, record: Import, action: str) -> ImportPlanView:
    """Return a plan of what the records alone know."""
    return ImportPlanView(
        action=action,
        key=record.key,
        old_name=record.old_name,
        name=record.name,
        tenant=record.for_tenant,
        kind=source_of(context.state, record).kind.value,
        power=OldPower.UNKNOWN,
        import_id=record.id,
        verdict=ImportVerdict.READY,
        spec=record.blueprint.spec,
        size_gib=sum(disk.size_gib for disk in record.blueprint.spec.disks),
    )


def _view(context: Context, versioned: Versioned[Import]) -> ImportView:
    record, state = versioned.record, context.state
    # A page of a list may be older than the source's deletion.
    source = state.find(ImportSource, record.source)
    if source is None:
        raise Unavailable("an import was just deleted together with its source: retry")
    series, vm, phase = series_of(state, record), vm_of(state, record), phase_of(state, record)
    operation, tenant = (
        state.find(Operation, record.operation),
        state.find(Tenant, record.for_tenant),
    )
    unwatched = record.unwatched if record.runs is Runs.NEW else None
    return view_from(
        ImportView,
        record,
        source_name=source.name,
        tenant_name="" if tenant is None else tenant.name,
        phase=phase,
        vm=None if vm is None else vm.id,
        size_gib=sum(disk.size_gib for disk in record.blueprint.spec.disks),
        copy=view_from(CopyView, series.backups[-1]) if series and series.backups else None,
        operation=None if operation is None else operation.id,
        progress=None if operation is None else context.progress.latest(operation.id),
        failure=record.failure or None,
        advice=advice(state, record, phase),
        old_seen_off_at=record.old_seen_off_at if record.runs is Runs.NEW else None,
        unwatched_since=None if unwatched is None else unwatched.since,
        unwatched_why=None if unwatched is None else unwatched.why,
    )


IMPORTS = ResourceKind(
    record=Import,
    item=ImportView,
    listing=ImportList,
    view=_view,
    delete=lambda import_id, by: EndImport(import_id=import_id, by=by),
    checked_deletion=_end,
    deletes=(
        "End an import once the source VM is off; rollback is then impossible, and no VM is deleted"
    ),
    after_deletion=_drop_unfinished,
)
