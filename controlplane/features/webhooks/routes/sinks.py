"""Defines the routes of sinks, beside those of every resource kind."""

from __future__ import annotations

from controlplane.api.route import Route, post
from controlplane.features.webhooks.services import sinks

ROUTES: tuple[Route, ...] = (
    post(
        "/event-sinks/{event_sink}/actions/test",
        sinks.send_sink_test,
        "Send a log server a test message, or check a stream; then all that waits follows",
    ),
    post(
        "/event-sinks/{event_sink}/actions/replay",
        sinks.replay_sink,
        "Send a log server all since a time again",
    ),
)
