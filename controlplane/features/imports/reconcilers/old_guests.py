"""Asks import sources about old guests that must not run, or were left off. Runs on the leader.

A poll that cannot see a guest is recorded, as a finding. It raises no alert if the source does not
answer at all: many are switched off once their VMs have left.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from datetime import datetime, timedelta

from controlplane.commands.transaction import Author
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.features.imports.commands.old_guests import (
    NoteOldGuest,
    has_right_here,
    may_be_freed,
)
from controlplane.features.imports.commands.status import vm_of
from controlplane.features.imports.places import place_of
from controlplane.features.imports.reconcilers.sightings import Sightings
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import (
    LeadershipLost,
    NotFound,
    NovacronError,
    SourceFailed,
    SourceUnreachable,
    Unavailable,
)
from shared.messages.source_calls import Decided, GuestsSeen, InspectGuests
from shared.messages.source_vms import OldGuest, OldPower
from shared.messages.vault import VaultAnswer, VaultRequest
from shared.model import Operation
from shared.parts.import_sources import SourcePlace
from shared.records.backups import BackupTarget, Vault
from shared.records.imports import Import, ImportSource, Runs, SourceKind

log = logging.getLogger("controlplane.reconcilers.imports.old_guests")

# Each question is a login at the source.
ASK_EVERY = timedelta(seconds=30)
_NOT_SHOWN = (
    "the source cannot report its state: the VM may have been deleted, unregistered or hidden from "
    "the user, or its host may be disconnected"
)


class WatchOldGuests:
    name = "old guests of imports"
    period_s = 5.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        self._answered_at: dict[str, datetime] = {}
        self._overtaken: set[str] = set()
        self._sightings = Sightings()

    async def reconcile(self) -> None:
        state, now = self._term.state, self._term.clock.now()
        self._answered_at = {
            source: at for source, at in self._answered_at.items() if abs(now - at) < ASK_EVERY
        }
        by_source: dict[str, list[Import]] = defaultdict(list)
        for stored in state.all_of(Import):
            record = stored.record
            is_idle = state.find(Operation, record.operation) is None
            is_old = record.runs is Runs.OLD and record.old_runs_since is None
            is_unsettled = not is_old or has_right_here(state, record)
            if is_idle and is_unsettled and record.source not in self._answered_at:
                by_source[record.source].append(record)
        self._sightings.retain(
            {s.record.id for s in state.all_of(Import) if s.record.runs is Runs.NEW}
        )
        await asyncio.gather(*map(self._check, by_source.values()))

    async def _check(self, records: list[Import]) -> None:
        source = self._term.state.find(ImportSource, records[0].source)
        if source is None:
            return
        try:
            seen = await self._poll(source, records)
            for record in records:
                power = await self._news(source, record, seen.guests.get(record.key))
                if power is not None:
                    note = NoteOldGuest(record=record, power=power, by=Author("leader"))
                    await self._term.applier.submit(note)
            await self._note_sightings(source, records, seen)
        except LeadershipLost:
            raise
        except NovacronError as error:
            log.debug("import source %s will be queried again: %s", source.name, error)
            # A vault that still waits for the source has the answer for the next pass.
            if type(error) is Unavailable:
                return
        self._answered_at[source.id] = self._term.clock.now()

    async def _poll(self, source: ImportSource, records: list[Import]) -> GuestsSeen:
        try:
            request = InspectGuests(
                place=self._place(source),
                keys=tuple(record.key for record in records),
                uuids=tuple(record.blueprint.uuid for record in records),
            )
            await asyncio.gather(*(self._overtake_orders(source, record) for record in records))
            seen = await self._ask(source, request)
        except LeadershipLost:
            raise
        except NovacronError as error:
            await self._note_sightings(source, records, error)
            raise
        assert isinstance(seen, GuestsSeen), "each request has one kind of answer"
        return seen

    async def _note_sightings(
        self, source: ImportSource, records: list[Import], answer: GuestsSeen | NovacronError
    ) -> None:
        # Files never tell that a guest is off.
        if source.kind is SourceKind.FILES or not has_level(self._term.state, REVIEW_LEVEL):
            return
        now, sightings = self._term.clock.now(), self._sightings
        for record in (record for record in records if record.runs is Runs.NEW):
            if isinstance(answer, NovacronError):
                is_silent = isinstance(answer, Unavailable)
                note = sightings.missed(record, now, str(answer), is_silent=is_silent)
            elif (guest := answer.guests.get(record.key)) and guest.power is OldPower.UNKNOWN:
                note = sightings.missed(record, now, _NOT_SHOWN, is_silent=False)
            else:
                note = sightings.seen(record, now, is_off=not guest or guest.power is OldPower.OFF)
            if note is not None:
                await self._term.applier.submit(note)

    async def _news(
        self, source: ImportSource, record: Import, guest: OldGuest | None
    ) -> OldPower | None:
        """Return what has to be recorded of an old guest; None if nothing."""
        if guest is not None and guest.power in (OldPower.RUNNING, OldPower.PAUSED):
            has_alert = record.old_runs_since is not None
            is_known = has_alert and has_right_here(self._term.state, record)
            return None if is_known else OldPower.RUNNING
        if guest is not None and guest.power is OldPower.UNKNOWN:
            is_over = source.kind is SourceKind.FILES and record.old_runs_since is not None
            return OldPower.UNKNOWN if is_over else None
        vm = vm_of(self._term.state, record)
        # An old guest that has lost its lock may have taken over again, and have the newer data.
        if vm is not None and may_be_freed(vm) and (guest is None or guest.locked):
            is_off = guest is None or await self._is_locked_off(source, record)
            return OldPower.OFF if is_off else None
        return None if record.old_runs_since is None else OldPower.UNKNOWN

    async def _overtake_orders(self, source: ImportSource, record: Import) -> None:
        """Have the vault drop the orders from before a restore, once, for a VM that is held.

        A person may free the VM while its source is away; no such order may start the old guest
        when it is back. The vault takes note also of a request that does not reach the source.
        """
        vm, decided = vm_of(self._term.state, record), self._decided(record)
        if vm is None or not may_be_freed(vm) or decided is None or record.id in self._overtaken:
            return
        request = InspectGuests(place=self._place(source), keys=(record.key,), decided=decided)
        with contextlib.suppress(SourceUnreachable, SourceFailed):
            await self._ask(source, request)
        self._overtaken.add(record.id)

    def _place(self, source: ImportSource) -> SourcePlace:
        return place_of(self._term.state, self._term.encryptor, source)

    def _decided(self, record: Import) -> Decided | None:
        """Return the place of a request among all for an import; None if that has changed."""
        stored, cluster = self._term.state.get(Import, record.id), self._term.state.cluster()
        if stored is None or cluster is None or stored.record != record:
            return None
        return (cluster.epoch, stored.revision)

    async def _is_locked_off(self, source: ImportSource, record: Import) -> bool:
        """Check the old guest again, after any start order issued before the restore."""
        if (decided := self._decided(record)) is None:
            return False
        request = InspectGuests(place=self._place(source), keys=(record.key,), decided=decided)
        seen = await self._ask(source, request)
        assert isinstance(seen, GuestsSeen), "each request has one kind of answer"
        return all(guest.power is OldPower.OFF and guest.locked for guest in seen.guests.values())

    async def _ask(self, source: ImportSource, request: VaultRequest) -> VaultAnswer:
        target = self._term.state.find(BackupTarget, source.target)
        vault = None if target is None else self._term.state.find(Vault, target.vault)
        if vault is None:
            raise NotFound(f"the vault of import source {source.name!r} was removed")
        return await self._term.vaults(vault, request)
