"""Defines the methods of ``client.alerts``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from ..calls import Resource, segment
from ..views.alert import AlertView


class AlertsResource(Resource):
    def list(
        self,
        *,
        limit: int | None = None,
        rule: str | None = None,
        severity: Literal["critical", "warning"] | None = None,
        label: Sequence[str] | None = None,
        silenced: bool | None = None,
    ) -> tuple[AlertView, ...]:
        """List alerts, critical ones first.

        ``silenced``: list only the alerts that are silenced, or only the others.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/alerts``
        """
        return self._calls.collect(
            AlertView,
            "/api/v1/alerts",
            {"rule": rule, "severity": severity, "label": label, "silenced": silenced},
            limit,
        )

    def get(self, alert: str) -> AlertView:
        """Get one alert.

        ``GET /api/v1/alerts/{alert}``
        """
        return self._calls.send("GET", f"/api/v1/alerts/{segment(alert)}").decode(AlertView)
