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
        "List VMs and volumes that hold more, or less, than they need",
    ),
    get(_ONE, recommendations.get_recommendation, "Get a recommendation with its figures"),
    post(
        f"{_ONE}/actions/apply",
        recommendations.apply_recommendation,
        "Give a VM the recommended size at its next start, or shut an idle one down",
    ),
    post(
        f"{_ONE}/actions/dismiss",
        recommendations.dismiss_recommendation,
        "Hide a recommendation, or show it again",
        or_permission=write_permission(Volume),
    ),
)
