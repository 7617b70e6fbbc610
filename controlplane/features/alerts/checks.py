"""Finds alert routes whose messages do not arrive. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from controlplane.services.issue import NAME, Issue
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from shared.records.alerts import AlertRoute


def check_alert_routes(routes: Iterable[AlertRoute]) -> Iterator[Issue]:
    for route in routes:
        if route.undelivered is not None:
            yield Issue(
                code=FindingCode.ALERTS_UNDELIVERED,
                kind="alert-route",
                id=route.id,
                name=route.name,
                detail=f"alert notifications are not being delivered: {route.undelivered}",
                remedy=f"fix the receiver, then novacron alert route test {NAME}",
                verdict=FindingVerdict.FAILED,
            )
