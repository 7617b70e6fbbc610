"""Defines the methods of ``client.summary``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.capacity import SummaryView


class SummaryResource(Resource):
    def get(self) -> SummaryView:
        """Get counts of VMs, nodes and operations, and free capacity.

        ``GET /api/v1/summary``
        """
        return self._calls.send("GET", "/api/v1/summary").decode(SummaryView)
