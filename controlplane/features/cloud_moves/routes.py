"""Defines the routes of moves to clouds."""

from __future__ import annotations

from controlplane.api.route import Route, post
from controlplane.features.cloud_moves import services

ROUTES: tuple[Route, ...] = (
    post(
        "/backups/{backup}/actions/restore-to-cloud",
        services.restore_to_cloud,
        "Upload a backup to a cloud, and create a VM from it there (preview)",
        plan=services.plan_restore,
    ),
    post(
        "/vms/{vm}/actions/migrate-to-cloud",
        services.migrate_to_cloud,
        "Shut a VM down and move it to a cloud; the original stays, stopped and held (preview)",
        plan=services.plan_migration,
    ),
    post(
        "/vms/{vm}/actions/migrate-back",
        services.migrate_back,
        "Stop a moved VM at its cloud, and free its original; no data is brought back",
        plan=services.plan_return,
    ),
)
