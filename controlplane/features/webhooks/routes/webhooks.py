"""Defines the routes of webhooks, beside those of every resource kind."""

from __future__ import annotations

from controlplane.api.route import Route, get, post
from controlplane.features.webhooks.services import replays, webhooks

ROUTES: tuple[Route, ...] = (
    get(
        "/webhooks/{webhook}/dead-letters",
        replays.list_dead_letters,
        "List a webhook's dead letters (permanently rejected messages), oldest first",
    ),
    post(
        "/webhooks/{webhook}/actions/test",
        webhooks.send_webhook_test,
        "Send a test message; on success, pending messages are sent",
    ),
    post(
        "/webhooks/{webhook}/actions/replay",
        replays.replay_webhook,
        "Send events again: since a time, by id, or the dead letters",
    ),
    post(
        "/webhooks/{webhook}/actions/rotate-secret",
        webhooks.rotate_webhook_secret,
        "Rotate a webhook's secret; messages are signed with both secrets for a day",
        secrets=frozenset({"secret"}),
    ),
)
