"""Defines the methods of ``client.backup_targets``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.backup import BackupTargetView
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
