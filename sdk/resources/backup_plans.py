"""Defines the methods of ``client.backup_plans``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..calls import Resource, WriteOptions, segment
from ..views.backup import BackupPlanView
from ..views.plan import PlanView


class BackupPlansResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[BackupPlanView, ...]:
        """List backup plans, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/backup-plans``
        """
        return self._calls.collect(BackupPlanView, "/api/v1/backup-plans", {}, limit)

    def get(self, backup_plan: str) -> BackupPlanView:
        """Get one backup plan by id or name.

        ``GET /api/v1/backup-plans/{backup_plan}``
        """
        return self._calls.send("GET", f"/api/v1/backup-plans/{segment(backup_plan)}").decode(
            BackupPlanView
        )

    def delete(self, backup_plan: str, **options: Unpack[WriteOptions]) -> BackupPlanView:
        """Delete a backup plan; its backups are kept until deleted manually.

        ``DELETE /api/v1/backup-plans/{backup_plan}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/backup-plans/{segment(backup_plan)}", **options
        ).decode(BackupPlanView)

    def plan_delete(self, backup_plan: str) -> BackupPlanView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/backup-plans/{backup_plan}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/backup-plans/{segment(backup_plan)}", {"dry_run": True}
        ).decode(BackupPlanView)

    def create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        labels: Mapping[str, str] | UnsetType = UNSET,
        tenants: Sequence[str] | UnsetType = UNSET,
        targets: Sequence[str],
        schedule: inputs.Schedule | UnsetType = UNSET,
        keep: inputs.Keep | UnsetType = UNSET,
        alarm_h: int | UnsetType = UNSET,
        verify_days: int | UnsetType = UNSET,
        boot: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> BackupPlanView:
        """Create a backup plan: which VMs are backed up, when and where to.

        Backs up matching VMs: those with all of ``labels``, in ``tenants``, by default any VM.
        ``alarm_h``: an alert fires when a VM has had no good backup for this many hours.
        ``verify_days``: the interval at which each VM's newest backup is verified, 0 for never;
        ``boot``: verification also boots a test VM.

        ``POST /api/v1/backup-plans``
        """
        return self._calls.send(
            "POST",
            "/api/v1/backup-plans",
            None,
            {
                "name": name,
                "description": description,
                "labels": labels,
                "tenants": tenants,
                "targets": targets,
                "schedule": schedule,
                "keep": keep,
                "alarm_h": alarm_h,
                "verify_days": verify_days,
                "boot": boot,
            },
            **options,
        ).decode(BackupPlanView)

    def plan_create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        labels: Mapping[str, str] | UnsetType = UNSET,
        tenants: Sequence[str] | UnsetType = UNSET,
        targets: Sequence[str],
        schedule: inputs.Schedule | UnsetType = UNSET,
        keep: inputs.Keep | UnsetType = UNSET,
        alarm_h: int | UnsetType = UNSET,
        verify_days: int | UnsetType = UNSET,
        boot: bool | UnsetType = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        Backs up matching VMs: those with all of ``labels``, in ``tenants``, by default any VM.
        ``alarm_h``: an alert fires when a VM has had no good backup for this many hours.
        ``verify_days``: the interval at which each VM's newest backup is verified, 0 for never;
        ``boot``: verification also boots a test VM.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/backup-plans``
        """
        return self._calls.send(
            "POST",
            "/api/v1/backup-plans",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "description": description,
                "labels": labels,
                "tenants": tenants,
                "targets": targets,
                "schedule": schedule,
                "keep": keep,
                "alarm_h": alarm_h,
                "verify_days": verify_days,
                "boot": boot,
            },
        ).decode(PlanView)

    def update(
        self,
        backup_plan: str,
        *,
        description: str | UnsetType | None = UNSET,
        labels: Mapping[str, str] | UnsetType | None = UNSET,
        tenants: Sequence[str] | UnsetType | None = UNSET,
        targets: Sequence[str] | UnsetType | None = UNSET,
        schedule: inputs.SchedulePatch | UnsetType | None = UNSET,
        keep: inputs.KeepPatch | UnsetType | None = UNSET,
        alarm_h: int | UnsetType | None = UNSET,
        verify_days: int | UnsetType | None = UNSET,
        boot: bool | UnsetType | None = UNSET,
        paused: bool | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> BackupPlanView:
        """Update, pause or resume a backup plan.

        Omitted or null fields are unchanged, also in ``schedule`` and ``keep``. Lists and
        ``labels`` are replaced. A plan that is ``paused`` neither creates nor deletes backups.

        ``PATCH /api/v1/backup-plans/{backup_plan}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/backup-plans/{segment(backup_plan)}",
            None,
            {
                "description": description,
                "labels": labels,
                "tenants": tenants,
                "targets": targets,
                "schedule": schedule,
                "keep": keep,
                "alarm_h": alarm_h,
                "verify_days": verify_days,
                "boot": boot,
                "paused": paused,
            },
            **options,
        ).decode(BackupPlanView)

    def plan_update(
        self,
        backup_plan: str,
        *,
        description: str | UnsetType | None = UNSET,
        labels: Mapping[str, str] | UnsetType | None = UNSET,
        tenants: Sequence[str] | UnsetType | None = UNSET,
        targets: Sequence[str] | UnsetType | None = UNSET,
        schedule: inputs.SchedulePatch | UnsetType | None = UNSET,
        keep: inputs.KeepPatch | UnsetType | None = UNSET,
        alarm_h: int | UnsetType | None = UNSET,
        verify_days: int | UnsetType | None = UNSET,
        boot: bool | UnsetType | None = UNSET,
        paused: bool | UnsetType | None = UNSET,
    ) -> BackupPlanView:
        """Return what ``update`` would do, and change nothing.

        Omitted or null fields are unchanged, also in ``schedule`` and ``keep``. Lists and
        ``labels`` are replaced. A plan that is ``paused`` neither creates nor deletes backups.

        ``PATCH /api/v1/backup-plans/{backup_plan}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/backup-plans/{segment(backup_plan)}",
            {"dry_run": True},
            {
                "description": description,
                "labels": labels,
                "tenants": tenants,
                "targets": targets,
                "schedule": schedule,
                "keep": keep,
                "alarm_h": alarm_h,
                "verify_days": verify_days,
                "boot": boot,
                "paused": paused,
            },
        ).decode(BackupPlanView)
