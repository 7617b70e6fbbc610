"""Defines the routes of operations, migrations, events and audit records."""

from __future__ import annotations

from controlplane.api.answer import JSON_LINES
from controlplane.api.route import Route, get, post
from controlplane.services import events
from controlplane.services.context import Permission
from controlplane.services.history import audit, operations
from controlplane.services.vm import migrations

# Literal paths come before those with parameters, frequent requests first.
ROUTES: tuple[Route, ...] = (
    get("/migrations", migrations.list_migrations, "List migrations, newest first"),
    get("/migrations/{operation}", migrations.get_migration, "Get a migration"),
    get("/operations", operations.list_operations, "List operations, newest first"),
    get(
        "/operations/{operation}",
        operations.get_operation,
        "Get an operation, optionally waiting for it to finish",
        or_permission=Permission.VMS_WRITE,
    ),
    post(
        "/operations/{operation}/actions/cancel",
        operations.cancel_operation,
        "Cancel a running migration, drain or rebalancing",
    ),
    get(
        "/events",
        events.list_events,
        "List events, oldest first, or follow them (Accept: text/event-stream)",
        follows=True,
    ),
    get(
        "/audit-records",
        audit.list_audit_records,
        "List audit records: who made which change, oldest first",
    ),
    get(
        "/audit-records/verification",
        audit.verify_audit_records,
        "Verify that no audit record is missing or modified",
    ),
    get(
        "/audit-records/export",
        audit.export_audit_records,
        "Download audit records, one JSON object per line, oldest first",
        text=JSON_LINES,
    ),
)
