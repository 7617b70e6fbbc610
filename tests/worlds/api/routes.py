"""Gives an application the routes of a resource at the first request for it.

Most applications of tests answer one request, which takes a tenth of the time of adding all routes.
"""

from __future__ import annotations

from controlplane.api.app import _resource
from controlplane.api.route import Route
from controlplane.registry import ROUTES

_BY_RESOURCE: dict[str, list[Route]] = {}
for _route in ROUTES:
    _BY_RESOURCE.setdefault(_resource(_route.path), []).append(_route)


class RoutesOnDemand:
    """The routes of one application."""

    def __init__(self) -> None:
        self.routes: list[Route] = []
        self._missing = dict(_BY_RESOURCE)

    def load_for_path(self, path: str) -> None:
        self.routes += self._missing.pop(_resource(path), ())

    def all_routes(self) -> tuple[Route, ...]:
        return ROUTES
