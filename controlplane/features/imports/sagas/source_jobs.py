"""Calls from the import sagas to a source hypervisor.

All calls go through a vault. A request about the old guest's power or lock carries ``decided``, a
fencing token made of the cluster's epoch and the revision of the operation's record. The token lets
the vault reject a delayed request that a later decision has superseded.
"""

from __future__ import annotations

from datetime import timedelta
from typing import TypeVar

from msgspec.structs import replace

from controlplane.crypto.encryption import decrypt_tpm
from controlplane.features.clouds.sagas import CloudCalls
from controlplane.features.imports.commands.status import (
    archived,
    import_id_of,
    source_of,
)
from controlplane.features.imports.places import place_of
from controlplane.sagas.context import StepContext, StepFailed
from controlplane.sagas.vault_jobs import ask_vault, vault_of
from shared.derived.problems import problem, problem_of
from shared.errors import (
    CloudNotAsked,
    CloudRefused,
    CloudUnreachable,
    NovacronError,
    RecordUnreadable,
    StateConflict,
)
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
from shared.parts.import_sources import SourcePlace
from shared.records.clouds import Cloud
from shared.records.imports import Import, ImportSource
from shared.runtime.codec import to_json

A = TypeVar("A", bound=VaultAnswer)

# A reachable vault ends a job at once, and a vault that is down has no job when it returns.
END_LIMIT = timedelta(seconds=30)


class SourceCalls:
    """The calls to the source during one poll of a saga step.

    Create the instance before the step awaits anything, so that the fencing token matches the state
    on which the step decides. Calls raise Unavailable without an answer, and StepFailed if refused.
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

    @property
    def place(self) -> SourcePlace:
        try:
            return place_of(self._context.state, self._context.parts.encryptor, self.source)
        except RecordUnreadable as error:
            raise StepFailed(problem_of(error)) from error

    async def ask(self, request: VaultRequest, kind: type[A]) -> A:
        vault = vault_of(self._context, self.source.target)
        return await ask_vault(self._context, vault, request, kind)

    async def poll_guest(self) -> OldGuest:
        """Return the old guest's state, once no earlier request for the guest is in progress."""
        request = InspectGuests(
            place=self.place,
            keys=(self.record.key,),
            decided=self.decided,
            uuids=(self.record.blueprint.uuid,),
        )
        return self.guest_in(await self.ask(request, GuestsSeen))

    async def release(self, *, start: bool) -> OldGuest:
        """Unlock the old VM; with ``start``, also start its guest if it is off."""
        request = ReleaseGuest(
            place=self.place,
            key=self.record.key,
            decided=self.decided,
            start=start,
            autostart=self.record.autostart,
            uuid=self.record.blueprint.uuid,
        )
        guest = self.guest_in(await self.ask(request, GuestsSeen))
        if guest.locked or (start and guest.power not in (OldPower.RUNNING, OldPower.PAUSED)):
            why = f"{self.source.name!r} reports that it is {guest.power.value}"
            raise StepFailed(problem("old_not_started", why + " and locked" * guest.locked))
        return guest

    async def vm(self, request: ListVms | LockGuest) -> FoundVm:
        """Send a request, and return the old VM's description from the answer."""
        vms = (await self.ask(request, VmsFound)).vms
        found = next((vm for vm in vms if vm.key == self.record.key), None)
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
        """Start or poll a copy job, and report its progress. ``at_rest``: the guest is off."""
        record = archived(self._context.state, self.record)
        if (tpm := self.record.blueprint.tpm_state) is not None:
            record = replace(record, tpm_state=decrypt_tpm(self._context.parts.encryptor, tpm))
        request = CopyDisks(
            place=self.place,
            key=self.record.key,
            target=self.source.target,
            vm=self.record.id,
            backup=backup,
            disks=self.record.blueprint.disks,
            record=to_json(record),
            at_rest=at_rest,
            snapshots=await self.snapshots(),
        )
        state = await self.ask(request, VaultJobState)
        if state.stage is Stage.FAILED:
            raise StepFailed(
                state.problem or problem("copy_failed", "the vault reported no reason")
            )
        if state.stage is Stage.WORKING and state.bytes_done:
            _report(self._context, state)
        return state

    @property
    def cloud(self) -> CloudCalls | None:
        if not (name := self.source.cloud_name):
            return None
        return CloudCalls(self._context, self._context.state.named(Cloud, name))

    async def snapshots(self) -> dict[str, str]:
        """Return this operation's snapshots of an instance's disks; the first call takes them."""
        if (cloud := self.cloud) is None:
            return {}
        if not cloud.artifacts:
            cloud.check_transferable()
            try:
                made = await cloud.api.snapshot_disks(self.record.key, cloud.tag)
            except CloudNotAsked:
                raise
            except (CloudRefused, CloudUnreachable) as error:
                # After a lost answer, each repetition could leave more snapshots without a record.
                why = f"cloud {cloud.cloud.name} has not confirmed the snapshots: {error}"
                raise StepFailed(problem("source_failed", why)) from error
            await cloud.record(*made)
        snapshots = {artifact.disk: artifact.id for artifact in cloud.artifacts}
        if snapshots.keys() != {disk.ref for disk in self.record.blueprint.disks}:
            why = "the disks of the source VM have changed since they were listed: try again"
            raise StepFailed(problem("source_failed", why))
        return snapshots

    async def has_ended(self, backup: str) -> bool:
        """Ask the vault to end a copy job; return False if the request should be repeated."""
        try:
            await self.ask(EndJob(work=backup), Accepted)
        except StepFailed:
            return True
        except NovacronError:
            return self._context.is_over_limit(END_LIMIT)
        return True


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
