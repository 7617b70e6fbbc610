"""Defines the methods of ``client.metrics``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Literal

from ..calls import Resource
from ..views.usage import UsageView


class MetricsResource(Resource):
    def list(
        self, *, limit: int | None = None, kind: Literal["node", "vm"] | None = None
    ) -> tuple[UsageView, ...]:
        """List the current usage of nodes or VMs.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/metrics``
        """
        return self._calls.collect(UsageView, "/api/v1/metrics", {"kind": kind}, limit)
