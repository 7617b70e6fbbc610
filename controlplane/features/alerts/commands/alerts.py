"""Records alerts and their end.

A resolved alert is retained while a route has yet to be notified of the resolution; otherwise it is
deleted at once. The events ``alert.fired`` and ``alert.resolved`` stay.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.object_names import Records
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from shared.records.alerts import GIVEN_UP, Alert, AlertRoute

# Each alert is a write with its event; a transaction holds 128 writes, shared with other commands.
ALERTS_AT_ONCE = 50


class FireAlerts(Struct, frozen=True, kw_only=True):
    """Records alerts that are new, that fire again, or whose value has changed.

    Returns how many have fired. Raises UpgradeUnfinished.
    """

    alerts: tuple[Alert, ...]
    by: Author

    def decide(self, transaction: Transaction) -> int:
        require_level(transaction, HARDWARE_LEVEL, "alerts")
        fired = 0
        for alert in self.alerts:
            known = transaction.find(Alert, alert.id)
            if known is not None and known.resolved_at is None:
                transaction.put(replace(known, value=alert.value, summary=alert.summary))
                continue
            # These routes were not notified of the resolution, so for them the alert still fires.
            waiting = () if known is None else known.to_notify
            transaction.put(replace(alert, notified=dict.fromkeys(waiting, transaction.now)))
            _record_event(transaction, "fired", alert, self.by)
            fired += 1
        return fired


class ResolveAlerts(Struct, frozen=True, kw_only=True):
    """Ends alerts whose fault is over. Returns how many."""

    ids: tuple[str, ...]
    by: Author

    def decide(self, transaction: Transaction) -> int:
        found = (transaction.find(Alert, alert_id) for alert_id in self.ids)
        ended = [alert for alert in found if alert is not None and alert.resolved_at is None]
        for alert in ended:
            informed = (route for route, at in alert.notified.items() if at != GIVEN_UP)
            waiting = tuple(sorted(informed))
            resolved = replace(
                alert, resolved_at=transaction.now, notified={}, values={}, to_notify=waiting
            )
            if is_forgotten(transaction, resolved):
                transaction.delete(Alert, alert.id)
            else:
                transaction.put(resolved)
            _record_event(transaction, "resolved", alert, self.by)
        return len(ended)


class ForgetAlerts(Struct, frozen=True, kw_only=True):
    """Deletes resolved alerts for which no route waits any more. Returns how many."""

    ids: tuple[str, ...]

    def decide(self, transaction: Transaction) -> int:
        forgotten = 0
        for alert_id in self.ids:
            alert = transaction.find(Alert, alert_id)
            if alert is not None and is_forgotten(transaction, alert):
                transaction.delete(Alert, alert.id)
                forgotten += 1
        return forgotten


def is_forgotten(records: Records, alert: Alert) -> bool:
    """Return whether an alert is resolved and no route has yet to be notified."""
    routes = (records.find(AlertRoute, route) for route in alert.to_notify)
    is_awaited = any(route is not None and not route.is_gone for route in routes)
    return alert.resolved_at is not None and not is_awaited


def _record_event(transaction: Transaction, what: str, alert: Alert, by: Author) -> None:
    transaction.event(
        f"alert.{what}",
        alert.id,
        by,
        rule=alert.rule,
        severity=alert.severity.value,
        summary=alert.summary,
        labels=alert.labels,
    )
