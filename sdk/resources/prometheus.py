"""Defines the methods of ``client.prometheus``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.replica import TargetGroup


class PrometheusResource(Resource):
    def list_targets(self) -> tuple[TargetGroup, ...]:
        """List the agents' metrics endpoints, for Prometheus' HTTP service discovery.

        ``GET /api/v1/prometheus/targets``
        """
        return self._calls.send("GET", "/api/v1/prometheus/targets").decode(tuple[TargetGroup, ...])
