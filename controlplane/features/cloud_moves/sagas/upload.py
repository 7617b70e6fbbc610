"""Defines the steps that turn a backup into an image at a cloud.

The leader creates each snapshot and image, and records it before the vault writes to it. No step
deletes one: the cloud's loop does that once the operation has ended.
"""

from __future__ import annotations

import asyncio
import functools
from datetime import timedelta

from controlplane.commands.sagas import note_delay, unchanged
from controlplane.commands.transaction import Transaction
from controlplane.features.cloud_moves.commands.departures import journal_of, with_journal
from controlplane.features.clouds.sagas import CloudCalls
from controlplane.sagas.context import Act, Done, Outcome, StepContext, StepFailed, Waits, Writes
from controlplane.sagas.vault_jobs import ask_vault, await_answer, is_waiting, poll_again, vault_of
from shared.derived.problems import problem, problem_of
from shared.errors import CloudRefused, NovacronError, Unavailable
from shared.messages.vault import Accepted, EndJob, Stage, UploadDisks, VaultJobState
from shared.model import Operation
from shared.providers.port import NewImage, NewUpload
from shared.records.clouds import Artifact, ArtifactKind, Cloud

# How long vault or provider may fail to answer. A migrating guest is down meanwhile.
UNREACHABLE_LIMIT = timedelta(minutes=10)
# An upload that a lost connection has ended is repeated this often.
FAILURES_MAX = 5
# How long a provider may take to complete a snapshot or an image.
READY_LIMIT = timedelta(hours=2)
# Each poll of a pending snapshot or image is a request to the provider.
READY_POLL_S = 5.0
# The vault also ends a job that nobody polls.
END_LIMIT = timedelta(seconds=30)


def calls_of(context: StepContext) -> CloudCalls:
    return CloudCalls(context, context.state.find(Cloud, journal_of(context.operation).to.cloud))


def patient(action: Act) -> Act:
    """Let a step wait for an unreachable vault or provider, and fail on a refusal."""

    @functools.wraps(action)
    async def step(context: StepContext) -> Outcome:
        try:
            outcome = await action(context)
        except CloudRefused as refusal:
            raise StepFailed(problem(refusal.code, f"the cloud refused: {refusal}")) from refusal
        except Unavailable as error:
            if waits := await await_answer(context, error, UNREACHABLE_LIMIT):
                return waits
            raise StepFailed(problem_of(error)) from error
        return Writes(note_delay("")) if is_waiting(context) else outcome

    return step


@patient
async def upload(context: StepContext) -> Outcome:
    """Have the vault write each disk into a snapshot or an image."""
    journal, calls = journal_of(context.operation), calls_of(context)
    for disk, size_gib in journal.to.disks_gib:
        if all(artifact.disk != disk for artifact in calls.artifacts):
            calls.check_transferable()
            new = NewUpload(tag=calls.tag, disk=disk, size_gib=size_gib, uefi=journal.to.uefi)
            await calls.record(await calls.api.begin_upload(new), vm=journal.new_vm)
    request = UploadDisks(
        target=journal.target,
        vm=journal.vm,
        backup=journal.backup,
        work=context.operation.id,
        account=calls.account,
        artifacts={artifact.disk: artifact.id for artifact in calls.artifacts},
    )
    job = await ask_vault(context, vault_of(context, journal.target), request, VaultJobState)
    if job.stage is Stage.DONE:
        return Done(unchanged)
    if job.stage is Stage.FAILED:
        fault = job.problem or problem("upload_failed", "the vault reported no reason")
        if not fault.retryable or journal.failures >= FAILURES_MAX:
            raise StepFailed(fault)
        return Writes(_count_failure)
    context.report_progress(job.bytes_done, job.bytes_total)
    return await poll_again("the vault is uploading the disks")


def _count_failure(transaction: Transaction, operation: Operation) -> Operation:
    return with_journal(operation, failures=journal_of(operation).failures + 1)


async def end_upload(context: StepContext) -> Outcome:
    try:
        vault = vault_of(context, journal_of(context.operation).target)
        await ask_vault(context, vault, EndJob(work=context.operation.id), Accepted)
    except NovacronError as error:
        if not (isinstance(error, StepFailed) or context.is_over_limit(END_LIMIT)):
            return await poll_again("the vault does not respond")
    return Done(note_delay(""))


@patient
async def make_image(context: StepContext) -> Outcome:
    """Wait until the provider has a bootable image; at AWS, register one."""
    journal, calls = journal_of(context.operation), calls_of(context)
    if (image := image_of(calls)) is None:
        by_disk = {artifact.disk: artifact for artifact in calls.artifacts}
        snapshots = tuple(by_disk[disk] for disk, _ in journal.to.disks_gib)
        for snapshot in snapshots:
            if not await _is_ready(context, calls, snapshot):
                return await _poll_slowly(f"the provider is completing {snapshot.id}")
        calls.check_transferable()
        new = NewImage(tag=calls.tag, snapshots=snapshots, uefi=journal.to.uefi)
        image = await calls.api.register_image(new)
        await calls.record(image, vm=journal.new_vm)
    if await _is_ready(context, calls, image):
        return Done(unchanged)
    return await _poll_slowly(f"the provider is completing {image.id}")


def image_of(calls: CloudCalls) -> Artifact | None:
    return next((one for one in calls.artifacts if one.kind is ArtifactKind.IMAGE), None)


async def _is_ready(context: StepContext, calls: CloudCalls, artifact: Artifact) -> bool:
    """AWS may deny a new one for a while. Raises StepFailed."""
    found = await calls.api.artifact(artifact.kind, artifact.id)
    if found is not None and found.is_ready:
        return True
    why = "" if found is None else found.failure
    if why or context.is_over_limit(UNREACHABLE_LIMIT if found is None else READY_LIMIT):
        why = why or ("it does not exist" if found is None else "it is still pending")
        raise StepFailed(problem("upload_failed", f"{artifact.id} cannot be used: {why}"))
    return False


async def _poll_slowly(why: str) -> Outcome:
    await asyncio.sleep(READY_POLL_S)
    return Waits(why, has_paused=True)
