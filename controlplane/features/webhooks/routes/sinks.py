"""Defines the routes of sinks, beside those of every resource kind."""

from __future__ import annotations

from controlplane.api.route import Route, post
from controlplane.features.webhooks.services import sinks

ROUTES: tuple[Route, ...] = (
    post(
        "/event-sinks/{event_sink}/actions/test",
        sinks.send_sink_test,
        "Test a syslog server or a NATS stream; on success, pending messages are sent",
    ),
    post(
        "/event-sinks/{event_sink}/actions/replay",
        sinks.replay_sink,
        "Resend all entries since a given time to a syslog server",
    ),
)
