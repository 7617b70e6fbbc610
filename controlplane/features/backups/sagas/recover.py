"""The saga that recovers a target from a bucket: it follows the vault's download, and adopts it.

The request has handed key and passphrase to the vault, which keeps them in memory with the job.
"""

from __future__ import annotations

import logging
from datetime import timedelta

from msgspec.structs import replace

from controlplane.commands.sagas import Effect, UpdateJournal, unchanged
from controlplane.commands.transaction import Author, Command, Transaction
from controlplane.features.backups.commands.backup_targets import (
    SERIES_INDEXED_AT_ONCE,
    IndexBackups,
)
from controlplane.features.backups.commands.copies import RECOVER, registration
from controlplane.sagas.context import Done, Outcome, Saga, Step, StepContext, StepFailed
from controlplane.sagas.vault_jobs import poll_again
from shared.derived.problems import problem, problem_of
from shared.errors import NotFound, NovacronError
from shared.journals.backups import FetchJournal
from shared.messages.buckets import AdoptFetched, PollFetch
from shared.messages.vault import (
    EndJob,
    ForgetTarget,
    FoundSeries,
    Stage,
    TargetAdopted,
    VaultAnswer,
    VaultJobState,
    VaultRequest,
)
from shared.model import Operation
from shared.records.backups import BackupSeries, BackupTarget, Vault

log = logging.getLogger("controlplane.sagas.recover")

# The vault opens the repository of each VM, some 5 in a second.
ADOPT_LIMIT_S = 900.0
# For a silent vault, at the end. During the download, only the user or the deadline ends the wait.
END_LIMIT = timedelta(minutes=1)


async def _download(context: StepContext) -> Outcome:
    journal = _journal(context)
    lost = "the vault was restarted: repeat the command, which continues the download"
    state = await _ask(context, PollFetch(work=journal.work), lost)
    assert isinstance(state, VaultJobState), "the answer to this request"
    if state.stage is Stage.FAILED:
        raise StepFailed(state.problem or problem("unavailable", "the vault reported no reason"))
    if state.stage is Stage.DONE:
        return Done(unchanged)
    context.report_progress(state.bytes_done, state.bytes_total)
    return await poll_again("the vault is downloading")


async def _decide(context: StepContext) -> Outcome:
    """Pass the point of no return: a vault that has been asked to adopt cannot take it back."""
    known = context.state.find(BackupTarget, _journal(context).target)
    journal = replace(_journal(context), former_vault="" if known is None else known.vault)
    return Done(lambda _, operation: replace(operation, saga=journal))


async def _adopt(context: StepContext) -> Outcome:
    """After a refusal the saga goes on, and fails at its end."""
    try:
        await _take_over(context)
    except StepFailed as failed:
        fault = failed.problem
        return Done(lambda _, operation: replace(operation, error=fault))
    return Done(unchanged)


def _effect_of(command: Command[str]) -> Effect:
    def effect(transaction: Transaction, operation: Operation) -> Operation:
        command.decide(transaction)
        return operation

    return effect


async def _take_over(context: StepContext) -> None:
    """Adopt the directory. A repetition, also by another leader, has the same result."""
    journal = _journal(context)
    known, as_of = context.state.find(BackupTarget, journal.target), context.parts.clock.now()
    command = registration(journal, known, Author(context.operation.by))

    async def submit(part: Command[str]) -> None:
        """As a step of the saga, a command acts for the user, and is not held as automatic."""
        await context.parts.submit(
            UpdateJournal(operation_id=context.operation.id, step="adopt", effect=_effect_of(part))
        )

    otherwise = (
        f"the download is complete: novacron backup target adopt {journal.name} {journal.to}"
    )
    try:
        context.rehearse(_effect_of(command))
    except NovacronError as error:
        raise StepFailed(problem(error.code, f"{error}; {otherwise}")) from error
    request = AdoptFetched(work=journal.work, target=journal.target)
    found = await _ask(context, request, f"the vault was restarted; {otherwise}")
    assert isinstance(found, TargetAdopted), "the answer to this request"
    await submit(command)
    # The recovery point may be older than a VM's first backup.
    every = {
        it.vm: FoundSeries(vm=it.vm, vm_name=it.vm_name, tenant=it.tenant, backups=())
        for it in (stored.record for stored in context.state.all_of(BackupSeries))
        if it.target == journal.target
    } | {it.vm: it for it in found.series}
    for first in range(0, len(every), SERIES_INDEXED_AT_ONCE):
        series = tuple(every.values())[first : first + SERIES_INDEXED_AT_ONCE]
        await submit(IndexBackups(target_id=journal.target, series=series, as_of=as_of))
    former = context.state.find(Vault, journal.former_vault)
    if former is not None and former.id != journal.vault:
        try:
            await context.parts.vaults(former, ForgetTarget(target=journal.target))
        except NovacronError as error:
            log.warning("vault %s has not unregistered %s: %s", former.name, journal.name, error)


async def _end_job(context: StepContext) -> Outcome:
    """Let the vault forget the secrets. What has arrived stays, for a repetition."""
    journal = _journal(context)
    vault = context.state.find(Vault, journal.vault)
    try:
        if vault is not None:
            await context.parts.vaults(vault, EndJob(work=journal.work))
    except NovacronError as error:
        if not context.is_over_limit(END_LIMIT):
            return await poll_again(str(error))
        log.warning("the vault may still download to %s: %s", journal.to, error)
    return Done(unchanged)


RECOVERING = Saga(
    kind=RECOVER,
    steps=(
        Step(name="download", action=_download, undo=_end_job),
        Step(name="decide", action=_decide, why="it only writes the journal", no_return=True),
        Step(name="adopt", action=_adopt, why="it is past the point of no return"),
        Step(name="clean", action=_end_job, why="the undo of download does the same"),
    ),
)


def _journal(context: StepContext) -> FetchJournal:
    assert isinstance(context.operation.saga, FetchJournal), "a recovery's journal"
    return context.operation.saga


async def _ask(context: StepContext, request: VaultRequest, if_lost: str) -> VaultAnswer:
    """Return the vault's answer. Raises Unavailable, or StepFailed if it refuses."""
    vault = context.state.find(Vault, _journal(context).vault)
    if vault is None:
        raise StepFailed(problem("not_found", "the vault no longer exists"))
    try:
        if isinstance(request, AdoptFetched):
            return await context.parts.vaults(vault, request, ADOPT_LIMIT_S)
        return await context.parts.vaults(vault, request)
    except NotFound as error:
        raise StepFailed(problem("disconnected", if_lost, retryable=True)) from error
    except NovacronError as error:
        if error.retryable:
            raise
        raise StepFailed(problem_of(error)) from error
