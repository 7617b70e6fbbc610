"""Defines the sagas that restore a backup at a cloud, and that migrate a VM there.

An original and its instance must never run together. The original is held from the moment its
guest is proven off. The step ``create`` permits the instance, and cannot be undone: after it, only
a proof that there is no instance frees the original. See docs/decisions/0104-cloud-moves.md.
"""

from __future__ import annotations

import asyncio
import re
from datetime import timedelta

from msgspec.structs import replace

from controlplane.cluster_backup.record_copies import copy_query, open_copy
from controlplane.commands.operations import ignored_shutdown
from controlplane.commands.sagas import Effect, note_delay, unchanged
from controlplane.commands.stop_proof import LATE_START_MAX, why_not_ended
from controlplane.commands.transaction import Transaction
from controlplane.features.backups.commands.backups import BACKUP
from controlplane.features.backups.sagas.backup import BACKING_UP
from controlplane.features.cloud_moves.commands import departures
from controlplane.features.cloud_moves.commands.departures import MIGRATE, RESTORE, journal_of
from controlplane.features.cloud_moves.sagas import upload
from controlplane.features.clouds.billing import Billing, instance_of
from controlplane.sagas.context import (
    Done,
    Outcome,
    Saga,
    Step,
    StepContext,
    StepFailed,
    Waits,
    Writes,
)
from controlplane.sagas.vault_jobs import poll_again
from shared.derived.problems import problem, problem_of
from shared.errors import NovacronError
from shared.model import Operation, Power, Vm
from shared.parts.cloud_instance import InstanceState
from shared.records.backups import BackupSeries, lack_of, series_id
from shared.records.clouds import Cloud
from shared.records.price_lists import PriceList

# Added to the guest's shutdown timeout, to outlast a delayed start and the node's report.
STOP_LIMIT = LATE_START_MAX + timedelta(minutes=1)
# How long the original's node may take to store its hold.
STORE_LIMIT = timedelta(minutes=5)
# How long the operation waits for a login prompt in the serial log.
LOG_LIMIT = timedelta(minutes=2)
LOG_POLL_S = 5.0
LOG_LINES, LOG_LINE_CHARS_MAX = 20, 200
UNVERIFIED = "the instance is running, but its boot is unverified: log in to check the guest"
_ESCAPE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
_STARTED = (InstanceState.RUNNING, InstanceState.STOPPING, InstanceState.STOPPED)


def checked(context: StepContext, effect: Effect) -> Effect:
    """Return an effect that the records accept now. Raises StepFailed otherwise."""
    try:
        context.rehearse(effect)
    except NovacronError as refusal:
        raise StepFailed(problem_of(refusal)) from refusal
    return effect


def _original(context: StepContext) -> Vm:
    vm = context.state.find(Vm, context.operation.target)
    if vm is None or vm.deleting:
        raise StepFailed(problem("not_found", "the VM was deleted"))
    return vm


def _is_stop_overdue(context: StepContext) -> bool:
    shutdown = timedelta(seconds=journal_of(context.operation).shutdown_s)
    return context.is_over_limit(shutdown + STOP_LIMIT)


async def _stop(context: StepContext) -> Outcome:
    """Shut the original down, and hold it once its node has confirmed that."""
    vm = _original(context)
    if not journal_of(context.operation).asked:
        return Writes(checked(context, departures.shut_down))
    if vm.spec.power is not Power.STOPPED:
        raise StepFailed(problem("superseded", "the VM was started again"))
    if not (why := why_not_ended(context.state, vm, context.parts.clock.now())):
        return Done(checked(context, departures.hold))
    if _is_stop_overdue(context):
        raise StepFailed(
            problem("node_unreachable", f"the VM may be running: {why}", retryable=True)
        )
    return Waits(why)


async def _undo_stop(context: StepContext) -> Outcome:
    """Wait for a guest that is shutting down, which would otherwise stay off."""
    vm = context.state.find(Vm, context.operation.target)
    if vm is not None and journal_of(context.operation).was_running:
        why = why_not_ended(context.state, vm, context.parts.clock.now())
        if why and vm.spec.power is Power.STOPPED and not _is_stop_overdue(context):
            return Waits(why)
    return Done(departures.undo_hold)


async def _store_hold(context: StepContext) -> Outcome:
    """Wait until the hold would survive a restore of the control plane."""
    vm, cluster = _original(context), context.state.cluster()
    assert cluster is not None, "a VM belongs to a cluster"
    query = copy_query(f"{context.operation.id}-copy", vm.id, only_stored=True)
    why = "the VM's node has not stored its hold"
    try:
        if answer := await context.nodes.ask(vm.status.node or "", query):
            held = open_copy(context.parts.encryptor, cluster, vm.id, answer).vm.moved
            if held is not None and held.vm == journal_of(context.operation).new_vm:
                return Done(unchanged)
    except NovacronError as error:
        why = f"{why}: {error}"
    if context.is_over_limit(STORE_LIMIT):
        raise StepFailed(problem("node_unreachable", why, retryable=True))
    return await poll_again(why, is_urgent=not context.is_over_limit(timedelta(seconds=2)))


