"""Defines the routes of maintenance runs, besides those of their kind, and of the shutdown."""

from __future__ import annotations

from controlplane.api.route import Route, post
from controlplane.features.maintenance import services

_ACTIONS = "/maintenance-runs/{maintenance_run}/actions"
_SECRETS = frozenset({"terminal"})

ROUTES: tuple[Route, ...] = (
    post(
        "/maintenance-runs",
        services.start_run,
        "Start a rolling update: each node is evacuated, updated, checked and uncordoned",
        plan=services.preview_run,
        status=201,
        secrets=_SECRETS,
    ),
    post(
        f"{_ACTIONS}/cancel",
        services.cancel_run,
        "End a rolling update; a node whose update has begun returns only when it is healthy",
    ),
    post(f"{_ACTIONS}/resume", services.resume_run, "Continue a rolling update", secrets=_SECRETS),
    # Both are safe to repeat, and too frequent to store an idempotency key for.
    post(
        f"{_ACTIONS}/renew",
        services.renew_lease,
        "Renew or end the lease of the terminal that runs a rolling update's commands",
        answers_once=True,
    ),
    post(
        f"{_ACTIONS}/report",
        services.report_step,
        "Report the result of a check, or the start or end of a node's update command",
        answers_once=True,
    ),
    post(
        "/cluster/actions/shutdown",
        services.shut_down_cluster,
        "Disarm all watchdogs, suspend HA, and shut all guests down in reverse start order",
        plan=services.plan_shutdown,
    ),
    post(
        "/cluster/actions/start",
        services.start_cluster,
        "End the cluster's shutdown: start the VMs that ran, and resume HA",
        plan=services.plan_start,
    ),
)
