"""Finds what has to be ordered within a week, on every replica. The health figures read it."""

from __future__ import annotations

import logging
from collections.abc import Callable
from datetime import datetime

from controlplane.features.forecast.services.forecasts import ALERT_DAYS_MIN, forecasts_of
from controlplane.ports.ledger import LedgerReader
from controlplane.services.context import Context
from shared.errors import NovacronError
from shared.records.alerts import Alert

log = logging.getLogger("controlplane.reconcilers.forecast.orders")

RULE = "order_due"
DAYS_BEFORE = 7
# An open alert stays until the day is further ahead than this. Without that, it began or ended 57
# times in two years of a real fleet; with it, 3 times.
DAYS_BEFORE_WHILE_OPEN = 28

Rows = dict[tuple[str, ...], float]


class DueOrders:
    """``rows`` has 1 or 0 by resource and pool; it is None before the first pass."""

    name = "forecast"
    # The dates change once a day, but a new node ends the alert this soon.
    period_s = 300.0

    def __init__(self, context: Callable[[], Context]) -> None:
        self._context = context
        self._is_failing = False
        self.rows: Rows | None = None

    def figures(self, now: datetime) -> dict[str, Rows]:
        return {} if self.rows is None else {"novacron_order_due": self.rows}

    async def reconcile(self) -> None:
        """Evaluate the day's forecast; without a forecast, no alert fires or is resolved."""
        context = self._context()
        try:
            due = await _due(context)
        except NovacronError as error:
            if not self._is_failing:
                log.warning("no forecast is available, so its alerts are unchanged: %s", error)
            due, self._is_failing = None, True
        else:
            self._is_failing = False
        self.rows = _alerted(context) if due is None else due


async def _due(context: Context) -> Rows | None:
    now, begun_at = context.clock.now(), context.ports[LedgerReader].begun_at()
    if begun_at is None:
        return None
    rows: Rows = {}
    if (now - begun_at).days < ALERT_DAYS_MIN:
        return rows
    forecasts = await forecasts_of(context, await context.ports[LedgerReader].current_capacity())
    alerted = _alerted(context)
    for forecast in forecasts:
        # A name may be that of a shared pool and of local ones.
        key = (forecast.resource.value, forecast.pool)
        days = DAYS_BEFORE_WHILE_OPEN if key in alerted else DAYS_BEFORE
        is_due = forecast.order_by is not None and (forecast.order_by - now.date()).days <= days
        rows[key] = max(rows.get(key, 0), int(is_due and forecast.alerts))
    return rows


def _alerted(context: Context) -> Rows:
    alerts = (stored.record for stored in context.state.all_of(Alert))
    return {
        (alert.labels.get("resource", ""), alert.labels.get("pool", "")): 1
        for alert in alerts
        if alert.rule == RULE and alert.resolved_at is None
    }
