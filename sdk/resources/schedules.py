"""Defines the methods of ``client.schedules``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.schedule import SchedulePlan, ScheduleView


class SchedulesResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[ScheduleView, ...]:
        """List schedules, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/schedules``
        """
        return self._calls.collect(ScheduleView, "/api/v1/schedules", {}, limit)

    def get(self, schedule: str) -> ScheduleView:
        """Get one schedule by id or name.

        ``GET /api/v1/schedules/{schedule}``
        """
        return self._calls.send("GET", f"/api/v1/schedules/{segment(schedule)}").decode(
            ScheduleView
        )

    def delete(self, schedule: str, **options: Unpack[WriteOptions]) -> ScheduleView:
        """Delete a schedule; its snapshots stay, and VMs that it has shut down stay off.

        ``DELETE /api/v1/schedules/{schedule}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/schedules/{segment(schedule)}", **options
        ).decode(ScheduleView)

    def plan_delete(self, schedule: str) -> ScheduleView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/schedules/{schedule}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/schedules/{segment(schedule)}", {"dry_run": True}
        ).decode(ScheduleView)

    def create(
        self,
        *,
        labels: Mapping[str, str] | UnsetType = UNSET,
        start: str | UnsetType | None = UNSET,
        shutdown: str | UnsetType | None = UNSET,
        every_s: int | UnsetType = UNSET,
        keep: int | UnsetType = UNSET,
        peak_from: str | UnsetType = UNSET,
        peak_to: str | UnsetType = UNSET,
        peak_min: int | UnsetType = UNSET,
        days: Sequence[
            Literal["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"]
        ]
        | UnsetType = UNSET,
        timezone: str | UnsetType = UNSET,
        except_dates: Sequence[str] | UnsetType = UNSET,
        name: str,
        snapshot: bool | UnsetType = UNSET,
        vm_group: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ScheduleView:
        """Schedule shutdowns and starts of VMs, their snapshots, or a VM group's peak.

        A schedule shuts down and starts the VMs with ``labels``. With ``snapshot`` it takes
        their snapshots instead. With ``vm_group`` it keeps at least ``peak_min`` members during
        a peak.

        ``POST /api/v1/schedules``
        """
        return self._calls.send(
            "POST",
            "/api/v1/schedules",
            None,
            {
                "labels": labels,
                "start": start,
                "shutdown": shutdown,
                "every_s": every_s,
                "keep": keep,
                "peak_from": peak_from,
                "peak_to": peak_to,
                "peak_min": peak_min,
                "days": days,
                "timezone": timezone,
                "except_dates": except_dates,
                "name": name,
                "snapshot": snapshot,
                "vm_group": vm_group,
            },
            **options,
        ).decode(ScheduleView)

    def plan_create(
        self,
        *,
        labels: Mapping[str, str] | UnsetType = UNSET,
        start: str | UnsetType | None = UNSET,
        shutdown: str | UnsetType | None = UNSET,
        every_s: int | UnsetType = UNSET,
        keep: int | UnsetType = UNSET,
        peak_from: str | UnsetType = UNSET,
        peak_to: str | UnsetType = UNSET,
        peak_min: int | UnsetType = UNSET,
        days: Sequence[
            Literal["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"]
        ]
        | UnsetType = UNSET,
        timezone: str | UnsetType = UNSET,
        except_dates: Sequence[str] | UnsetType = UNSET,
        name: str,
        snapshot: bool | UnsetType = UNSET,
        vm_group: str | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> SchedulePlan:
        """Return what ``create`` would do, and change nothing.

        A schedule shuts down and starts the VMs with ``labels``. With ``snapshot`` it takes
        their snapshots instead. With ``vm_group`` it keeps at least ``peak_min`` members during
        a peak.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/schedules``
        """
        return self._calls.send(
            "POST",
            "/api/v1/schedules",
            {"replaces": replaces, "dry_run": True},
            {
                "labels": labels,
                "start": start,
                "shutdown": shutdown,
                "every_s": every_s,
                "keep": keep,
                "peak_from": peak_from,
                "peak_to": peak_to,
                "peak_min": peak_min,
                "days": days,
                "timezone": timezone,
                "except_dates": except_dates,
                "name": name,
                "snapshot": snapshot,
                "vm_group": vm_group,
            },
        ).decode(SchedulePlan)

    def update(
        self,
        schedule: str,
        *,
        labels: Mapping[str, str] | UnsetType = UNSET,
        start: str | UnsetType | None = UNSET,
        shutdown: str | UnsetType | None = UNSET,
        every_s: int | UnsetType = UNSET,
        keep: int | UnsetType = UNSET,
        peak_from: str | UnsetType = UNSET,
        peak_to: str | UnsetType = UNSET,
        peak_min: int | UnsetType = UNSET,
        days: Sequence[
            Literal["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"]
        ]
        | UnsetType = UNSET,
        timezone: str | UnsetType = UNSET,
        except_dates: Sequence[str] | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ScheduleView:
        """Change a schedule's times or VMs.

        A given field is replaced as a whole. Times are in ``timezone``; no ``days`` means
        daily. A ``shutdown`` before ``start``, or a ``peak_to`` before ``peak_from``, is on the
        next day.

        ``PATCH /api/v1/schedules/{schedule}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/schedules/{segment(schedule)}",
            None,
            {
                "labels": labels,
                "start": start,
                "shutdown": shutdown,
                "every_s": every_s,
                "keep": keep,
                "peak_from": peak_from,
                "peak_to": peak_to,
                "peak_min": peak_min,
                "days": days,
                "timezone": timezone,
                "except_dates": except_dates,
            },
            **options,
        ).decode(ScheduleView)

    def plan_update(
        self,
        schedule: str,
        *,
        labels: Mapping[str, str] | UnsetType = UNSET,
        start: str | UnsetType | None = UNSET,
        shutdown: str | UnsetType | None = UNSET,
        every_s: int | UnsetType = UNSET,
        keep: int | UnsetType = UNSET,
        peak_from: str | UnsetType = UNSET,
        peak_to: str | UnsetType = UNSET,
        peak_min: int | UnsetType = UNSET,
        days: Sequence[
            Literal["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"]
        ]
        | UnsetType = UNSET,
        timezone: str | UnsetType = UNSET,
        except_dates: Sequence[str] | UnsetType = UNSET,
    ) -> SchedulePlan:
        """Return what ``update`` would do, and change nothing.

        A given field is replaced as a whole. Times are in ``timezone``; no ``days`` means
        daily. A ``shutdown`` before ``start``, or a ``peak_to`` before ``peak_from``, is on the
        next day.

        ``PATCH /api/v1/schedules/{schedule}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/schedules/{segment(schedule)}",
            {"dry_run": True},
            {
                "labels": labels,
                "start": start,
                "shutdown": shutdown,
                "every_s": every_s,
                "keep": keep,
                "peak_from": peak_from,
                "peak_to": peak_to,
                "peak_min": peak_min,
                "days": days,
                "timezone": timezone,
                "except_dates": except_dates,
            },
        ).decode(SchedulePlan)

    def get_plan(self, schedule: str) -> SchedulePlan:
        """Get what a schedule does next with its VMs.

        ``GET /api/v1/schedules/{schedule}/plan``
        """
        return self._calls.send("GET", f"/api/v1/schedules/{segment(schedule)}/plan").decode(
            SchedulePlan
        )

    def skip(
        self,
        schedule: str,
        *,
        vms: Sequence[str],
        undo: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ScheduleView:
        """Leave VMs out of a schedule's next run.

        ``undo``: include the VMs in the next run again.

        ``POST /api/v1/schedules/{schedule}/actions/skip``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/schedules/{segment(schedule)}/actions/skip",
            None,
            {"vms": vms, "undo": undo},
            **options,
        ).decode(ScheduleView)
