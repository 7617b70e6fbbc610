"""Lists events, and follows them without a gap."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from controlplane.services.authentication import still_holds
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.history.event_filters import event_kinds, kind_errors
from controlplane.services.history.event_range import (
    EventRange,
    check_reach,
    newest_entries,
    page_start,
    range_after,
)
from controlplane.services.object_feed import permission_of, resumed_revision
from controlplane.services.pages import walk
from controlplane.services.revisions import epoch_of, present, seq_after
from controlplane.services.schemas.requests import EventQuery
from controlplane.services.schemas.views import (
    EventList,
    ProgressFrameView,
    event_view,
    progress_frame_view,
)
from controlplane.services.scope import authorize, needs, object_ids, owners_seen, scope_fingerprint
from controlplane.store.history_filter import EntryFilter, owner_of
from controlplane.telemetry.progress import ProgressFrame
from shared.errors import FieldError, HistoryGone, ValidationFailed
from shared.records.history_entries import Event

# Events sent to a follower at once; a slow follower holds no more than this in memory.
FOLLOW_STEP = 100


class Start(Struct, frozen=True):
    """The ``seq`` after which a follower's events start, and the revision for its objects.

    ``gap``: some of the requested events, or changes of objects, are missing.
    """

    seq: int
    revision: int
    gap: bool


@needs(Permission.EVENTS_READ)
async def list_events(context: Context, principal: Principal, query: EventQuery) -> EventList:
    """Return a page of events, oldest first: those after ``since`` only, or the ``last`` ones.

    Raises Forbidden, ValidationFailed, CursorExpired, Unavailable, HistoryGone.
    """
    if query.objects:
        message = "is only for event streams (Accept: text/event-stream)"
        raise ValidationFailed((FieldError("/objects", "not_allowed", message),))
    if query.last is not None:
        return await _last_events(context, principal, query, query.last)
    filters = (scope_fingerprint(principal), query.since, query.object, query.kind)
    objects = object_ids(context, principal, query.object)
    here = walk(context.state, query.cursor, *filters, objects=objects)
    since = await page_start(context, here, query.since)
    wanted = _wanted(principal, query, here.objects, since, query.limit, here.at.seq)
    event_range = await range_after(context, wanted)
    epoch = epoch_of(context.state)
    return EventList(
        items=tuple(event_view(event, epoch) for event in events_of(event_range)),
        next_cursor=None if event_range.complete else here.cursor(str(event_range.seq)),
        revision=str(here.at),
    )


@needs(Permission.EVENTS_READ)
async def start(context: Context, principal: Principal, query: EventQuery) -> Start:
    """Return the position at which a follower starts: after ``since``, or now.

    If ``since`` is from before a restore, or too old for this replica, the follower starts now and
    gets ``gap``, so that it lists everything again. Raises Forbidden, ValidationFailed; Unavailable
    while this replica has not read the revision from which a follower of objects continues.
    """
    if query.last is not None:
        raise _last_refused(
            "cannot be used while following events: the stream starts now, or after since"
        )
    for permission in _needed(context, query):
        authorize(principal, permission)
    errors = kind_errors("/kind", query.kind, event_kinds(of_cluster=owners_seen(principal).cell))
    # A follower of objects or progress may use such a kind to get no events.
    if errors and not _needed(context, query):
        raise ValidationFailed(tuple(errors))
    state = context.state
    if query.since is None:
        return Start(state.last_seq, state.revision, gap=False)
    revision: int | None = 0
    try:
        since = seq_after(state, query.since, "since")
        if query.objects:
            revision = await resumed_revision(context, principal.account, query.since)
        await check_reach(context, since)
    except HistoryGone:
        revision = None
    except ValidationFailed as error:
        if any(fault.code != "expired" for fault in error.errors):
            raise
        revision = None
    if revision is None:
        return Start(state.last_seq, state.revision, gap=True)
    return Start(since, revision, gap=False)


def may_follow(context: Context, principal: Principal, query: EventQuery) -> bool:
    """Return whether a follower's login still allows all that it did at the start."""
    needed = [Permission.EVENTS_READ, *_needed(context, query)]
    if principal.sees_cell:
        needed.append(Permission.CLUSTER_READ)
    return still_holds(context, principal, *needed)


def _needed(context: Context, query: EventQuery) -> list[Permission]:
    """Return the permissions for all that a follower wants besides events."""
    needed = [permission_of(kind) for kind in query.objects]
    return [*needed, Permission.OPERATIONS_READ] if query.progress else needed


async def followed(
    context: Context,
    principal: Principal,
    query: EventQuery,
    objects: tuple[str, ...],
    since: int,
    until: int | None = None,
) -> EventRange:
    """Return a follower's next events; ``objects`` are the ids of the objects that it named.

    Does not check permissions.
    """
    wanted = _wanted(principal, query, objects, since, FOLLOW_STEP, until)
    return await range_after(context, wanted)


def events_of(event_range: EventRange) -> Iterable[Event]:
    return (entry for entry in event_range.entries if isinstance(entry, Event))


def shown_progress(
    context: Context,
    principal: Principal,
    objects: tuple[str, ...],
    frames: Sequence[ProgressFrame],
) -> list[ProgressFrameView]:
    """Return the frames that a follower requested and may see; finished operations have none."""
    owners = owners_seen(principal)
    found: list[ProgressFrameView] = []
    for frame in frames:
        stored = context.state.operations.get(frame.operation)
        if stored is None:
            continue
        operation = stored.record
        if not owners.include(owner_of(operation.tenant, operation.kind)):
            continue
        if not objects or operation.target in objects or operation.id in objects:
            found.append(progress_frame_view(frame, operation))
    return found


async def _last_events(
    context: Context, principal: Principal, query: EventQuery, count: int
) -> EventList:
    """Return the newest events; a client that follows from the answer's revision misses none."""
    if query.since is not None or query.cursor is not None:
        raise _last_refused("cannot be combined with since or cursor")
    at = present(context.state)
    objects = object_ids(context, principal, query.object)
    wanted = _wanted(principal, query, objects, 0, count, at.seq)
    found = await newest_entries(context, wanted)
    items = tuple(event_view(event, at.epoch) for event in found if isinstance(event, Event))
    return EventList(items=items, next_cursor=None, revision=str(at))


def _last_refused(message: str) -> ValidationFailed:
    return ValidationFailed((FieldError("/last", "not_allowed", message),))


def _wanted(
    principal: Principal,
    query: EventQuery,
    objects: tuple[str, ...],
    since: int,
    limit: int,
    until: int | None = None,
) -> EntryFilter:
    return EntryFilter(
        owners=owners_seen(principal),
        since=since,
        until=until,
        objects=objects,
        names=query.object,
        kinds=query.kind,
        limit=limit,
    )
