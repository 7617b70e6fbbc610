"""Lists the dead letters of webhooks, and has events sent again."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.features.webhooks.commands.webhooks import (
    ReplayEvents,
    ReplaySince,
    listed_letters,
)
from controlplane.features.webhooks.services.selection import selection_of
from controlplane.features.webhooks.services.webhooks import (
    WEBHOOKS,
    WRITES,
    WebhookView,
    check_reads_events,
)
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.history.earlier_names import with_name
from controlplane.services.resources.named_resources import find_item, find_seen, item_after
from controlplane.services.revisions import epoch_of, event_id, seq_after
from controlplane.services.schemas.requests import Since
from controlplane.services.scope import needs, shown
from controlplane.store.history import time_of
from controlplane.store.history_reader import HistoryReader
from shared.errors import FieldError, NotFound, ValidationFailed
from shared.records.history_entries import Event, HistoryEntry
from shared.records.webhooks import GAP, DeadLetters, FailedDelivery, Form, Position, Webhook

# Each is looked up in history while the caller waits.
EVENTS_MAX = 100
# Ten years: history is far shorter, and a date can be computed from it.
LAST_MAX_S = 3650 * 86400


class Replay(Struct, frozen=True, kw_only=True):
    """The events to resend, with the same ids; specify one of these.

    All events ``since`` a time or of the ``last_s`` seconds; some ``events`` by their ids, which
    may be dead letters; or all ``dead_letters``. A chat can only replay by time.
    """

    since: Annotated[datetime, Meta(tz=True)] | None = None
    last_s: Annotated[float, Meta(ge=1, le=LAST_MAX_S)] | None = None
    events: Annotated[tuple[Since, ...], Meta(max_length=EVENTS_MAX)] = ()
    dead_letters: bool = False


class DeadLetterView(Struct, frozen=True, kw_only=True):
    """``id`` is the event's. Its ``kind`` and object are null if this replica's history lacks it.

    ``at`` is the time of the last attempt, and ``status`` the receiver's HTTP status then, if any.
    """

    id: str
    kind: str | None
    object: str | None
    object_name: str | None
    at: datetime
    tries: int
    why: str
    status: int | None


class DeadLetterList(Struct, frozen=True, kw_only=True):
    """Dead letters of the last 30 days, oldest first; at most the newest 1,000."""

    items: tuple[DeadLetterView, ...]


@needs(WEBHOOKS.reads, Permission.EVENTS_READ)
async def list_dead_letters(
    context: Context, principal: Principal, reference: str
) -> DeadLetterList:
    """Return what a webhook has refused for good. Raises Forbidden, NotFound, Unavailable."""
    webhook = find_seen(context, principal, WEBHOOKS, reference).record
    check_reads_events(context, principal, webhook.tenant)
    letters = _letters(context, webhook)
    return DeadLetterList(items=tuple([await _letter_view(context, letter) for letter in letters]))


@needs(WRITES, Permission.EVENTS_READ)
async def replay_webhook(
    context: Context, principal: Principal, reference: str, replay: Replay
) -> WebhookView:
    """Have the leader send events again, and return the webhook.

    Raises Forbidden, NotFound, ValidationFailed, StateConflict, Unavailable if history cannot be
    read, and what committing raises.
    """
    webhook = find_item(context, principal, WEBHOOKS, reference).record
    check_reads_events(context, principal, webhook.tenant)
    now, by = context.clock.now(), principal.author
    _check(replay, webhook, now)
    since = replay.since if replay.last_s is None else now - timedelta(seconds=replay.last_s)
    if since is not None:
        position = await position_at(context, since)
        await context.execute(ReplaySince(webhook_id=webhook.id, since=position, by=by))
    else:
        seqs = await _seqs(context, webhook, replay.events)
        await context.execute(
            ReplayEvents(webhook_id=webhook.id, seqs=seqs, dead_letters=replay.dead_letters, by=by)
        )
    return item_after(context, WEBHOOKS, webhook.id)


async def position_at(context: Context, since: datetime) -> Position:
    """Return the position after the last entry from before a time. Raises Unavailable.

    It lies before entries that no replica has, if they may be later: the leader then sends a gap.
    """
    reader, low, high = _reader(context), 0, context.state.last_seq
    # Other replicas are asked only if this one's copy begins too late.
    oldest = await _own_entry(context, (await context.history.reach()).first)
    if oldest is not None and time_of(oldest) < since:
        low = min(oldest.seq, high)
    while low < high:
        middle = (low + high) // 2
        found = await reader.next(middle, middle + 1) or await reader.next(middle, high)
        if found and time_of(found[0]) < since:
            low = found[0].seq
        else:
            high = middle
    return Position(low, since)


def _check(replay: Replay, webhook: Webhook, now: datetime) -> None:
    faults = []
    given = [name for name in Replay.__struct_fields__ if getattr(replay, name)]
    if len(given) != 1:
        message = "specify exactly one of since, last_s, events and dead_letters"
        code = "not_allowed" if given else "missing"
        faults.append(FieldError(f"/{given[-1] if given else 'since'}", code, message))
    if replay.since is not None and not now - timedelta(seconds=LAST_MAX_S) <= replay.since <= now:
        faults.append(FieldError("/since", "not_allowed", "must be within the last ten years"))
    if webhook.form is not Form.STANDARD and (replay.events or replay.dead_letters):
        message = "chat messages combine several events: replay by time instead"
        faults.append(FieldError(f"/{given[-1]}", "not_allowed", message))
    if faults:
        raise ValidationFailed(tuple(faults))


async def _seqs(context: Context, webhook: Webhook, ids: tuple[str, ...]) -> tuple[int, ...]:
    """Return the ``seq`` of events or dead letters. Raises ValidationFailed, NotFound."""
    state, seqs, faults = context.state, dict[str, int](), list[FieldError]()
    for index, each in enumerate(ids):
        try:
            seqs[each] = seq_after(state, each, f"events/{index}")
        except ValidationFailed:
            example = event_id(epoch_of(state), 17)
            message = (
                f"must be an event id as currently shown by novacron events, such as {example}"
            )
            faults.append(FieldError(f"/events/{index}", "bad_format", message))
    if faults:
        raise ValidationFailed(tuple(faults))
    dead = {each.seq for each in _letters(context, webhook)}
    missing = [
        shown(each)
        for each, seq in seqs.items()
        if seq not in dead and not await _is_for(context, webhook, seq)
    ]
    if missing:
        raise NotFound(f"history has no event {', '.join(missing)} for webhook {webhook.name!r}")
    return tuple(seqs.values())


async def _is_for(context: Context, webhook: Webhook, seq: int) -> bool:
    state, selects = context.state, selection_of(webhook)
    found = await _reader(context).next(seq - 1, seq) if 0 < seq <= state.last_seq else ()
    return any(isinstance(each, Event) and selects(with_name(state, each)) for each in found)


async def _letter_view(context: Context, letter: FailedDelivery) -> DeadLetterView:
    entry = None if letter.gap else await _own_entry(context, letter.seq)
    event = with_name(context.state, entry) if isinstance(entry, Event) else None
    return DeadLetterView(
        id=event_id(epoch_of(context.state), letter.seq),
        kind=GAP if letter.gap else None if event is None else event.kind,
        object=None if event is None else event.object,
        object_name=None if event is None else event.name,
        at=letter.at,
        tries=letter.tries,
        why=letter.why,
        status=letter.status or None,
    )


async def _own_entry(context: Context, seq: int) -> HistoryEntry | None:
    entry = context.state.history.get(seq)
    return entry or next(iter(await context.history.segment(seq - 1, seq, 1)), None)


def _letters(context: Context, webhook: Webhook) -> list[FailedDelivery]:
    return listed_letters(context.state.find(DeadLetters, webhook.id), context.clock.now())


def _reader(context: Context) -> HistoryReader:
    return HistoryReader(context.state, context.history, context.peer_history)
