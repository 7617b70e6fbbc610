"""Links audit records to a chain, and finds records that are missing or were changed.

The link of a record is the SHA-256 of the link before it and of the record's own fields. The commit
marker in etcd has the last link, so a copy of history that was cut or rewritten does not match it.
"""

from __future__ import annotations

import hashlib

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from shared.parts.audit import ChainEnd
from shared.records.history_entries import AuditRecord
from shared.runtime.codec import pack

# The schema level from which on records have details and links: an older release would drop them.
AUDIT_LEVEL = 4
# An answer names this many faults; more of them have the same cause.
FAULTS_MAX = 100

_DEFAULTS = tuple(
    (field.name, field.default)
    for field in msgspec.structs.fields(AuditRecord)
    if field.name != "link"
)


class ChainFault(Struct, frozen=True):
    """A missing or changed record: ``seq`` names it, or the end of a gap."""

    seq: int
    message: str


class Restart(Struct, frozen=True):
    """The beginning of a chain after a restore: record ``previous`` must have the link."""

    seq: int
    previous: int
    link: bytes


def link_of(record: AuditRecord, before: bytes) -> bytes:
    """Return the link of a record after one with the link ``before``.

    Fields with their default value do not count, so that a later release can add some.
    """
    content = {
        name: value for name, default in _DEFAULTS if (value := getattr(record, name)) != default
    }
    return hashlib.sha256(before + pack(content)).digest()


def linked(record: AuditRecord, last: ChainEnd | None) -> AuditRecord:
    """Return a record as the next one of the chain that ends with ``last``."""
    if last is None:
        placed = replace(record, number=1)
        return replace(placed, link=link_of(placed, b""))
    placed = replace(record, number=last.number + 1, previous=last.seq)
    return replace(placed, link=link_of(placed, last.link))


def first_after_restore(record: AuditRecord, last: ChainEnd | None) -> AuditRecord:
    """Return a record that begins a new chain, and names the last link of the one before."""
    if last is None:
        return linked(record, None)
    placed = replace(record, number=1, previous=last.seq, earlier=last.link)
    return replace(placed, link=link_of(placed, last.link))


def end_at(record: AuditRecord) -> ChainEnd:
    return ChainEnd(seq=record.seq, number=record.number, link=record.link)


class ChainCheck:
    """Checks records, which it takes in their order.

    ``last`` is the record before the first one; None if there was none.
    """

    def __init__(self, last: ChainEnd | None = None) -> None:
        self.last = last
        self.first_seq = 0
        self.checked = 0
        self.faults: list[ChainFault] = []
        self.restarts: list[Restart] = []

    def take(self, record: AuditRecord) -> None:
        if not record.number:
            if self.last is not None:
                self.fault(record.seq, "it has no chain hash, so it was inserted or modified")
            return
        self.first_seq = self.first_seq or record.seq
        self.checked += 1
        if record.number == 1:
            self._begin(record)
        else:
            self._continue(record)
        self.last = end_at(record)

    def finish(self, end: ChainEnd | None) -> None:
        """Compare the last record with the end of the chain that etcd holds."""
        last = self.last
        if end is None:
            if last is not None:
                self.fault(last.seq, "etcd has no hash for the chain that ends here")
        elif last is None or last.seq < end.seq:
            after = "all records" if last is None else f"the records after {last.seq}"
            self.fault(end.seq, f"the log was truncated: {after} up to this one are missing")
        elif (last.seq, last.link) != (end.seq, end.link):
            self.fault(
                last.seq,
                "its hash does not match the one in etcd: it or earlier records were modified, "
                "along with their hashes",
            )

    def fault(self, seq: int, message: str) -> None:
        if len(self.faults) < FAULTS_MAX:
            self.faults.append(ChainFault(seq, message))

    def _begin(self, record: AuditRecord) -> None:
        last = self.last
        if record.earlier:
            self.restarts.append(Restart(record.seq, record.previous, record.earlier))
        elif last is not None:
            self.fault(record.seq, f"it begins a new chain, although record {last.seq} precedes it")
        if link_of(record, record.earlier) != record.link:
            self.fault(record.seq, "it was modified")

    def _continue(self, record: AuditRecord) -> None:
        last = self.last
        number, seq = (0, 0) if last is None else (last.number, last.seq)
        missing = record.number - number - 1
        if last is None or missing or record.previous != seq:
            message = "it is missing"
            if missing > 1:
                message += f", and so are the {missing - 1} records before it"
            if last is None:
                message += ": this replica's copy starts later"
            self.fault(record.previous, message)
        elif link_of(record, last.link) != record.link:
            self.fault(
                record.seq,
                "it was modified, or the previous record was modified along with its hash",
            )
