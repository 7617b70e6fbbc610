"""Defines the methods of ``client.costs``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.cost import CostsView


class CostsResource(Resource):
    def get(
        self,
        *,
        month: str | None = None,
        by: str | None = None,
        split: str | None = None,
        limit: int | None = None,
    ) -> CostsView:
        """Get the costs and allocated resources of a month.

        ``month`` is this one (UTC) unless given. ``split``: a real bill, to be divided as the
        costs are. ``limit``: the most lines of the answer.

        ``GET /api/v1/costs``
        """
        return self._calls.send(
            "GET", "/api/v1/costs", {"month": month, "by": by, "split": split, "limit": limit}
        ).decode(CostsView)

    def export(
        self, *, month: str | None = None, by: str | None = None, split: str | None = None
    ) -> bytes:
        """Download all lines of a month as CSV.

        As for the report of a month, but with all lines.

        ``GET /api/v1/costs/export``
        """
        return self._calls.send(
            "GET", "/api/v1/costs/export", {"month": month, "by": by, "split": split}
        ).body
