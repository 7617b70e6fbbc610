"""Defines the file of a closed day. Pure.

    NOVACRON LEDGER 1 <newline>, the SHA-256 of the rest, and a ``DayFile`` in MessagePack

The digest covers the parts before they are compressed, since versions of zlib differ, and the
digest of the day before. Node capacity is a part of its own, which forecasts read alone.
"""

from __future__ import annotations

import hashlib
import zlib
from datetime import date

from msgspec import Struct
from msgspec.structs import replace

from controlplane.features.ledger.replay import ReplayedDay
from shared.errors import RecordUnreadable
from shared.records.ledger import Room
from shared.runtime.codec import pack, unpack

MAGIC = b"NOVACRON LEDGER 1\n"
_BODY_AT = len(MAGIC) + hashlib.sha256().digest_size


class DayFile(Struct, frozen=True, kw_only=True):
    """``previous`` is the digest of the day before; empty for the first.

    ``packed_room`` is the compressed capacity of the nodes, ``packed_sheet`` the ``ReplayedDay``.
    """

    day: date
    previous: bytes
    digest: bytes
    packed_room: bytes
    packed_sheet: bytes

    def capacity(self) -> Room:
        return unpack(_inflated(self.packed_room), Room)

    def replayed_day(self) -> ReplayedDay:
        """Return the day with its capacity. Raises RecordUnreadable unless it has this digest."""
        capacity, body = _inflated(self.packed_room), _inflated(self.packed_sheet)
        if _digest(self.day, self.previous, capacity, body) != self.digest:
            raise RecordUnreadable(f"the ledger file for {self.day} does not match its digest")
        replayed = unpack(body, ReplayedDay)
        return replace(
            replayed, day=replace(replayed.day, room=unpack(capacity, Room), is_closed=True)
        )

    def encoded(self) -> bytes:
        body = pack(self)
        return MAGIC + hashlib.sha256(body).digest() + body


def pack_capacity(capacity: Room) -> bytes:
    return zlib.compress(pack(capacity))


def file_of(replayed: ReplayedDay, capacity: bytes, previous: bytes) -> DayFile:
    """Return the file of a day; ``capacity`` is a result of ``pack_capacity``."""
    day, body = replayed.day.day, pack(replayed)
    return DayFile(
        day=day,
        previous=previous,
        digest=_digest(day, previous, _inflated(capacity), body),
        packed_room=capacity,
        packed_sheet=zlib.compress(body),
    )


def decoded(day: date, data: bytes) -> DayFile | None:
    """Return a day's file; None if it is damaged, empty or of another day."""
    body = memoryview(data)[_BODY_AT:]
    if data[:_BODY_AT] != MAGIC + hashlib.sha256(body).digest():
        return None
    file = unpack(bytes(body), DayFile)
    return file if file.day == day else None


def _digest(day: date, previous: bytes, *parts: bytes) -> bytes:
    digests = [hashlib.sha256(part).digest() for part in parts]
    return hashlib.sha256(pack((day, previous, *digests))).digest()


def _inflated(data: bytes) -> bytes:
    try:
        return zlib.decompress(data)
    except zlib.error as error:
        raise RecordUnreadable(f"part of a ledger file is damaged: {error}") from error
