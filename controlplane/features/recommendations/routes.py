"""Defines the routes of recommendations."""

from __future__ import annotations

from controlplane.api.route import Route, get, post
from controlplane.features.recommendations.services import recommendations
from controlplane.services.context import write_permission
from shared.records.volumes import Volume

_ONE = "/recommendations/{recommendation}"

ROUTES: tuple[Route, ...] = (
    get(
        "/recommendations",
        recommendations.list_recommendations,
        "List oversized, undersized and unused VMs and volumes",
    ),
    get(_ONE, recommendations.get_recommendation, "Get a recommendation with its metrics"),
    post(
        f"{_ONE}/actions/apply",
        recommendations.apply_recommendation,
        "Apply a recommendation: resize a VM at its next start, or shut down an idle VM",
    ),
    post(
        f"{_ONE}/actions/dismiss",
        recommendations.dismiss_recommendation,
        "Dismiss a recommendation, or undo the dismissal",
        or_permission=write_permission(Volume),
    ),
)
