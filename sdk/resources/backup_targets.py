"""Defines the methods of ``client.backup_targets``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from datetime import datetime
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import OperationOptions, Resource, WriteOptions, segment
from ..views.backup import BackupTargetView, BucketCopyPlan, BucketRecoveryPlan
from ..views.operation import OperationView
from ..views.plan import PlanView


class BackupTargetsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[BackupTargetView, ...]:
        """List backup targets, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/backup-targets``
        """
        return self._calls.collect(BackupTargetView, "/api/v1/backup-targets", {}, limit)

    def get(self, backup_target: str) -> BackupTargetView:
        """Get one backup target by id or name.

        ``GET /api/v1/backup-targets/{backup_target}``
        """
        return self._calls.send("GET", f"/api/v1/backup-targets/{segment(backup_target)}").decode(
            BackupTargetView
        )

    def delete(self, backup_target: str, **options: Unpack[WriteOptions]) -> BackupTargetView:
        """Remove a backup target; its backups are kept, and can be read with the passphrase.

        ``DELETE /api/v1/backup-targets/{backup_target}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/backup-targets/{segment(backup_target)}", **options
        ).decode(BackupTargetView)

    def plan_delete(self, backup_target: str) -> BackupTargetView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/backup-targets/{backup_target}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/backup-targets/{segment(backup_target)}", {"dry_run": True}
        ).decode(BackupTargetView)

    def create(
        self,
        *,
        name: str,
        vault: str | UnsetType | None = UNSET,
        url: str,
        **options: Unpack[WriteOptions],
    ) -> BackupTargetView:
        """Create a backup target on a vault; the passphrase is returned only once.

        An empty location for backups: a directory on the vault, or an ``ssh://`` URL of a host
        with borg.

        ``POST /api/v1/backup-targets``
        """
        return self._calls.send(
            "POST",
            "/api/v1/backup-targets",
            None,
            {"name": name, "vault": vault, "url": url},
            **options,
        ).decode(BackupTargetView)

    def plan_create(
        self,
        *,
        name: str,
        vault: str | UnsetType | None = UNSET,
        url: str,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        An empty location for backups: a directory on the vault, or an ``ssh://`` URL of a host
        with borg.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/backup-targets``
        """
        return self._calls.send(
            "POST",
            "/api/v1/backup-targets",
            {"replaces": replaces, "dry_run": True},
            {"name": name, "vault": vault, "url": url},
        ).decode(PlanView)

    def adopt(
        self,
        *,
        name: str,
        vault: str | UnsetType | None = UNSET,
        url: str,
        passphrase: str,
        **options: Unpack[WriteOptions],
    ) -> BackupTargetView:
        """Adopt an existing backup target on a vault, and rebuild its index.

        An existing target of another or a lost vault, with the passphrase shown at its
        creation. If the name is that of a registered target, ``vault`` takes that target over.

        ``POST /api/v1/backup-targets/actions/adopt``
        """
        return self._calls.send(
            "POST",
            "/api/v1/backup-targets/actions/adopt",
            None,
            {"name": name, "vault": vault, "url": url, "passphrase": passphrase},
            900,
            **options,
        ).decode(BackupTargetView)

    def adopt_copy(
        self,
        *,
        url: str,
        endpoint: str | UnsetType = UNSET,
        region: str | UnsetType = UNSET,
        access_key_id: str,
        secret_access_key: str,
        name: str,
        vault: str | UnsetType | None = UNSET,
        to: str,
        passphrase: str,
        at: datetime | UnsetType | None = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Download a backup target's copy from a bucket to a vault, and adopt it.

        The copy at ``url`` is downloaded to the empty directory ``to`` of ``vault``, and
        becomes the target ``name``. ``at`` chooses the last recovery point up to that time; by
        default the newest. Nothing is written to the bucket.

        ``POST /api/v1/backup-targets/actions/adopt-copy``
        """
        return self._calls.operate(
            "POST",
            "/api/v1/backup-targets/actions/adopt-copy",
            None,
            {
                "url": url,
                "endpoint": endpoint,
                "region": region,
                "access_key_id": access_key_id,
                "secret_access_key": secret_access_key,
                "name": name,
                "vault": vault,
                "to": to,
                "passphrase": passphrase,
                "at": at,
            },
            900,
            **options,
        )

    def plan_adopt_copy(
        self,
        *,
        url: str,
        endpoint: str | UnsetType = UNSET,
        region: str | UnsetType = UNSET,
        access_key_id: str,
        secret_access_key: str,
        name: str,
        vault: str | UnsetType | None = UNSET,
        to: str,
        passphrase: str,
        at: datetime | UnsetType | None = UNSET,
    ) -> BucketRecoveryPlan:
        """Return what ``adopt_copy`` would do, and change nothing.

        The copy at ``url`` is downloaded to the empty directory ``to`` of ``vault``, and
        becomes the target ``name``. ``at`` chooses the last recovery point up to that time; by
        default the newest. Nothing is written to the bucket.

        ``POST /api/v1/backup-targets/actions/adopt-copy``
        """
        return self._calls.send(
            "POST",
            "/api/v1/backup-targets/actions/adopt-copy",
            {"dry_run": True},
            {
                "url": url,
                "endpoint": endpoint,
                "region": region,
                "access_key_id": access_key_id,
                "secret_access_key": secret_access_key,
                "name": name,
                "vault": vault,
                "to": to,
                "passphrase": passphrase,
                "at": at,
            },
            900,
        ).decode(BucketRecoveryPlan)

    def copy(
        self,
        backup_target: str,
        *,
        url: str,
        endpoint: str | UnsetType = UNSET,
        region: str | UnsetType = UNSET,
        access_key_id: str,
        secret_access_key: str,
        mib_per_s: int | UnsetType = UNSET,
        take_over: str | UnsetType = UNSET,
        allow_unprotected: bool | UnsetType = UNSET,
        forget_vanished: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> BackupTargetView:
        """Keep a copy of a backup target in an S3 bucket.

        ``url`` is ``s3://BUCKET/PREFIX``; without an ``endpoint``, the bucket is at AWS. Only
        the vault stores the key. ``mib_per_s`` limits uploads; 0 for no limit. ``take_over``
        names the vault that has written there so far. ``allow_unprotected`` accepts a bucket in
        which a stolen key could destroy the copy. ``forget_vanished`` also deletes from the
        copy what has vanished from the target.

        ``POST /api/v1/backup-targets/{backup_target}/actions/copy``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/backup-targets/{segment(backup_target)}/actions/copy",
            None,
            {
                "url": url,
                "endpoint": endpoint,
                "region": region,
                "access_key_id": access_key_id,
                "secret_access_key": secret_access_key,
                "mib_per_s": mib_per_s,
                "take_over": take_over,
                "allow_unprotected": allow_unprotected,
                "forget_vanished": forget_vanished,
            },
            600,
            **options,
        ).decode(BackupTargetView)

    def plan_copy(
        self,
        backup_target: str,
        *,
        url: str,
        endpoint: str | UnsetType = UNSET,
        region: str | UnsetType = UNSET,
        access_key_id: str,
        secret_access_key: str,
        mib_per_s: int | UnsetType = UNSET,
        take_over: str | UnsetType = UNSET,
        allow_unprotected: bool | UnsetType = UNSET,
        forget_vanished: bool | UnsetType = UNSET,
    ) -> BucketCopyPlan:
        """Return what ``copy`` would do, and change nothing.

        ``url`` is ``s3://BUCKET/PREFIX``; without an ``endpoint``, the bucket is at AWS. Only
        the vault stores the key. ``mib_per_s`` limits uploads; 0 for no limit. ``take_over``
        names the vault that has written there so far. ``allow_unprotected`` accepts a bucket in
        which a stolen key could destroy the copy. ``forget_vanished`` also deletes from the
        copy what has vanished from the target.

        ``POST /api/v1/backup-targets/{backup_target}/actions/copy``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/backup-targets/{segment(backup_target)}/actions/copy",
            {"dry_run": True},
            {
                "url": url,
                "endpoint": endpoint,
                "region": region,
                "access_key_id": access_key_id,
                "secret_access_key": secret_access_key,
                "mib_per_s": mib_per_s,
                "take_over": take_over,
                "allow_unprotected": allow_unprotected,
                "forget_vanished": forget_vanished,
            },
            600,
        ).decode(BucketCopyPlan)

    def stop_copy(self, backup_target: str, **options: Unpack[WriteOptions]) -> BackupTargetView:
        """Stop copying a backup target; nothing is deleted from the bucket.

        ``POST /api/v1/backup-targets/{backup_target}/actions/stop-copy``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/backup-targets/{segment(backup_target)}/actions/stop-copy",
            None,
            {},
            **options,
        ).decode(BackupTargetView)
