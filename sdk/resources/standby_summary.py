"""Defines the methods of ``client.standby_summary``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.standby import StandbySummary


class StandbySummaryResource(Resource):
    def get(self, *, standby: str | None = None) -> StandbySummary:
        """List replicated VMs with the state of their standby copies, worst first.

        ``standby``: only the VMs for which this one counts.

        ``GET /api/v1/standby-summary``
        """
        return self._calls.send("GET", "/api/v1/standby-summary", {"standby": standby}).decode(
            StandbySummary
        )
