"""The saga that verifies a backup.

The vault compares all data with its checksums. If a boot test was requested, the saga then
live-restores the backup as a *trial* VM without NICs, waits for a sign of life, and stores a
screenshot. The trial VM is deleted after success and failure alike.

A backup is recorded as damaged only if the vault finds corrupt data, or misses data in a target
that it can reach. Any other error fails the verification and says nothing about the backup.
"""

from __future__ import annotations

import logging
import re
from datetime import timedelta

import msgspec
from msgspec.structs import replace

from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.disk_keys import backup_hold
from controlplane.commands.sagas import unchanged
from controlplane.commands.transaction import Author
from controlplane.commands.vm.vms import CreateVm
from controlplane.crypto.encryption import encrypt_tpm
from controlplane.crypto.seeds import sealed
from controlplane.features.backups.commands.backup_index import Source
from controlplane.features.backups.commands.restores import FOLLOW, PLACE, Course, RestoreAsVm
from controlplane.features.backups.commands.verification import (
    VERIFY,
    end_trial,
    journal_of,
    make_trial,
    note_boot,
    note_damage,
    note_failure,
    note_result,
    note_unresponsive_guest,
)
from controlplane.features.backups.sagas.restore import RESTORING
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
from controlplane.sagas.vault_jobs import ask_vault, poll_again, vault_of
from shared.derived.isolated_vms import isolated_spec
from shared.derived.problems import problem
from shared.errors import BackupDamaged, NovacronError, Unavailable
from shared.journals.backups import VerifyJournal
from shared.messages.queries import Query, QueryKind
from shared.messages.vault import (
    Accepted,
    EndJob,
    KeepFile,
    ReadRecord,
    RecordRead,
    Stage,
    VaultJobState,
    VerifyBackup,
)
from shared.model import AttemptState, Node, Operation, Problem, Vm
from shared.parts.guests import GuestAnswer
from shared.records.backups import ArchivedVm, series_id
from shared.records.cloud_init import Seed
from shared.runtime.codec import unpack
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger("controlplane.sagas.verify")

# Parameters.

UNREACHABLE_LIMIT = timedelta(minutes=10)
# The trial VM may wait long for a node: other restores come first, and the cluster may be full.
PLACE_LIMIT = timedelta(minutes=30)
# Without KVM, a guest with many services takes several minutes.
BOOT_LIMIT = timedelta(minutes=10) * TIMEOUT_FACTOR
# Serial console output that shows that the guest has started its services or a login prompt.
SIGNS_OF_LIFE = re.compile(rb"login:|Reached target|Startup finished")
CONSOLE_BYTES = 65536
SCREENSHOTS, SCREENSHOTS_RETAINED = "screenshots", 100
# A trial VM's name has this many characters of the original name and of the operation's id, to stay
# within the limit of 63.
NAME_PART, UNIQUE = 40, 8

# Actions and undos, in the order of the steps.


async def _read(context: StepContext) -> Outcome:
    """Have the vault compare all data with its checksums."""
    journal = journal_of(context.operation)
    request = VerifyBackup(
        target=journal.target, vm=journal.vm, backup=journal.backup, work=context.operation.id
    )
    try:
        state = await ask_vault(context, vault_of(context, journal.target), request, VaultJobState)
    except Unavailable as unavailable:
        if context.has_waited(UNREACHABLE_LIMIT):
            raise StepFailed(
                problem(unavailable.code, str(unavailable), retryable=True)
            ) from unavailable
        return await poll_again(str(unavailable))
    context.end_wait()
    fault = state.problem
    is_damaged = fault is not None and fault.code == BackupDamaged.code
    if state.stage is Stage.FAILED and not is_damaged:
        raise StepFailed(_unchecked(fault))
    if state.stage not in (Stage.DONE, Stage.FAILED):
        context.report_progress(state.bytes_done, state.bytes_total)
        return await poll_again("the vault is reading the backup")
    await _end_job(context)
    return Done(unchanged if fault is None else note_damage(fault.detail))


