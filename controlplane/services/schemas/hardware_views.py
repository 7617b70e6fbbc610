"""Defines the hardware health of a node as the API shows it, and the request to accept a fault."""

from __future__ import annotations

import enum
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from shared.records.node_hardware import PartKind


class PartHealth(enum.StrEnum):
    """``accepted``: an operator has accepted the part's fault, and it has not grown since."""

    OK = "ok"
    ACCEPTED = "accepted"
    UNKNOWN = "unknown"
    WORN = "worn"
    FAILING = "failing"


class SmartVerdict(enum.StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    UNKNOWN = "unknown"


class WarningSignView(Struct, frozen=True, kw_only=True):
    counter: str
    before: int
    now: int
    since: datetime
    message: str


class HardwarePartView(Struct, frozen=True, kw_only=True):
    """A disk, memory controller or software RAID array, as it was at ``as_of``.

    ``id`` is a disk's serial number, a controller's name or an array's UUID; empty if unknown.
    ``bad_sectors`` are reallocated and unreadable sectors, or an NVMe disk's media errors. A figure
    that could not be read is null, or absent from ``counters``.
    """

    kind: PartKind
    id: str
    device: str
    model: str
    size_bytes: int | None
    health: PartHealth
    verdict: SmartVerdict | None
    bad_sectors: int | None
    wear_percent: int | None
    counters: dict[str, int]
    signs: tuple[WarningSignView, ...]
    note: str
    as_of: datetime | None
    accepted_by: str
    accepted_at: datetime | None


class NodeHardwareView(Struct, frozen=True, kw_only=True):
    """``unknown`` says what could not be read at all. ``as_of`` is the time of the SMART data."""

    node: str
    node_name: str
    as_of: datetime | None
    unknown: tuple[str, ...]
    parts: tuple[HardwarePartView, ...]


class FaultAcceptance(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``part`` is a part's id, such as a disk's serial number, or its device."""

    part: Annotated[str, Meta(min_length=1, max_length=256)]
