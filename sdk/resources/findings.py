"""Defines the methods of ``client.findings``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.cluster import FindingList


class FindingsResource(Resource):
    def get(self) -> FindingList:
        """Find current and upcoming problems, with their remedies.

        ``GET /api/v1/findings``
        """
        return self._calls.send("GET", "/api/v1/findings").decode(FindingList)
