"""Defines the methods of ``client.backups``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..backup_files import read_file
from ..calls import OperationOptions, Resource, WriteOptions, segment
from ..views.backup import BackupView
from ..views.backup_files import BackupFilesView
from ..views.cloud import CloudMovePlan
from ..views.export import ExportPlan
from ..views.operation import OperationView
from ..views.plan import PlanView


class BackupsResource(Resource):
    def list(
        self, *, limit: int | None = None, vm: str | None = None, target: str | None = None
    ) -> tuple[BackupView, ...]:
        """List backups, including those of deleted VMs, newest first.

        ``vm``: a VM's id or name, also of a deleted one.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/backups``
        """
        return self._calls.collect(
            BackupView, "/api/v1/backups", {"vm": vm, "target": target}, limit
        )

    def get(self, backup: str) -> BackupView:
        """Get one backup by its id.

        ``GET /api/v1/backups/{backup}``
        """
        return self._calls.send("GET", f"/api/v1/backups/{segment(backup)}").decode(BackupView)

    def get_screenshot(self, backup: str) -> bytes:
        """Get the screenshot from a backup's boot test.

        ``GET /api/v1/backups/{backup}/screenshot``
        """
        return self._calls.send("GET", f"/api/v1/backups/{segment(backup)}/screenshot").body

    def delete(self, backup: str, **options: Unpack[WriteOptions]) -> BackupView:
        """Delete a backup, unless it is younger than the vault's minimum age.

        ``DELETE /api/v1/backups/{backup}``
        """
        return self._calls.send("DELETE", f"/api/v1/backups/{segment(backup)}", **options).decode(
            BackupView
        )

    def restore(
        self,
        backup: str,
        *,
        into: Literal["new-vm", "same-vm", "volume"] | UnsetType = UNSET,
        name: str | UnsetType | None = UNSET,
        spec: inputs.SpecParts | UnsetType | None = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        pool: str | UnsetType | None = UNSET,
        keep_addresses: bool | UnsetType = UNSET,
        start: bool | UnsetType = UNSET,
        at_once: bool | UnsetType = UNSET,
        disks: Sequence[str] | UnsetType = UNSET,
        disk: str | UnsetType | None = UNSET,
        attach_to: str | UnsetType | None = UNSET,
        allow_damaged: bool | UnsetType = UNSET,
        groups: Sequence[str] | UnsetType = UNSET,
        unfiltered: bool | UnsetType = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Restore a backup: as a new VM, over the stopped VM, or one disk as a volume.

        How to restore a backup. A new VM has its own id, MACs and addresses, or, with
        ``keep_addresses``, those of the backed-up one. ``spec`` is a merge patch over the
        backed-up VM's spec, and ``labels`` over its labels. ``pool``: the storage pool for all
        disks. With ``start`` false, it stays stopped. With ``at_once``, the guest starts within
        seconds and reads from the backup, while its disks are copied to its node; until then it
        cannot migrate. NICs in ``spec`` keep the security groups of those that they replace.
        ``groups`` gives all NICs other ones, and ``unfiltered`` none. ``link`` is the link
        state of all NICs; by default the backed-up one. Over the same VM, which must be
        stopped, only ``disks`` are replaced, by default all. Its current disks are kept as a
        snapshot for as long as those of a deleted VM, and until the guest has run for ten
        minutes. It keeps its present settings and link states, unless ``link`` is down. As a
        volume, one ``disk`` is restored, which is then attached to the VM ``attach_to``.
        Damaged disks are rejected. With ``allow_damaged``, they are restored with zeros in
        place of the lost data. ``name``: the name of the new VM or volume.

        ``POST /api/v1/backups/{backup}/actions/restore``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/backups/{segment(backup)}/actions/restore",
            None,
            {
                "into": into,
                "name": name,
                "spec": spec,
                "labels": labels,
                "pool": pool,
                "keep_addresses": keep_addresses,
                "start": start,
                "at_once": at_once,
                "disks": disks,
                "disk": disk,
                "attach_to": attach_to,
                "allow_damaged": allow_damaged,
                "groups": groups,
                "unfiltered": unfiltered,
                "link": link,
            },
            **options,
        )

    def plan_restore(
        self,
        backup: str,
        *,
        into: Literal["new-vm", "same-vm", "volume"] | UnsetType = UNSET,
        name: str | UnsetType | None = UNSET,
        spec: inputs.SpecParts | UnsetType | None = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        pool: str | UnsetType | None = UNSET,
        keep_addresses: bool | UnsetType = UNSET,
        start: bool | UnsetType = UNSET,
        at_once: bool | UnsetType = UNSET,
        disks: Sequence[str] | UnsetType = UNSET,
        disk: str | UnsetType | None = UNSET,
        attach_to: str | UnsetType | None = UNSET,
        allow_damaged: bool | UnsetType = UNSET,
        groups: Sequence[str] | UnsetType = UNSET,
        unfiltered: bool | UnsetType = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
    ) -> PlanView:
        """Return what ``restore`` would do, and change nothing.

        How to restore a backup. A new VM has its own id, MACs and addresses, or, with
        ``keep_addresses``, those of the backed-up one. ``spec`` is a merge patch over the
        backed-up VM's spec, and ``labels`` over its labels. ``pool``: the storage pool for all
        disks. With ``start`` false, it stays stopped. With ``at_once``, the guest starts within
        seconds and reads from the backup, while its disks are copied to its node; until then it
        cannot migrate. NICs in ``spec`` keep the security groups of those that they replace.
        ``groups`` gives all NICs other ones, and ``unfiltered`` none. ``link`` is the link
        state of all NICs; by default the backed-up one. Over the same VM, which must be
        stopped, only ``disks`` are replaced, by default all. Its current disks are kept as a
        snapshot for as long as those of a deleted VM, and until the guest has run for ten
        minutes. It keeps its present settings and link states, unless ``link`` is down. As a
        volume, one ``disk`` is restored, which is then attached to the VM ``attach_to``.
        Damaged disks are rejected. With ``allow_damaged``, they are restored with zeros in
        place of the lost data. ``name``: the name of the new VM or volume.

        ``POST /api/v1/backups/{backup}/actions/restore``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/backups/{segment(backup)}/actions/restore",
            {"dry_run": True},
            {
                "into": into,
                "name": name,
                "spec": spec,
                "labels": labels,
                "pool": pool,
                "keep_addresses": keep_addresses,
                "start": start,
                "at_once": at_once,
                "disks": disks,
                "disk": disk,
                "attach_to": attach_to,
                "allow_damaged": allow_damaged,
                "groups": groups,
                "unfiltered": unfiltered,
                "link": link,
            },
        ).decode(PlanView)

    def accept(self, backup: str, **options: Unpack[WriteOptions]) -> BackupView:
        """Accept an unusual backup, which ends its alert and its hold on earlier backups.

        ``POST /api/v1/backups/{backup}/actions/accept``
        """
        return self._calls.send(
            "POST", f"/api/v1/backups/{segment(backup)}/actions/accept", None, {}, **options
        ).decode(BackupView)

    def verify(
        self, backup: str, *, boot: bool | UnsetType = UNSET, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Verify a backup: read all data, and optionally boot a test VM without a network.

        ``boot``: after reading all data, also boot a test VM from the backup, without a
        network.

        ``POST /api/v1/backups/{backup}/actions/verify``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/backups/{segment(backup)}/actions/verify",
            None,
            {"boot": boot},
            **options,
        )

    def restore_to_cloud(
        self,
        backup: str,
        *,
        cloud: str,
        flavor: str | UnsetType | None = UNSET,
        networks: Sequence[str] | UnsetType | None = UNSET,
        allow_clear: bool | UnsetType = UNSET,
        name: str | UnsetType | None = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Upload a backup to a cloud, and create a VM from it there (preview).

        Creates the VM ``name`` at ``cloud``, with a NIC in each of the ``networks``. ``flavor``
        and ``networks`` are names that the cloud maps; omitted fields are as in the backup.
        ``allow_clear`` confirms that encrypted disks leave the protection of the tenant's key.

        ``POST /api/v1/backups/{backup}/actions/restore-to-cloud``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/backups/{segment(backup)}/actions/restore-to-cloud",
            None,
            {
                "cloud": cloud,
                "flavor": flavor,
                "networks": networks,
                "allow_clear": allow_clear,
                "name": name,
            },
            **options,
        )

    def plan_restore_to_cloud(
        self,
        backup: str,
        *,
        cloud: str,
        flavor: str | UnsetType | None = UNSET,
        networks: Sequence[str] | UnsetType | None = UNSET,
        allow_clear: bool | UnsetType = UNSET,
        name: str | UnsetType | None = UNSET,
    ) -> CloudMovePlan:
        """Return what ``restore_to_cloud`` would do, and change nothing.

        Creates the VM ``name`` at ``cloud``, with a NIC in each of the ``networks``. ``flavor``
        and ``networks`` are names that the cloud maps; omitted fields are as in the backup.
        ``allow_clear`` confirms that encrypted disks leave the protection of the tenant's key.

        ``POST /api/v1/backups/{backup}/actions/restore-to-cloud``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/backups/{segment(backup)}/actions/restore-to-cloud",
            {"dry_run": True},
            {
                "cloud": cloud,
                "flavor": flavor,
                "networks": networks,
                "allow_clear": allow_clear,
                "name": name,
            },
        ).decode(CloudMovePlan)

    def export(
        self,
        backup: str,
        *,
        disks: Sequence[str] | UnsetType = UNSET,
        allow_clear: bool | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Open a backup's disks for a download.

        ``disks``: the names of the disks to export; by default all. ``allow_clear`` confirms
        that a VM's encrypted disks are exported in clear.

        Returns when ``exports.read`` can begin.

        ``POST /api/v1/backups/{backup}/actions/export``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/backups/{segment(backup)}/actions/export",
            None,
            {"disks": disks, "allow_clear": allow_clear},
            phase="transfer",
            **options,
        )

    def plan_export(
        self,
        backup: str,
        *,
        disks: Sequence[str] | UnsetType = UNSET,
        allow_clear: bool | UnsetType = UNSET,
    ) -> ExportPlan:
        """Return what ``export`` would do, and change nothing.

        ``disks``: the names of the disks to export; by default all. ``allow_clear`` confirms
        that a VM's encrypted disks are exported in clear.

        ``POST /api/v1/backups/{backup}/actions/export``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/backups/{segment(backup)}/actions/export",
            {"dry_run": True},
            {"disks": disks, "allow_clear": allow_clear},
        ).decode(ExportPlan)

    def list_files(
        self,
        backup: str,
        *,
        path: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        check_clear: bool | None = None,
    ) -> BackupFilesView:
        """List a backup's file systems, or a directory in one.

        ``path`` is ``/`` or ``/DISK`` for the file systems, or ``/DISK/FILE-SYSTEM/…``. With
        ``check_clear``, the listing is refused if a download of ``path`` needs ``allow_clear``.

        ``GET /api/v1/backups/{backup}/files``
        """
        return self._calls.send(
            "GET",
            f"/api/v1/backups/{segment(backup)}/files",
            {"path": path, "limit": limit, "cursor": cursor, "check_clear": check_clear},
            None,
            300,
        ).decode(BackupFilesView)

    def download_file(
        self, backup: str, *, path: str, allow_clear: bool | None = None
    ) -> Iterator[bytes]:
        """Download a file from a backup, or a directory as a tar archive.

        ``path`` is ``/DISK/FILE-SYSTEM/…``, as a listing has it. ``allow_clear`` confirms that
        the data of an encrypted disk is downloaded in clear.

        ``GET /api/v1/backups/{backup}/files/content``
        """
        entry = self.list_files(backup, path=path, limit=1).entry
        return read_file(
            self._calls.transport,
            f"/api/v1/backups/{segment(backup)}/files/content",
            path,
            entry,
            self._calls.tenant,
            allow_clear=allow_clear,
        )
