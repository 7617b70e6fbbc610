"""Defines the routes of alerts. Silences and alert routes are resource kinds."""

from __future__ import annotations

from controlplane.api.route import Route, get, post
from controlplane.features.alerts.services import alerts
from controlplane.features.alerts.services.alert_routes import send_test_message

ROUTES: tuple[Route, ...] = (
    get("/alerts", alerts.list_alerts, "List alerts, critical ones first"),
    get("/alerts/{alert}", alerts.get_alert, "Get one alert"),
    post(
        "/alert-routes/{alert_route}/actions/test",
        send_test_message,
        "Send a test message to a route's email addresses or webhook",
    ),
)
