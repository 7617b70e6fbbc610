"""Lists and exports audit records, and verifies that none is missing or was changed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from functools import partial

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.audit_chain import ChainCheck
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.history.event_range import newest_entries, page_start, range_after
from controlplane.services.pages import Walk, walk
from controlplane.services.revisions import epoch_of, present, seq_after
from controlplane.services.schemas.audit_views import AuditList, audit_view
from controlplane.services.schemas.requests import AuditExportQuery, AuditQuery
from controlplane.services.scope import needs, object_ids, owners_seen, scope_fingerprint
from controlplane.store.audit_archive import AuditPage
from controlplane.store.history_filter import EntryFilter, EntryType
from controlplane.store.keys import COMMIT_MARKER
from shared.errors import FieldError, HistoryGone, Unavailable, ValidationFailed
from shared.records.coordination import Applied
from shared.records.history_entries import AuditRecord, HistoryEntry
from shared.runtime.codec import to_json, unpack

# Records in one piece of an export: about 300 KB.
EXPORTED_AT_ONCE = 500
# The watch brings a commit within milliseconds.
CATCH_UP_S = 3.0


class AuditFault(Struct, frozen=True):
    """A record that is missing or was changed, by its ``seq``."""

    seq: int
    message: str


class AuditVerification(Struct, frozen=True, kw_only=True):
    """The result of a check of this replica's audit records, in the ``seq`` range that they cover.

    ``complete``: no problem was found in ``checked`` records. ``chain`` is the last hash: record it
    to prove later that nothing before it has changed.
    """

    complete: bool
    checked: int
    from_: int = msgspec.field(name="from")
    until: int
    faults: tuple[AuditFault, ...]
    chain: str


@needs(Permission.AUDIT_READ)
async def list_audit_records(
    context: Context, principal: Principal, query: AuditQuery
) -> AuditList:
    """Return a page of audit records, oldest first: those after ``since``, or the ``last`` ones.

    Raises Forbidden, ValidationFailed, CursorExpired, Unavailable, HistoryGone.
    """
    if query.last is not None:
        return await _last_records(context, principal, query, query.last)
    filters = ("audit", scope_fingerprint(principal), query.since, query.object, query.action)
    objects = object_ids(context, principal, query.object)
    here = walk(context.state, query.cursor, *filters, objects=objects)
    wanted = EntryFilter(
        type=EntryType.AUDIT,
        owners=owners_seen(principal),
        since=await _start(context, here, query.since),
        until=here.at.seq,
        objects=here.objects,
        names=query.object,
        kinds=query.action,
        limit=query.limit,
    )
    event_range = await range_after(context, wanted)
    epoch = epoch_of(context.state)
    found = (entry for entry in event_range.entries if isinstance(entry, AuditRecord))
    return AuditList(
        items=tuple(audit_view(record, epoch) for record in found),
        next_cursor=None if event_range.complete else here.cursor(str(event_range.seq)),
        revision=str(here.at),
    )


async def _last_records(
    context: Context, principal: Principal, query: AuditQuery, count: int
) -> AuditList:
    if query.since is not None or query.cursor is not None:
        fault = FieldError("/last", "not_allowed", "cannot be combined with since or cursor")
        raise ValidationFailed((fault,))
    at = present(context.state)
    wanted = EntryFilter(
        type=EntryType.AUDIT,
        owners=owners_seen(principal),
        until=at.seq,
        objects=object_ids(context, principal, query.object),
        names=query.object,
        kinds=query.action,
        limit=count,
    )
    found = await newest_entries(context, wanted)
    items = tuple(audit_view(each, at.epoch) for each in found if isinstance(each, AuditRecord))
    return AuditList(items=items, next_cursor=None, revision=str(at))


async def _start(context: Context, here: Walk, since: str | None) -> int:
    """Return the ``seq`` after which a page begins; the archive reaches further back than events.

    Raises ValidationFailed, HistoryGone.
    """
    try:
        return await page_start(context, here, since)
    except HistoryGone:
        seq = 0 if since is None else seq_after(context.state, since, "since")
        if not await context.history.has_archived(seq + 1):
            raise
        return seq


@needs(Permission.AUDIT_READ)
async def export_audit_records(
    context: Context, principal: Principal, query: AuditExportQuery
) -> AsyncGenerator[bytes]:
    """Return all matching audit records up to now, one JSON object a line, oldest first.

    Raises Forbidden, ValidationFailed, HistoryGone; the stream raises Unavailable.
    """
    wanted = EntryFilter(
        type=EntryType.AUDIT,
        owners=owners_seen(principal),
        since=await _start(context, walk(context.state, None), query.since),
        until=context.state.last_seq,
        objects=object_ids(context, principal, query.object),
        names=query.object,
        kinds=query.action,
        limit=EXPORTED_AT_ONCE,
    )
    return _lines(context, wanted)


async def _lines(context: Context, wanted: EntryFilter) -> AsyncGenerator[bytes]:
    epoch = epoch_of(context.state)
    while True:
        found = await range_after(context, wanted)
        records = (entry for entry in found.entries if isinstance(entry, AuditRecord))
        lines = b"".join(to_json(audit_view(record, epoch)) + b"\n" for record in records)
        if lines:
            yield lines
        if found.complete:
            return
        wanted = replace(wanted, since=found.seq)


@needs(Permission.AUDIT_READ, Permission.CLUSTER_READ)
async def verify_audit_records(context: Context, principal: Principal) -> AuditVerification:
    """Check the chain of all audit records that this replica has, against its end in etcd.

    Raises Forbidden unless the caller may read the whole cluster's records; Unavailable; Overloaded
    while another check runs.
    """
    marker = await _commit_marker(context)
    # What etcd still holds. It may be trimmed from now on, once a majority has copied it.
    recent = dict(context.state.history)
    if await context.history.copied_seq() + 1 < min(recent, default=0):
        raise Unavailable("this replica is still copying older history: try again in a minute")
    with context.history.one_check():
        return await _Verification(context, marker, recent).run()


async def _commit_marker(context: Context) -> Applied:
    """Return the commit marker, once this replica has read all commits up to it."""
    found = await context.store.get(COMMIT_MARKER)
    state = context.state
    marker = Applied(group="", seq=0) if found is None else unpack(found.value, Applied)
    try:
        async with asyncio.timeout(CATCH_UP_S):
            while state.last_seq < marker.seq:
                await state.changes.wait()
    except TimeoutError:
        raise Unavailable("this replica has not read the newest changes yet: try again") from None
    return marker


class _Verification:
    """One pass over archive, SQLite and memory, up to the end of the chain at its beginning."""

    def __init__(self, context: Context, marker: Applied, recent: dict[int, HistoryEntry]) -> None:
        self._context = context
        self._end = marker.audit
        self._last = marker.seq
        self._check = ChainCheck()
        # Copies must be equal to these.
        self._recent = {
            seq: entry
            for seq, entry in recent.items()
            if isinstance(entry, AuditRecord) and seq <= marker.seq
        }

    async def run(self) -> AuditVerification:
        history, check = self._context.history, self._check
        expired = await history.expired_audit()
        after = 0
        if expired is not None:
            after, check.last = expired.seq, expired.end
        while (page := await history.audit_page(after)) is not None:
            await self._context.offload(partial(self._take, page))
            after = page.last
        for seq in sorted(self._recent):
            check.take(self._recent[seq])
        check.finish(self._end)
        await self._check_restarts(0 if expired is None else expired.seq)
        return AuditVerification(
            complete=not check.faults,
            checked=check.checked,
            from_=check.first_seq,
            until=0 if check.last is None else check.last.seq,
            faults=tuple(AuditFault(fault.seq, fault.message) for fault in check.faults),
            chain="" if check.last is None else check.last.link.hex(),
        )

    def _take(self, page: AuditPage) -> None:
        for fault in page.faults:
            self._check.fault(fault.seq, fault.message)
        for record in page.records:
            if record.seq > self._last:
                if record.seq > self._context.state.last_seq:
                    self._check.fault(record.seq, "it was inserted: it never existed in etcd")
                continue
            cached = self._recent.pop(record.seq, record)
            if cached != record:
                self._check.fault(record.seq, "its copy differs from the record in etcd")
            self._check.take(cached)

    async def _check_restarts(self, expired_seq: int) -> None:
        """Check that the ends of earlier chains are what the restores after them name."""
        for restart in self._check.restarts:
            if restart.previous <= expired_seq:
                continue
            page = await self._context.history.audit_page(restart.previous - 1)
            found = None if page is None or not page.records else page.records[0]
            if found is None or (found.seq, found.link) != (restart.previous, restart.link):
                self._check.fault(
                    restart.previous,
                    f"the restore at {restart.seq} continued after it, but it is missing or was "
                    "modified",
                )
