"""Defines the routes of VMs' backups."""

from __future__ import annotations

from controlplane.api.answer import PNG
from controlplane.api.route import Route, delete, get, post
from controlplane.features.backups.services import (
    backup_list,
    backup_requests,
    restores,
    verification,
)

_BACKUP = "/backups/{backup}"

ROUTES: tuple[Route, ...] = (
    post("/vms/{vm}/actions/backup", backup_requests.back_up_vm, "Back up a VM, running or not"),
    get(
        "/backups",
        backup_list.list_backups,
        "List backups, including those of deleted VMs, newest first",
    ),
    get(_BACKUP, backup_list.get_backup, "Get one backup by its id"),
    get(
        f"{_BACKUP}/screenshot",
        backup_list.get_screenshot,
        "Get the screenshot from a backup's boot test",
        text=PNG,
    ),
    delete(
        _BACKUP,
        backup_list.delete_backup,
        "Delete a backup, unless it is younger than the vault's minimum age",
    ),
    post(
        f"{_BACKUP}/actions/restore",
        restores.restore_backup,
        "Restore a backup: as a new VM, over the stopped VM, or one disk as a volume",
        plan=restores.plan_restore,
    ),
    post(
        f"{_BACKUP}/actions/accept",
        backup_list.accept_backup,
        "Accept an unusual backup, which ends its alert and its hold on earlier backups",
    ),
    post(
        f"{_BACKUP}/actions/verify",
        verification.verify_backup,
        "Verify a backup: read all data, and optionally boot a test VM without a network",
    ),
)
