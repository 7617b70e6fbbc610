"""Defines the methods of ``client.maintenance_runs``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.maintenance import MaintenancePlanView, MaintenanceRunView


class MaintenanceRunsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[MaintenanceRunView, ...]:
        """List maintenance runs, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/maintenance-runs``
        """
        return self._calls.collect(MaintenanceRunView, "/api/v1/maintenance-runs", {}, limit)

    def get(self, maintenance_run: str) -> MaintenanceRunView:
        """Get one maintenance run by id or name.

        ``GET /api/v1/maintenance-runs/{maintenance_run}``
        """
        return self._calls.send(
            "GET", f"/api/v1/maintenance-runs/{segment(maintenance_run)}"
        ).decode(MaintenanceRunView)

    def delete(self, maintenance_run: str, **options: Unpack[WriteOptions]) -> MaintenanceRunView:
        """Delete a maintenance run that has ended.

        ``DELETE /api/v1/maintenance-runs/{maintenance_run}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/maintenance-runs/{segment(maintenance_run)}", **options
        ).decode(MaintenanceRunView)

    def plan_delete(self, maintenance_run: str) -> MaintenanceRunView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/maintenance-runs/{maintenance_run}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/maintenance-runs/{segment(maintenance_run)}", {"dry_run": True}
        ).decode(MaintenanceRunView)

    def create(
        self,
        *,
        nodes: Sequence[str] | UnsetType = UNSET,
        labels: Mapping[str, str] | UnsetType = UNSET,
        all: bool | UnsetType = UNSET,
        needs_reboot: bool | UnsetType = UNSET,
        has_command: bool | UnsetType = UNSET,
        has_check: bool | UnsetType = UNSET,
        terminal: str | UnsetType | None = UNSET,
        reboots: bool | UnsetType = UNSET,
        at_once: int | UnsetType = UNSET,
        until: datetime | UnsetType | None = UNSET,
        healthy_within_s: int | UnsetType = UNSET,
        stop_pinned: bool | UnsetType = UNSET,
        stop_local: bool | UnsetType = UNSET,
        deadline_s: int | UnsetType = UNSET,
        auto_converge: bool | UnsetType = UNSET,
        max_downtime_ms: int | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> MaintenanceRunView:
        """Start a rolling update: each node is evacuated, updated, checked and uncordoned.

        Updates the ``nodes`` and those with all ``labels``, or ``all``; with ``needs_reboot``
        only those of them that ask for a reboot. ``has_command`` and ``has_check``: the client
        runs an update command, and a check before and after each node. It then sends a secret
        random id as ``terminal``, renews its lease every 10 s, and reports its steps.
        ``reboots``: a command's update is complete only after a new boot. No node begins after
        ``until``. ``stop_pinned`` shuts down the guests that cannot migrate, and ``stop_local``
        also those whose disks would be copied; they are powered off after ``deadline_s``.

        ``POST /api/v1/maintenance-runs``
        """
        return self._calls.send(
            "POST",
            "/api/v1/maintenance-runs",
            None,
            {
                "nodes": nodes,
                "labels": labels,
                "all": all,
                "needs_reboot": needs_reboot,
                "has_command": has_command,
                "has_check": has_check,
                "terminal": terminal,
                "reboots": reboots,
                "at_once": at_once,
                "until": until,
                "healthy_within_s": healthy_within_s,
                "stop_pinned": stop_pinned,
                "stop_local": stop_local,
                "deadline_s": deadline_s,
                "auto_converge": auto_converge,
                "max_downtime_ms": max_downtime_ms,
            },
            **options,
        ).decode(MaintenanceRunView)

    def plan_create(
        self,
        *,
        nodes: Sequence[str] | UnsetType = UNSET,
        labels: Mapping[str, str] | UnsetType = UNSET,
        all: bool | UnsetType = UNSET,
        needs_reboot: bool | UnsetType = UNSET,
        has_command: bool | UnsetType = UNSET,
        has_check: bool | UnsetType = UNSET,
        terminal: str | UnsetType | None = UNSET,
        reboots: bool | UnsetType = UNSET,
        at_once: int | UnsetType = UNSET,
        until: datetime | UnsetType | None = UNSET,
        healthy_within_s: int | UnsetType = UNSET,
        stop_pinned: bool | UnsetType = UNSET,
        stop_local: bool | UnsetType = UNSET,
        deadline_s: int | UnsetType = UNSET,
        auto_converge: bool | UnsetType = UNSET,
        max_downtime_ms: int | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> MaintenancePlanView:
        """Return what ``create`` would do, and change nothing.

        Updates the ``nodes`` and those with all ``labels``, or ``all``; with ``needs_reboot``
        only those of them that ask for a reboot. ``has_command`` and ``has_check``: the client
        runs an update command, and a check before and after each node. It then sends a secret
        random id as ``terminal``, renews its lease every 10 s, and reports its steps.
        ``reboots``: a command's update is complete only after a new boot. No node begins after
        ``until``. ``stop_pinned`` shuts down the guests that cannot migrate, and ``stop_local``
        also those whose disks would be copied; they are powered off after ``deadline_s``.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/maintenance-runs``
        """
        return self._calls.send(
            "POST",
            "/api/v1/maintenance-runs",
            {"replaces": replaces, "dry_run": True},
            {
                "nodes": nodes,
                "labels": labels,
                "all": all,
                "needs_reboot": needs_reboot,
                "has_command": has_command,
                "has_check": has_check,
                "terminal": terminal,
                "reboots": reboots,
                "at_once": at_once,
                "until": until,
                "healthy_within_s": healthy_within_s,
                "stop_pinned": stop_pinned,
                "stop_local": stop_local,
                "deadline_s": deadline_s,
                "auto_converge": auto_converge,
                "max_downtime_ms": max_downtime_ms,
            },
        ).decode(MaintenancePlanView)

    def cancel(self, maintenance_run: str, **options: Unpack[WriteOptions]) -> MaintenanceRunView:
        """End a rolling update; a node whose update has begun returns only when it is healthy.

        ``POST /api/v1/maintenance-runs/{maintenance_run}/actions/cancel``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/maintenance-runs/{segment(maintenance_run)}/actions/cancel",
            None,
            {},
            **options,
        ).decode(MaintenanceRunView)

    def resume(
        self,
        maintenance_run: str,
        *,
        terminal: str | UnsetType | None = UNSET,
        until: datetime | UnsetType | None = UNSET,
        repeat: Sequence[str] | UnsetType = UNSET,
        accept: Sequence[str] | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> MaintenanceRunView:
        """Continue a rolling update.

        Each node that ``is_in_doubt`` must be in ``repeat``, to run its command again, or in
        ``accept``, if its update is complete. ``until`` replaces the run's; null removes it.

        ``POST /api/v1/maintenance-runs/{maintenance_run}/actions/resume``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/maintenance-runs/{segment(maintenance_run)}/actions/resume",
            None,
            {"terminal": terminal, "until": until, "repeat": repeat, "accept": accept},
            **options,
        ).decode(MaintenanceRunView)

    def renew(
        self,
        maintenance_run: str,
        *,
        terminal: str,
        ends: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> MaintenanceRunView:
        """Renew or end the lease of the terminal that runs a rolling update's commands.

        ``ends``: the terminal has no command running, and leaves the run to another one.

        ``POST /api/v1/maintenance-runs/{maintenance_run}/actions/renew``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/maintenance-runs/{segment(maintenance_run)}/actions/renew",
            None,
            {"terminal": terminal, "ends": ends},
            **options,
        ).decode(MaintenanceRunView)

    def report(
        self,
        maintenance_run: str,
        *,
        terminal: str,
        node: str,
        report: Literal["check_passed", "check_failed", "command_starts", "command_ended"],
        stage: Literal[
            "checking",
            "evacuating",
            "ready",
            "stopping",
            "updating",
            "returning",
            "verifying",
            "failed",
        ]
        | UnsetType
        | None = UNSET,
        exit_status: int | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> MaintenanceRunView:
        """Report the result of a check, or the start or end of a node's update command.

        Start a node's command only after the report ``command_starts`` has succeeded. The
        report of a check needs the ``stage`` in which that began.

        ``POST /api/v1/maintenance-runs/{maintenance_run}/actions/report``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/maintenance-runs/{segment(maintenance_run)}/actions/report",
            None,
            {
                "terminal": terminal,
                "node": node,
                "report": report,
                "stage": stage,
                "exit_status": exit_status,
            },
            **options,
        ).decode(MaintenanceRunView)
