"""Defines alerts as the API shows them, and the filter of their list."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.features.alerts.rules import RULE_BY_NAME
from controlplane.services.schemas.record_views import view_from
from controlplane.services.schemas.requests import LabelTerm, PageQuery
from shared.records.alerts import Alert, Severity, Silence, is_matched
from shared.text.names import Reference


class AlertQuery(PageQuery, frozen=True, kw_only=True):
    """``silenced``: list only the alerts that are silenced, or only the others."""

    rule: Reference | None = None
    severity: Severity | None = None
    label: Annotated[tuple[LabelTerm, ...], Meta(max_length=16)] = ()
    silenced: bool | None = None


class AlertView(Struct, frozen=True, kw_only=True):
    """A problem that needs attention. ``labels`` identify the affected object.

    ``runbook`` is the manual page that says what to do. ``silenced_until``: ``silences`` suppress
    notifications until then; null if the alert is not silenced. A resolved alert is listed until
    all its recipients have been notified.
    """

    id: str
    rule: str
    severity: Severity
    summary: str
    labels: dict[str, str]
    value: float
    began_at: datetime
    resolved_at: datetime | None
    runbook: str
    silenced_until: datetime | None
    silences: tuple[str, ...]


class AlertList(Struct, frozen=True, kw_only=True):
    items: tuple[AlertView, ...]
    next_cursor: str | None
    revision: str


def alert_view(alert: Alert, silences: Iterable[Silence], now: datetime) -> AlertView:
    """Return an alert as it is shown; ``silences`` are all that there are."""
    matching = [
        silence for silence in silences if silence.until > now and is_matched(silence.match, alert)
    ]
    rule = RULE_BY_NAME.get(alert.rule)
    return view_from(
        AlertView,
        alert,
        runbook="" if rule is None else rule.runbook,
        silenced_until=max((each.until for each in matching), default=None),
        silences=tuple(sorted(each.name for each in matching)),
    )
