"""Defines the routes of costs."""

from __future__ import annotations

from controlplane.api.answer import CSV
from controlplane.api.route import Route, get
from controlplane.features.costs.services import reports

ROUTES: tuple[Route, ...] = (
    get("/costs", reports.get_costs, "Get the costs and allocated resources of a month"),
    get("/costs/export", reports.export_costs, "Download all lines of a month as CSV", text=CSV),
)
