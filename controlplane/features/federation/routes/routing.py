"""Decides which cell a request is for. What hands it on is loaded with the first such request."""

from __future__ import annotations

from collections.abc import Mapping

from controlplane.api.answer import Response
from controlplane.api.other_cells import ALL_CELLS, CELL_HEADER, ForeignRequest
from controlplane.api.route import Route
from controlplane.state import ClusterState
from shared.errors import MalformedRequest


class CellRouter:
    """Implements ``OtherCells``."""

    def destination(
        self, state: ClusterState, route: Route, named: bytes | None, path: Mapping[str, str]
    ) -> str:
        return ALL_CELLS if named == ALL_CELLS.encode() and route.permission is not None else ""

    async def serve(self, request: ForeignRequest) -> Response | None:
        from controlplane.features.federation.routes.all_cells import HANDLERS

        route = request.route
        handler = HANDLERS.get((route.method, route.path))
        if handler is None:
            raise MalformedRequest(
                f"{route.method} {route.path} cannot be asked of all cells: name one in {CELL_HEADER}"
            )
        return await handler(request)
