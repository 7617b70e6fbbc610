"""Asks an import's source, through its vault, and waits for one that is away."""

from __future__ import annotations

from datetime import timedelta
from typing import TypeVar

from controlplane.commands.sagas import note_delay
from controlplane.features.imports.commands.status import (
    NO_ANSWER,
    archived,
    import_id_of,
    source_of,
)
from controlplane.sagas.context import Outcome, StepContext, StepFailed, Writes
from controlplane.sagas.vault_jobs import ask_vault, poll_again, vault_of
from shared.derived.problems import problem
from shared.errors import NovacronError, StateConflict
from shared.messages.protocol import MigrationProgress
from shared.messages.source_calls import (
    CopyDisks,
    Decided,
    GuestsSeen,
    InspectGuests,
    ListVms,
    LockGuest,
    ReleaseGuest,
    VmsFound,
)
from shared.messages.source_vms import FoundVm, OldGuest, OldPower
from shared.messages.vault import Accepted, EndJob, Stage, VaultAnswer, VaultJobState, VaultRequest
from shared.model import StepState
from shared.records.imports import Import, ImportSource
from shared.runtime.codec import to_json

A = TypeVar("A", bound=VaultAnswer)

# A vault that is asked to end its work does so at once; one that is away has none afterwards.
END_LIMIT = timedelta(seconds=30)


class SourceCalls:
    """The calls of one look of a step. Make it before the step awaits anything.

    Its calls raise Unavailable without an answer, and StepFailed for a refusal.
    """

    def __init__(self, context: StepContext) -> None:
        state, operation = context.state, context.operation
        record, cluster = state.find(Import, import_id_of(operation)), state.cluster()
        stored = state.operations.get(operation.id)
        if record is None or cluster is None or stored is None or stored.record is not operation:
            raise StateConflict(f"{operation.id} has changed meanwhile")
        self._context = context
        self.record: Import = record
        self.source: ImportSource = source_of(state, record)
        self.decided: Decided = (cluster.epoch, stored.revision)

    async def ask(self, request: VaultRequest, kind: type[A]) -> A:
        vault = vault_of(self._context, self.source.target)
        return await ask_vault(self._context, vault, request, kind)

    async def look(self) -> OldGuest:
        """Return the old guest, once no earlier order for it is under way."""
        request = InspectGuests(
            place=self.source.place, keys=(self.record.key,), decided=self.decided
        )
        return self.guest_in(await self.ask(request, GuestsSeen))

    async def release(self, *, start: bool) -> OldGuest:
        """Unlock the old VM, and ``start`` it if it is off."""
        request = ReleaseGuest(
            place=self.source.place,
            key=self.record.key,
            decided=self.decided,
            start=start,
            autostart=self.record.autostart,
        )
        guest = self.guest_in(await self.ask(request, GuestsSeen))
        if guest.locked or (start and guest.power not in (OldPower.RUNNING, OldPower.PAUSED)):
            why = f"{self.source.name!r} says that it is {guest.power.value}"
            raise StepFailed(problem("old_not_started", why + " and locked" * guest.locked))
        return guest

    async def vm(self, request: ListVms | LockGuest) -> FoundVm:
        """Return the old VM as the answer to a request describes it."""
        vms = (await self.ask(request, VmsFound)).vms
        found = next((each for each in vms if each.key == self.record.key), None)
        if found is None:
            raise self._gone()
        return found

    def guest_in(self, seen: GuestsSeen) -> OldGuest:
        guest = seen.guests.get(self.record.key)
        if guest is None:
            raise self._gone()
        return guest

    def _gone(self) -> StepFailed:
        why = f"{self.source.name!r} no longer has the VM {self.record.old_name!r}"
        return StepFailed(problem("not_found", why))

    async def copy(self, backup: str, *, at_rest: bool) -> VaultJobState:
        """Return the state of a copy, which this begins once, and report how far it is."""
        request = CopyDisks(
            place=self.source.place,
            key=self.record.key,
            target=self.source.target,
            vm=self.record.id,
            backup=backup,
            disks=self.record.blueprint.disks,
            record=to_json(archived(self._context.state, self.record)),
            at_rest=at_rest,
        )
        state = await self.ask(request, VaultJobState)
        if state.stage is Stage.FAILED:
            raise StepFailed(state.problem or problem("copy_failed", "the vault gives no reason"))
        if state.stage is Stage.WORKING and state.bytes_done:
            _report(self._context, state)
        return state

    async def has_ended(self, backup: str) -> bool:
        """End a copy; return whether that is done, or not worth waiting for any longer."""
        try:
            await self.ask(EndJob(work=backup), Accepted)
        except StepFailed:
            return True
        except NovacronError:
            return self._context.is_over_limit(END_LIMIT)
        return True


async def waited_for(
    context: StepContext, error: NovacronError, limit: timedelta, advice: str = ""
) -> Outcome | None:
    """Wait for a source or vault that does not answer; None once that has taken ``limit``.

    The operation's note says why it waits, and the record's time since when.
    """
    operation = context.operation
    # An undo finds the note of the step that has failed, which lacks its advice.
    if not any(note.startswith(NO_ANSWER) and note.endswith(advice) for note in operation.notes):
        return Writes(note_delay("; ".join(filter(None, (f"{NO_ANSWER}: {error}", advice)))))
    if context.parts.clock.now() - max(operation.updated_at, context.parts.since) > limit:
        return None
    return await poll_again(str(error))


def is_waiting(context: StepContext) -> bool:
    """Return whether the operation says that it waits for an answer."""
    return any(note.startswith(NO_ANSWER) for note in context.operation.notes)


def _report(context: StepContext, state: VaultJobState) -> None:
    steps = context.operation.steps
    began = next(step.at for step in steps if step.state is StepState.RUNNING)
    assert began is not None, "a step that runs has its time"
    took_s = (context.parts.clock.now() - began).total_seconds()
    done, total = state.bytes_done, max(state.bytes_total, state.bytes_done)
    context.parts.progress(
        MigrationProgress(
            operation=context.operation.id,
            percent=100 * done / total,
            eta_s=max(0.0, took_s * (total - done) / done),
            bytes_done=done,
            bytes_total=total,
        )
    )
