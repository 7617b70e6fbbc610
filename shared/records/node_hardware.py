"""Defines the record of a node's hardware health: baselines, warning signs and acceptances."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.model import Record
from shared.text.open_enum import OpenEnum


class PartKind(OpenEnum):
    DISK = "disk"
    MEMORY = "memory"
    ARRAY = "array"
    UNKNOWN = "unknown"


class WarningSign(Struct, frozen=True, kw_only=True, gc=False):
    """A counter that has grown from ``before`` to ``now``, first seen at ``since``."""

    counter: str
    before: int
    now: int
    since: datetime


class KnownPart(Struct, frozen=True, kw_only=True, gc=False):
    """``counters`` are those of ``as_of``, when they last changed. Only growth beyond ``baseline``
    is a sign. ``missing``: the part has signs, and the node no longer sees it.
    """

    kind: PartKind
    id: str
    device: str
    model: str = ""
    size_bytes: int = 0
    as_of: datetime
    counters: dict[str, int] = {}
    baseline: dict[str, int] = {}
    signs: tuple[WarningSign, ...] = ()
    missing: bool = False
    accepted_by: str = ""
    accepted_at: datetime | None = None


class NodeHardware(Record, frozen=True, kw_only=True):
    """The record has its node's id, and is deleted with it.

    ``boot_id`` is the boot in which the memory counters were read. ``unreadable`` says what could
    not be read.
    """

    boot_id: str = ""
    parts: tuple[KnownPart, ...] = ()
    unreadable: tuple[str, ...] = ()
