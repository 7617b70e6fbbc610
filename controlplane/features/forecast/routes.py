"""Defines the route of the capacity forecast."""

from __future__ import annotations

from controlplane.api.route import Route, get
from controlplane.features.forecast.services import forecasts

ROUTES: tuple[Route, ...] = (
    get(
        "/forecasts",
        forecasts.get_forecasts,
        "Forecast when memory, vCPUs and pools will be full, and when to order hardware",
    ),
)
