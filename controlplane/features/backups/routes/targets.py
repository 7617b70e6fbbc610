"""Defines the routes of vaults, backup targets and plans beyond those of all resource kinds."""

from __future__ import annotations

from controlplane.api.route import Route, get, patch, post
from controlplane.features.backups.services.backup_adoption import adopt_backup_target
from controlplane.features.backups.services.backup_plans import change_backup_plan
from controlplane.features.backups.services.backup_summary import get_backup_summary
from controlplane.features.backups.services.vault_enrolment import enrol_vault

ROUTES: tuple[Route, ...] = (
    get(
        "/backup-summary",
        get_backup_summary,
        "List VMs without the backups that they should have, the worst first",
    ),
    post(
        "/backup-targets/actions/adopt",
        adopt_backup_target,
        "Let a vault take over a target that has backups, and list them anew",
        answers_once=True,
    ),
    patch(
        "/backup-plans/{backup_plan}",
        change_backup_plan,
        "Change a backup plan, pause it or let it go on",
        immutable=frozenset({"/name"}),
    ),
    post("/vault-enrolments", enrol_vault, "Join as a vault, with a join token"),
)