async def _stop_reading(context: StepContext) -> Outcome:
    await _end_job(context)
    return Done(note_failure)


async def _boot(context: StepContext) -> Outcome:
    """Live-restore the backup as the trial VM. Blocks that it does not read are never copied."""
    journal = journal_of(context.operation)
    if not journal.boots or journal.problem:
        return Done(unchanged)
    if not journal.restore:
        if context.is_over_limit(UNREACHABLE_LIMIT):
            raise StepFailed(
                problem("trial_failed", "timed out creating a test VM from the backup")
            )
        trial = await _trial(context, journal)
        if why := backup_hold(RecordView(context.state), trial.vm.tenant):
            raise StepFailed(problem("trial_failed", f"cannot create a test VM: {why}"))
        return Writes(make_trial(trial))
    restore = context.state.find(Operation, journal.restore)
    if restore is not None and restore.phase != FOLLOW:
        if restore.phase == PLACE and context.is_over_limit(PLACE_LIMIT):
            raise StepFailed(
                problem("unschedulable", "no node had the capacity to start a test VM")
            )
        return Waits("the test VM is being restored")
    vm = context.state.find(Vm, journal.trial)
    if vm is None or vm.deleting:
        raise StepFailed(problem("trial_failed", _why_no_trial(context, journal)))
    return Done(unchanged)


async def _delete_trial(context: StepContext) -> Outcome:
    """Delete the trial VM, even if it is only partly restored."""
    journal = journal_of(context.operation)
    vm = context.state.find(Vm, journal.trial)
    if vm is None or (vm.deleting and vm.status.node is None):
        return Done(unchanged)
    return Waits("the VM is being deleted") if vm.deleting else Writes(end_trial)


async def _await_boot(context: StepContext) -> Outcome:
    """Wait for a sign of life from the trial VM, and store a screenshot."""
    journal = journal_of(context.operation)
    if not journal.boots or journal.problem:
        return Done(unchanged)
    vm = context.state.find(Vm, journal.trial)
    if vm is None or vm.deleting:
        raise StepFailed(problem("trial_failed", "a user deleted the test VM"))
    attempt = vm.status.attempt
    runs = attempt is not None and attempt.state is AttemptState.RUNNING
    if runs and await _has_booted(context, vm):
        return Done(
            note_boot(booted=True, screenshot=await _store_screenshot(context, journal, vm))
        )
    if not context.is_over_limit(BOOT_LIMIT):
        return await poll_again("the guest has not responded yet")
    if runs:
        # Not a failure: many guests have neither a guest agent nor a serial console. The user can
        # judge by the screenshot.
        return Done(note_unresponsive_guest(await _store_screenshot(context, journal, vm)))
    fault = vm.status.fault
    why = "" if fault is None else f": {fault.detail}"
    node = context.state.find(Node, vm.status.node or "")
    where = "" if node is None else f" on node {node.name!r}"
    detail = f"all data in the backup is intact, but the test VM could not run{where}{why}"
    raise StepFailed(problem("trial_failed", detail, retryable=True))


async def _record_result(context: StepContext) -> Outcome:
    """Record the result. A damaged backup also fails the operation, so that it gets noticed."""
    journal = journal_of(context.operation)
    if not journal.noted:
        return Writes(note_result)
    if journal.problem:
        raise StepFailed(
            problem("backup_damaged", f"{journal.backup} failed verification: {journal.problem}")
        )
    return Done(unchanged)


# The workflow.

VERIFYING = Saga(
    kind=VERIFY,
    steps=(
        Step(name="read", action=_read, undo=_stop_reading),
        # Guards against the trial guest acting as a second original: it has no NIC. The restore's
        # claim locks out backups and migrations of the trial VM.
        Step(name="boot", action=_boot, undo=_delete_trial),
        Step(name="look", action=_await_boot, why="it only reads"),
        Step(name="clean", action=_delete_trial, why="the undo of boot does the same"),
        Step(name="judge", action=_record_result, why="what was found remains true"),
    ),
)

