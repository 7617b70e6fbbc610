"""Defines the routes of vaults, backup targets and plans beyond those of all resource kinds."""

from __future__ import annotations

from controlplane.api.route import Route, get, patch, post
from controlplane.features.backups.services import copies
from controlplane.features.backups.services.backup_adoption import adopt_backup_target
from controlplane.features.backups.services.backup_plans import change_backup_plan
from controlplane.features.backups.services.backup_summary import get_backup_summary
from controlplane.features.backups.services.last_backups import get_last_backups
from controlplane.features.backups.services.vault_enrolment import enrol_vault

ROUTES: tuple[Route, ...] = (
    get(
        "/backup-summary",
        get_backup_summary,
        "List VMs with missing or overdue backups, worst first",
    ),
    post(
        "/backup-targets/actions/adopt",
        adopt_backup_target,
        "Adopt an existing backup target on a vault, and rebuild its index",
        answers_once=True,
    ),
    post(
        "/backup-targets/actions/adopt-copy",
        copies.recover_target,
        "Download a backup target's copy from a bucket to a vault, and adopt it",
        plan=copies.plan_recovery,
        secrets=copies.SECRETS,
    ),
    post(
        "/backup-targets/{backup_target}/actions/copy",
        copies.copy_target,
        "Keep a copy of a backup target in an S3 bucket",
        plan=copies.plan_copy,
        secrets=copies.SECRETS,
    ),
    post(
        "/backup-targets/{backup_target}/actions/stop-copy",
        copies.stop_copy,
        "Stop copying a backup target; nothing is deleted from the bucket",
    ),
    patch(
        "/backup-plans/{backup_plan}",
        change_backup_plan,
        "Update, pause or resume a backup plan",
        immutable=frozenset({"/name"}),
    ),
    get("/last-backups", get_last_backups, "Get the time of each VM's last good backup"),
    post("/vault-enrolments", enrol_vault, "Join as a vault, with a join token"),
)
