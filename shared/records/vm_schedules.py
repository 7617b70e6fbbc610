"""Records schedules: times at which VMs are shut down, started or snapshotted, or a group grows."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct, field

from shared.model import Record
from shared.parts.schedules import Weekday
from shared.text.names import Labels
from shared.text.open_enum import OpenEnum


class ScheduledAction(OpenEnum):
    START = "start"
    SHUTDOWN = "shutdown"
    SNAPSHOT = "snapshot"
    BEGIN_PEAK = "begin-peak"
    END_PEAK = "end-peak"
    UNKNOWN = "unknown"


class ScheduleRun(Struct, frozen=True, kw_only=True, gc=False):
    """The work for the scheduled time ``at``; it leaves out the VMs in ``skipped``.

    ``waiting`` says by VM id why some must wait. ``swept``: all other VMs are done. ``undoes``:
    the clock was corrected at ``at``, and the run reverts the starts and shutdowns of later times.
    ``missed`` has the VMs that still lack this run's snapshot and got none in the run before, each
    with the number of runs in a row that it has missed.
    """

    action: ScheduledAction
    at: datetime
    skipped: tuple[str, ...] = ()
    waiting: dict[str, str] = {}
    swept: bool = False
    undoes: bool = False
    missed: dict[str, int] = {}

    @property
    def is_open(self) -> bool:
        return bool(self.waiting) or not self.swept


class VmSchedule(Record, frozen=True, kw_only=True):
    """One of three kinds: power (``start``, ``shutdown``), ``snapshot``, or a ``vm_group``'s peak.

    Times of day are ``HH:MM``, and ``except_dates`` are ``DATE`` or ``DATE..DATE`` in ISO 8601.
    Only times later than ``after`` begin a ``run``; the next one leaves out the VMs in ``skips``.
    """

    name: str
    tenant: str
    created_at: datetime
    updated_at: datetime
    labels: Labels = field(default_factory=dict)
    start: str | None = None
    shutdown: str | None = None
    snapshot: bool = False
    every_s: int | None = None
    keep: int | None = None
    vm_group: str | None = None
    peak_from: str | None = None
    peak_to: str | None = None
    peak_min: int | None = None
    days: tuple[Weekday, ...] = ()
    timezone: str = "UTC"
    except_dates: tuple[str, ...] = ()
    skips: tuple[str, ...] = ()
    after: datetime
    run: ScheduleRun | None = None

    @property
    def is_for_power(self) -> bool:
        return not self.snapshot and self.vm_group is None
