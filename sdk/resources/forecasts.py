"""Defines the methods of ``client.forecasts``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.forecast import ForecastsView


class ForecastsResource(Resource):
    def get(
        self,
        *,
        by: str | None = None,
        add: int | None = None,
        flavor: str | None = None,
        on: str | None = None,
    ) -> ForecastsView:
        """Forecast when memory, vCPUs and pools will be full, and when to order hardware.

        ``by``: a label of nodes, such as ``rack``, for a forecast of each of its values.
        ``add``: so many VMs of a ``flavor`` come on top, ``on`` a day or at once.

        ``GET /api/v1/forecasts``
        """
        return self._calls.send(
            "GET",
            "/api/v1/forecasts",
            {"by": by, "add": add, "flavor": flavor, "on": on},
            None,
            150,
        ).decode(ForecastsView)
