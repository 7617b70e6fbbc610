"""Defines what a VM's record holds for schedules (docs/decisions/0070-schedules.md)."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class SnapshotRefusal(Struct, frozen=True, kw_only=True, gc=False):
    """The VM's node has refused to take or delete a scheduled snapshot."""

    at: datetime
    why: str


class ScheduleMarks(Struct, frozen=True, kw_only=True, gc=False):
    """``power_at`` is the time of the last power request; no earlier scheduled time acts on the VM.

    ``shut_down_in`` is the cluster's epoch if that request was a schedule's shutdown, and else 0.
    ``started``: it was a schedule's start.
    ``snapshots`` has, by schedule id, the last scheduled time for which a snapshot was requested
    and not refused. ``refusal`` is the last one.
    """

    power_at: datetime | None = None
    shut_down_in: int = 0
    snapshots: dict[str, datetime] = {}
    started: bool = False
    refusal: SnapshotRefusal | None = None
