"""Defines the routes of webhooks, beside those of every resource kind."""

from __future__ import annotations

from controlplane.api.route import Route, get, post
from controlplane.features.webhooks.services import replays, webhooks

ROUTES: tuple[Route, ...] = (
    get(
        "/webhooks/{webhook}/dead-letters",
        replays.list_dead_letters,
        "List the messages that a webhook has refused for good, oldest first",
    ),
    post(
        "/webhooks/{webhook}/actions/test",
        webhooks.send_webhook_test,
        "Send a test message; if it arrives, all that waits follows",
    ),
    post(
        "/webhooks/{webhook}/actions/replay",
        replays.replay_webhook,
        "Send events again: since a time, by id, or the dead letters",
    ),
    post(
        "/webhooks/{webhook}/actions/rotate-secret",
        webhooks.rotate_webhook_secret,
        "Give a webhook a new secret; both sign for a day",
        secrets=frozenset({"secret"}),
    ),
)
