"""Defines what an agent reports about its node's disks, memory and software RAID arrays."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.records.node_hardware import PartKind
from shared.text.open_enum import OpenEnum

# More than the largest storage servers have. It keeps a node's record below 200 kB.
DISKS_MAX = 256

# The names of a part's counters.
SMART_FAILURES = "smart_failures"
PENDING_SECTORS = "pending_sectors"
UNCORRECTABLE_SECTORS = "uncorrectable_sectors"
MEDIA_ERRORS = "media_errors"
REALLOCATED_SECTORS = "reallocated_sectors"
WEAR_PERCENT = "wear_percent"
UNCORRECTABLE_ERRORS = "uncorrectable_errors"
CORRECTED_ERRORS = "corrected_errors"
MISSING_MEMBERS = "missing_members"


class ReadState(OpenEnum):
    """ASLEEP: the counters, if any, are from an earlier reading. UNSUPPORTED: the disk has no
    SMART data, like a virtual disk or a RAID controller's volume. FAILED: it could not be read.
    """

    READ = "read"
    ASLEEP = "asleep"
    UNSUPPORTED = "unsupported"
    FAILED = "failed"
    UNKNOWN = "unknown"


class PartReading(Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """One part. ``id`` is a disk's serial number, an array's UUID or a memory controller's name;
    empty if the part did not identify itself. A counter that could not be read is absent.

    ``as_of`` is None for what the agent has just read itself.
    """

    kind: PartKind
    id: str = ""
    device: str
    model: str = ""
    size_bytes: int = 0
    state: ReadState = ReadState.READ
    note: str = ""
    counters: dict[str, int] = {}
    as_of: datetime | None = None


class HardwareReport(Struct, frozen=True, kw_only=True, gc=False):
    """``smart_as_of`` is the time of the timer's file, and ``smart_error`` why it is unusable.
    Without both, there is no such file.

    Memory counters restart with each ``boot_id``. ``uptime_h`` makes the report differ every hour,
    so that it is sent again to a leader that could not record it during an upgrade.
    """

    boot_id: str
    uptime_h: int = 0
    parts: tuple[PartReading, ...] = ()
    smart_as_of: datetime | None = None
    smart_error: str = ""