# Parts of the actions.


def _unchecked(fault: Problem | None) -> Problem:
    """Return the retryable problem for a verification that could not be carried out."""
    if fault is None:
        return problem("check_failed", "the vault reported no reason", retryable=True)
    return replace(
        fault, detail=f"the backup could not be verified: {fault.detail}", retryable=True
    )


async def _end_job(context: StepContext) -> None:
    journal = journal_of(context.operation)
    try:
        vault = vault_of(context, journal.target)
        await ask_vault(context, vault, EndJob(work=context.operation.id), Accepted)
    except NovacronError as error:
        log.info("the vault may still read %s: %s", journal.backup, error)


async def _trial(context: StepContext, journal: VerifyJournal) -> RestoreAsVm:
    """Return the command that live-restores an isolated copy of the backed-up VM."""
    request = ReadRecord(target=journal.target, vm=journal.vm, backup=journal.backup)
    answer = await ask_vault(context, vault_of(context, journal.target), request, RecordRead)
    record = msgspec.json.decode(answer.record, type=ArchivedVm)
    archived = record.vm
    tpm = encrypt_tpm(context.parts.encryptor, record.tpm_state) if record.tpm_state else None
    source = Source(series=series_id(journal.vm, journal.target), backup=journal.backup)
    vm = CreateVm(
        name=f"{archived.name[:NAME_PART]}-verify-{context.operation.id[-UNIQUE:]}",
        tenant=archived.tenant,
        labels={},
        spec=isolated_spec(archived.spec),
        by=Author(context.operation.by, trace=context.operation.trace),
    )
    if archived.spec.container is not None:
        seed, operation = Seed(hostname="verify", env=record.env), context.operation
        seed_id, encryptor = operation.id.replace("op-", "seed-", 1), context.parts.encryptor
        vm = replace(vm, seed=sealed(encryptor, seed_id, vm.tenant, seed, operation.created_at))
    course = Course(
        steps=RESTORING.names,
        no_return=RESTORING.no_return,
        follows=True,
        parent=context.operation.id,
    )
    return RestoreAsVm(
        source=source, vm=vm, course=course, uefi_variables=archived.uefi_variables, tpm=tpm
    )


def _why_no_trial(context: StepContext, journal: VerifyJournal) -> str:
    error = context.error_of(journal.restore)
    why = f"see {journal.restore}" if error is None else error.detail
    return f"cannot create a test VM from the backup: {why}"


async def _has_booted(context: StepContext, vm: Vm) -> bool:
    """Return whether the guest agent answers, or the serial console shows a finished boot."""
    if vm.status.node is None:
        return False
    try:
        answer = await context.nodes.ask(vm.status.node, _query(context, vm, QueryKind.GUEST))
        if unpack(answer, GuestAnswer).facts is not None:
            return True
        console = await context.nodes.ask(
            vm.status.node, _query(context, vm, QueryKind.CONSOLE_LOG)
        )
    except NovacronError:
        return False  # The next poll asks again.
    return SIGNS_OF_LIFE.search(console) is not None


def _query(context: StepContext, vm: Vm, kind: QueryKind) -> Query:
    return Query(
        id=f"{context.operation.id}-{kind.value}",
        kind=kind,
        vm_id=vm.id,
        domain_name=vm.domain_name,
        offset=-CONSOLE_BYTES,
        limit_bytes=CONSOLE_BYTES,
    )


async def _store_screenshot(context: StepContext, journal: VerifyJournal, vm: Vm) -> str:
    """Store a screenshot in the target, best effort; return its name, or empty on failure."""
    name = f"{journal.backup}.png"
    try:
        png = await context.parts.screenshot(vm)
        request = KeepFile(
            target=journal.target, kind=SCREENSHOTS, name=name, data=png, keep=SCREENSHOTS_RETAINED
        )
        await ask_vault(context, vault_of(context, journal.target), request, Accepted)
    except NovacronError as error:
        log.warning("there is no screenshot of %s: %s", vm.name, error)
        return ""
    return name
