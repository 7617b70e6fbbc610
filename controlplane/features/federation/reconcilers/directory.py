"""Joins and releases cells, and keeps their copies current: one task of the hub's leader a cell."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta
from itertools import chain, islice
from typing import Any, TypeVar

from msgspec import UNSET, Struct
from msgspec.structs import replace

from controlplane.commands.guard.holds import restore_hold
from controlplane.crypto.encryption import available
from controlplane.features.federation.assertions import assertion_for
from controlplane.features.federation.commands.cells import FEDERATION, ObserveCell, RemoveCell
from controlplane.features.federation.commands.membership import ReleaseCopies
from controlplane.features.federation.directory import hub_cell
from controlplane.features.federation.entries import Source, entry_of, shares_secrets
from controlplane.features.federation.hub_key import token_of
from controlplane.features.federation.member_calls import ask
from controlplane.features.federation.wire import (
    ENTRIES_MAX,
    STALE,
    BatchResult,
    DirectoryBatch,
    DirectoryEntry,
    JoinRequest,
    JoinResult,
    MembershipView,
    TrustedCas,
    directory_digest,
    is_tenant_id,
)
from controlplane.outbound.cells.ca_bundle import bundle_digest, certificates_in
from controlplane.outbound.cells.port import CellAddress, CellCalls
from controlplane.services.authentication import account_of
from controlplane.services.context import Context, Execute
from controlplane.services.identity.second_factor import secret_of
from controlplane.services.schemas.requests import NoBody
from controlplane.state.cluster_state import Changes, ClusterState
from shared.errors import LeadershipLost, NotMember, NovacronError, StateConflict
from shared.model import Record
from shared.records.cluster import Cluster
from shared.records.federation import (
    HUB_KEY,
    MEMBERSHIP,
    Cell,
    CellState,
    DirectoryNumber,
    HubKey,
    Membership,
)
from shared.records.identity import RANKS, Role, ServiceAccount, Tenant, User
from shared.records.sign_on import IdentityProvider

log = logging.getLogger(__name__)

Answer = TypeVar("Answer", bound=Struct)

# A cell that was unreachable, or was restored from a backup, is current again within 5 s.
PERIOD_S = 2.0
# Each refused call is an audit record in the cell.
REFUSED_PERIOD_S = 30.0
# An empty batch shows a member that its hub still knows it.
REPEAT_AFTER = timedelta(minutes=15)
# A burst of changes makes one directory.
PAUSE_S = 0.1
# A cell's record has them, at about 60 bytes each.
WITHHELD_MAX = 10_000
_SOURCES: tuple[type[Any], ...] = (Tenant, User, ServiceAccount)


class DirectoryChanges(Changes):
    """Wakes the loops only for what a directory is made of.

    ``version`` counts those changes, ``shared_version`` those that concern more than one entry.
    """

    version = 0
    shared_version = 0

    def observe(self, before: Record | None, after: Record | None) -> None:
        kind = type(after or before)
        if kind in (Tenant, IdentityProvider) or _settings(before) != _settings(after):
            self.shared_version += 1
        elif kind not in (User, ServiceAccount, Membership):
            return
        self.version += 1
        self.notify()


def _settings(record: Record | None) -> object:
    """Return what a directory depends on in the records of cells and of the cluster."""
    if isinstance(record, Cluster):
        return restore_hold(record)
    return _set(record) if isinstance(record, Cell) else None


def _set(cell: Any) -> object:
    return cell and (cell.name, cell.labels, cell.endpoints, cell.state)


async def keep_cells(
    state: ClusterState, context: Callable[[], Context], submit: Execute, changes: DirectoryChanges
) -> None:
    """Run a ``CellKeeper`` for each member, or finish leaving in a member, until cancelled."""
    kept = set[str]()
    async with asyncio.TaskGroup() as tasks:
        while True:
            for cell in (stored.record for stored in state.all_of(Cell)):
                if not cell.is_hub and cell.id not in kept:
                    kept.add(cell.id)
                    tasks.create_task(CellKeeper(context(), submit, changes, cell.id).run())
            membership = state.find(Membership, MEMBERSHIP)
            if membership is None or not membership.leaving:
                await changes.wait()
                continue
            try:
                await submit(ReleaseCopies())
            except LeadershipLost:
                raise
            except NovacronError as error:
                log.warning("cannot release the hub's accounts yet: %s", error)
                await asyncio.sleep(PERIOD_S)


class CellKeeper:
    """Brings one cell to the state of its record. It remembers nothing that it cannot ask again."""

    def __init__(
        self, context: Context, submit: Execute, changes: DirectoryChanges, cell_id: str
    ) -> None:
        self._context = context
        self._submit = submit
        self._changes = changes
        self._cell_id = cell_id
        # By id: the record that a digest was made of, and the digest; empty without an entry.
        self._cache: dict[str, tuple[Source, str]] = {}
        self._cached_at = -1
        # The digest of the directory that the cell is known to have.
        self._confirmed = ""
        self._sent_at: datetime | None = None
        # A version of the records, and the digest of their directory.
        self._digest = -1, ""

    async def run(self) -> None:
        """Visit the cell after each change and period, until it is deleted."""
        while self._context.state.get(Cell, self._cell_id) is not None:
            started_s, period_s = asyncio.get_running_loop().time(), PERIOD_S
            before = self._wanted()
            try:
                period_s = await self.visit()
            except LeadershipLost:
                raise
            except NovacronError as error:
                log.warning("cannot record the state of cell %s: %s", self._cell_id, error)
            await asyncio.sleep(PAUSE_S)
            with suppress(TimeoutError):
                async with asyncio.timeout_at(started_s + period_s):
                    while self._wanted() == before:
                        await self._changes.wait()
                        await asyncio.sleep(PAUSE_S)

    async def visit(self) -> float:
        """Take the next step; return the seconds until the next. Raises what committing raises."""
        cell = self._context.state.find(Cell, self._cell_id)
        if cell is None:
            return PERIOD_S
        seen, period_s = ObserveCell(cell_id=cell.id, was=cell.state), PERIOD_S
        try:
            if cell.state is CellState.JOINING:
                await self._join(cell)
                seen = replace(seen, state=CellState.JOINED, is_behind=True)
            elif cell.state is CellState.LEAVING:
                await self._ask(cell, "/actions/release", MembershipView, NoBody())
                raise NotMember(cell.name)
            else:
                seen = await self._update(cell, seen)
        except LeadershipLost:
            raise
        except NotMember as error:
            if cell.state is CellState.LEAVING:
                await self._submit(RemoveCell(cell_id=cell.id, at_once=True, by=FEDERATION))
                return PERIOD_S
            state = cell.state if cell.state is CellState.JOINING else CellState.LEFT
            seen = replace(seen, state=state, problem=str(error))
            # The first refusal may be that of a replica that has not read the join yet.
            period_s = REFUSED_PERIOD_S if cell.state is CellState.LEFT else PERIOD_S
        except NovacronError as error:
            is_behind = cell.state is CellState.LEAVING or self._is_behind()
            seen = replace(seen, problem=str(error), is_behind=is_behind)
            if cell.state is CellState.JOINING and isinstance(error, StateConflict):
                period_s = REFUSED_PERIOD_S
        await self._submit(seen)
        return period_s

    async def _join(self, cell: Cell) -> None:
        context = self._context
        hub, key = hub_cell(context.state), context.state.find(HubKey, HUB_KEY)
        assert hub is not None, "it is stored with the first cell"
        assert key is not None, "it is stored with the first cell"
        request = JoinRequest(
            secret=token_of(available(context.encryptor, "a hub"), cell),
            cell=cell.id,
            name=cell.name,
            labels=cell.labels,
            hub_cell_id=hub.cell_id,
            hub_name=hub.name,
            public=key.public.hex(),
        )
        await ask(context.ports[CellCalls], _address(cell), "/actions/join", JoinResult, request)

    async def _update(self, cell: Cell, seen: ObserveCell) -> ObserveCell:
        """Send the directory unless the cell has it, and return what the cell reports."""
        now = self._context.clock.now()
        if not self._is_behind():
            status = await self._ask(cell, "/membership", MembershipView)
            if (
                status.digest == self._confirmed
                and self._sent_at
                and now - self._sent_at < REPEAT_AFTER
            ):
                return await self._with_ca(cell, self._reported(seen, status), status)
        self._confirmed, self._sent_at = "", now
        number, digest = await self._send(seen)
        status = await self._ask(cell, "/membership", MembershipView)
        # A follower of the cell may answer from older records: the next visit will tell.
        self._confirmed = digest if status.digest == digest else ""
        seen = replace(self._reported(seen, status), is_behind=not self._confirmed)
        seen = await self._with_ca(cell, seen, status)
        return replace(seen, directory=number) if self._confirmed else seen

    async def _with_ca(self, cell: Cell, seen: ObserveCell, status: MembershipView) -> ObserveCell:
        """Adopt the CAs that a cell reports, and confirm them once they are stored."""
        reported = "".join(certificates_in(status.ca))
        if reported and bundle_digest(reported) != bundle_digest(cell.ca):
            return replace(seen, ca=reported, verified_with=cell.ca)
        if reported and status.ca_pending:
            try:
                await self._ask(cell, "/actions/confirm-ca", MembershipView, TrustedCas(ca=cell.ca))
            except StateConflict as error:
                return replace(seen, problem=str(error))
        return seen

    async def _send(self, seen: ObserveCell) -> tuple[DirectoryNumber, str]:
        """Send what the cell lacks; return the number and the digest of the directory it then has.

        The empty first batch makes the cell refuse all earlier ones that are still on their way.
        """
        cell = self._cell()
        batch = self._batch(cell, [])
        first = await self._ask(cell, "/directory", BatchResult, batch)
        has = first.inventory
        due: list[str] = []
        planned_at, wanted = -1, dict[str, str]()
        while True:
            cell = self._cell()
            if planned_at != self._changes.version:
                planned_at, wanted = self._changes.version, self._digests(cell)
                due = _due(wanted, has)
            if not due:
                return batch.number, directory_digest(wanted, batch)
            if len(due) > ENTRIES_MAX and cell.behind_since is None:
                await self._submit(replace(seen, is_behind=True))
                continue
            batch = self._batch(cell, due[:ENTRIES_MAX])
            if not first.takes_certain:
                entries = tuple(replace(entry, certain=UNSET) for entry in batch.entries)
                batch = replace(batch, entries=entries)
            applied = (await self._ask(cell, "/directory", BatchResult, batch)).applied
            if not 0 < applied <= len(batch.withdrawn) + len(batch.entries):
                raise StateConflict(f"cell {cell.name} has applied nothing of the directory")
            for hub_id in batch.withdrawn[:applied]:
                del has[hub_id]
            for entry in batch.entries[: max(0, applied - len(batch.withdrawn))]:
                has[entry.id] = entry.digest
            due = [hub_id for hub_id in due if has.get(hub_id) != wanted.get(hub_id)]

    def _cell(self) -> Cell:
        cell = self._context.state.find(Cell, self._cell_id)
        if cell is None or cell.state is CellState.LEAVING:
            raise StateConflict("the cell is being removed")
        return cell

    def _batch(self, cell: Cell, ids: list[str]) -> DirectoryBatch:
        """Return some entries as they are now, with the number of this moment."""
        state, hub = self._context.state, hub_cell(self._context.state)
        assert hub is not None, "the hub's record is deleted last"
        entries = {hub_id: self._entry(cell, hub_id) for hub_id in ids}
        return DirectoryBatch(
            number=DirectoryNumber(self._epoch(), state.revision),
            name=cell.name,
            hub_name=hub.name,
            labels=cell.labels,
            withdrawn=tuple(hub_id for hub_id, entry in entries.items() if entry is None),
            entries=tuple(filter(None, entries.values())),
        )

    def _entry(self, cell: Cell, hub_id: str) -> DirectoryEntry | None:
        state = self._context.state
        source = state.find(Tenant, hub_id) or account_of(state, hub_id)
        entry = None if source is None else entry_of(state, cell, source, self._epoch())
        if entry is None or not isinstance(source, User) or not shares_secrets(state, source):
            return entry
        factor, encryptor = source.second_factor, self._context.encryptor
        try:
            return replace(entry, secret=secret_of(encryptor, source.id, factor) if factor else "")
        except NovacronError as error:
            # One account must not hold up the revocations of others.
            log.warning("%s cannot log in at cell %s itself: %s", source.name, cell.name, error)
            return replace(entry, password="", logins=())

    def _digests(self, cell: Cell) -> dict[str, str]:
        """Return the digest of each entry, tenants first; only changed records are read again."""
        state, epoch = self._context.state, self._epoch()
        before = self._cache if self._cached_at == self._changes.shared_version else {}
        self._cache, self._cached_at = {}, self._changes.shared_version
        for stored in chain.from_iterable(map(state.all_of, _SOURCES)):
            source = stored.record
            cached = before.get(source.id)
            if cached is None or cached[0] is not source:
                entry = entry_of(state, cell, source, epoch)
                cached = source, "" if entry is None else entry.digest
            self._cache[source.id] = cached
        return {hub_id: digest for hub_id, (_, digest) in self._cache.items() if digest}

    def _is_behind(self) -> bool:
        return self._confirmed != self._wanted()[1]

    def _wanted(self) -> tuple[object, str]:
        """Return the cell's settings, and the digest of the directory that it should have."""
        cell = self._context.state.find(Cell, self._cell_id)
        if cell is None:
            return None, ""
        if self._digest[0] != self._changes.version:
            digest = directory_digest(self._digests(cell), self._batch(cell, []))
            self._digest = self._changes.version, digest
        return _set(cell), self._digest[1]

    def _reported(self, seen: ObserveCell, status: MembershipView) -> ObserveCell:
        """Believe a cell only about accounts that it was sent, and only that they have less."""
        state = self._context.state
        withheld = {
            hub_id: {
                place: role
                for place, role in roles.items()
                if role in RANKS and (not place or place in self._cache)
            }
            for hub_id, roles in islice(status.withheld.items(), WITHHELD_MAX)
            if hub_id in self._cache and account_of(state, hub_id) is not None
        }
        return replace(
            seen,
            state=CellState.JOINED,
            release=status.release,
            at_most=Role(status.at_most),
            withheld=withheld,
        )

    def _epoch(self) -> int:
        cluster = self._context.state.cluster()
        assert cluster is not None, "a hub has been bootstrapped"
        return cluster.epoch

    async def _ask(
        self, cell: Cell, path: str, kind: type[Answer], body: Struct | None = None
    ) -> Answer:
        assertion = assertion_for(self._context, cell, None)
        return await ask(
            self._context.ports[CellCalls], _address(cell), path, kind, body, assertion
        )


def _address(cell: Cell) -> CellAddress:
    return CellAddress(cell.name, cell.endpoints, cell.ca)


def _due(wanted: dict[str, str], has: dict[str, str]) -> list[str]:
    """Return the ids to send. Tenants precede their accounts, and what may revoke goes first."""

    def urgency(hub_id: str) -> int:
        if is_tenant_id(hub_id):
            return 0
        if hub_id not in wanted:
            return 1
        is_changed = hub_id in has and has[hub_id] != wanted[hub_id] + STALE
        return 2 if is_changed else 3

    differing = (hub_id for hub_id in {**wanted, **has} if wanted.get(hub_id) != has.get(hub_id))
    return sorted(differing, key=urgency)