async def _back_up(context: StepContext) -> Outcome:
    """Make a backup that begins after the hold, and has all disks."""
    journal, vm, state = journal_of(context.operation), _original(context), context.state
    others = (state.operations[other].record for other in state.operation_ids_on(vm.id))
    if backup_id := next((other.id for other in others if other.kind == BACKUP), None):
        return Waits(f"{backup_id} is backing the VM up")
    if not journal.child:
        request = departures.request_backup(BACKING_UP.names, BACKING_UP.no_return)
        return Writes(checked(context, request))
    series = state.find(BackupSeries, series_id(vm.id, journal.target))
    backup = next((b for b in (series.backups if series else ()) if b.id == journal.backup), None)
    if backup is None:
        fault = context.error_of(journal.child)
        why = "it was deleted" if fault is None else fault.detail
        raise StepFailed(problem("backup_failed", f"the VM's backup has failed: {why}"))
    sizes = dict(journal.to.disks_gib)
    if backup.missing_disks:
        raise StepFailed(problem("backup_failed", lack_of(backup.missing_disks)))
    if (set(backup.disks), backup.size_gib) != (set(sizes), sum(sizes.values())):
        raise StepFailed(problem("state_conflict", "the VM's disks have changed: try again"))
    return Done(unchanged)


async def _undo_back_up(context: StepContext) -> Outcome:
    return Done(departures.cancel_backup)


async def _create(context: StepContext) -> Outcome:
    if (image := upload.image_of(upload.calls_of(context))) is None:
        raise StepFailed(problem("upload_failed", "the uploaded image is no longer recorded"))
    return Done(checked(context, departures.create_vm(image.id)))


async def _nothing_to_undo(context: StepContext) -> Outcome:
    return Done(unchanged)


async def _launch(context: StepContext) -> Outcome:
    """Wait until the creation has ended, and any deletion that has replaced it."""
    journal = journal_of(context.operation)
    vm = context.state.find(Vm, journal.new_vm)
    if vm is not None and not vm.deleting and instance_of(vm).state in _STARTED:
        return Done(note_delay(""))
    if (request := context.state.newest_operation_on(journal.new_vm)) is not None:
        if vm is None or instance_of(vm).id or not context.is_over_limit(upload.UNREACHABLE_LIMIT):
            return Waits(f"{request.id} waits for the provider")
        if request.id == journal.child and departures.is_unsent(vm):
            return Writes(departures.give_up_creation)
        way_out = (
            f"the provider has not confirmed the instance: to give up, run vm release {vm.name}"
        )
        return Waits(way_out) if context.operation.notes else Writes(note_delay(way_out))
    fault = context.error_of(journal.child) or problem("instance_gone", "its VM was removed")
    return Done(departures.fail_launch(fault))


async def _read_log(context: StepContext) -> Outcome:
    """End with the guest's last output. Nothing else can be seen of its boot."""
    vm = context.state.find(Vm, journal_of(context.operation).new_vm)
    if context.operation.error is not None or vm is None:
        return Done(unchanged)
    try:
        text = (await upload.calls_of(context).api.serial_log(instance_of(vm).id)).decode(
            errors="replace"
        )
    except NovacronError:
        text = ""
    if "login:" not in text and not context.is_over_limit(LOG_LIMIT):
        await asyncio.sleep(LOG_POLL_S)
        return Waits("the guest has printed no login prompt", has_paused=True)
    return Done(_with_notes(vm, last_lines(text)))


def last_lines(text: str) -> list[str]:
    """Return the end of a serial log, without characters that could steer a terminal."""
    lines = ("".join(filter(str.isprintable, _ESCAPE.sub("", line))) for line in text.splitlines())
    return [line[:LOG_LINE_CHARS_MAX] for line in lines if line.strip()][-LOG_LINES:]


def _with_notes(vm: Vm, lines: list[str]) -> Effect:
    def effect(transaction: Transaction, operation: Operation) -> Operation:
        notes = [f"serial log: {line}" for line in lines]
        notes = notes or [f"its serial log is still empty: see novacron vm logs {vm.name}"]
        cloud = transaction.find(Cloud, instance_of(vm).cloud)
        billing = Billing(transaction.all_of(PriceList), transaction.now)
        notes += (
            f"image {one.id} stays until the VM is deleted, and costs up to "
            f"{billing.monthly(billing.artifact_price(cloud.name, one))}"
            for one in (cloud.artifacts if cloud and cloud.provider != "aws" else ())
            if cloud and one.vm == vm.id
        )
        if (original := transaction.find(Vm, operation.target)) is not None:
            if journal_of(operation).was_running and ignored_shutdown(original):
                notes.append("the guest had ignored its shutdown, and was powered off")
            notes.append(f"the original stays as {original.name!r}, stopped and held, until vm rm")
        return replace(operation, notes=(*notes, UNVERIFIED))

    return effect


RESTORING = Saga(
    kind=RESTORE,
    steps=(
        Step(name="upload", action=upload.upload, undo=upload.end_upload),
        Step(name="image", action=upload.make_image, why="the cloud's loop deletes it"),
        # Guards against both guests running, and against a limit that was used up meanwhile.
        Step(name="create", action=_create, undo=_nothing_to_undo, no_return=True),
        Step(name="launch", action=_launch, why="an instance may have been created"),
        Step(name="log", action=_read_log, why="it only reads"),
    ),
)
MIGRATING = Saga(
    kind=MIGRATE,
    steps=(
        # Guards against a copy of a guest that writes on: the hold refuses every start.
        Step(name="stop", action=_stop, undo=_undo_stop),
        # Guards against a restored control plane that starts the original.
        Step(name="hold", action=_store_hold, why="it only reads"),
        Step(name="backup", action=_back_up, undo=_undo_back_up),
        *RESTORING.steps,
    ),
)
