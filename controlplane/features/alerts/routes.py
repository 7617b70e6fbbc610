"""Defines the routes of alerts. Silences and alert routes are resource kinds."""

from __future__ import annotations

from controlplane.api.route import Route, get
from controlplane.features.alerts.services import alerts

ROUTES: tuple[Route, ...] = (
    get("/alerts", alerts.list_alerts, "List alerts, critical ones first"),
    get("/alerts/{alert}", alerts.get_alert, "Get one alert"),
)
