"""Records webhooks and sinks, which are *subscriptions* to history, and how far each has come.

No record holds a message: history has the events, and these name them by their ``seq``.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec import Struct, field

from shared.model import Record
from shared.text.open_enum import OpenEnum

WEBHOOKS_OF_TENANT_MAX = 20
WEBHOOKS_MAX = 200
# With so many refused messages that wait for another try, no further ones are sent.
REFUSED_MAX = 100
DEAD_LETTERS_MAX = 1000
# As long as history has their events.
DEAD_LETTERS_RETAINED = timedelta(days=30)
POSITIONS = "positions"
# The kind of the event that stands for a part of history which no replica has.
GAP = "history.gap"


class Form(OpenEnum):
    """STANDARD: signed, one event per message. The others are formats for chat services."""

    STANDARD = "standard"
    CHAT = "chat"
    TEAMS = "teams"
    UNKNOWN = "unknown"


class Position(Struct, frozen=True, array_like=True, gc=False):
    """A receiver has all up to ``seq``, or it is noted for another try; it lacks nothing from
    before ``at``.
    """

    seq: int
    at: datetime


class Subscription(Record, frozen=True, kw_only=True):
    """``kinds`` and ``objects`` filter as in ``GET /events``. Sending begins at ``start``.

    A new ``turn`` makes the leader begin again from the records, and voids what it was about to
    note. ``secret`` is encrypted with the key ``key_id``. ``is_confirmed``: the receiver has taken
    a message, and no test has failed since; it is recorded from schema level 6 on.
    """

    name: str
    created_at: datetime
    url: str
    kinds: tuple[str, ...] = ()
    objects: tuple[str, ...] = ()
    start: Position
    turn: int = 0
    key_id: str = ""
    secret: bytes = b""
    is_confirmed: bool = False


class Webhook(Subscription, frozen=True, kw_only=True):
    """Without a ``tenant`` it is the cluster's own, and gets all events.

    ``url`` is as people see it; the whole is in ``secret``, with the keys that sign messages. The
    one from before a rotation signs, too, until ``earlier_until``.
    """

    tenant: str = ""
    form: Form = Form.STANDARD
    earlier_until: datetime | None = None


class Positions(Record, frozen=True, kw_only=True):
    """The singleton record of subscription cursors, by id; unlisted ones are at their start."""

    id: str = POSITIONS
    of: dict[str, Position] = field(default_factory=dict)


class ReceiverOutage(Struct, frozen=True, kw_only=True, gc=False):
    """A receiver has taken nothing ``since`` then. ``status`` is its last one of HTTP, or 0.

    ``is_gone``: it wants no more messages, and gets none until a test has reached it. It has asked
    to be left alone until ``quiet_until``.
    """

    since: datetime
    why: str
    status: int = 0
    is_gone: bool = False
    quiet_until: datetime | None = None


class FailedDelivery(Struct, frozen=True, kw_only=True, gc=False):
    """A message that was refused so many ``tries``; 0 if a person has asked for it again.

    ``at`` is the time of its next try, or of a dead letter's last. ``gap`` is the time that it
    names, if it is of the kind ``history.gap``.
    """

    seq: int
    at: datetime
    tries: int = 0
    why: str = ""
    status: int = 0
    gap: tuple[datetime, datetime] | None = None


class Backlog(Record, frozen=True, kw_only=True):
    """What is wrong with the subscription of the same id; without a record, nothing is."""

    trouble: ReceiverOutage | None = None
    retries: tuple[FailedDelivery, ...] = ()

    @property
    def refused(self) -> int:
        return sum(retry.tries > 0 for retry in self.retries)


class DeadLetters(Record, frozen=True, kw_only=True):
    """The messages that the webhook of the same id has refused for good, oldest first.

    They are not in its ``Backlog``, which may be written each second.
    """

    letters: tuple[FailedDelivery, ...] = ()


def position_of(subscription: Subscription, positions: Positions | None) -> Position:
    return (positions and positions.of.get(subscription.id)) or subscription.start
