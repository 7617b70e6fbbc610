"""Records what became of the messages to alert routes."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from shared.records.alerts import GIVEN_UP, Alert, AlertRoute


class NoteDelivery(Struct, frozen=True, kw_only=True):
    """Notes that a route has got a message about ``alerts``, which are as the message had them.

    ``problem`` says which of its mail addresses were refused. An alert that was resolved while the
    message was in flight is retained, or recorded again, so that the route is also notified of the
    resolution.
    """

    route_id: str
    alerts: tuple[Alert, ...]
    problem: str = ""
    by: Author

    def decide(self, transaction: Transaction) -> None:
        route = transaction.find(AlertRoute, self.route_id)
        if route is None:
            return
        for sent in self.alerts:
            _note_firing(transaction, route.id, sent)
            _note_resolved(transaction, route.id, sent)
        _note_arrival(transaction, route, self.problem, self.by)


class NoteUndelivered(Struct, frozen=True, kw_only=True):
    """Notes why a route's messages do not arrive. ``gave_up``: there are no further tries."""

    route_id: str
    why: str
    gave_up: bool = False
    is_gone: bool = False
    by: Author

    def decide(self, transaction: Transaction) -> None:
        route = transaction.find(AlertRoute, self.route_id)
        if route is None:
            return
        failed = replace(route, undelivered=self.why, is_gone=self.is_gone, is_reached=False)
        transaction.put(failed)
        if self.gave_up or route.undelivered is None:
            kind = "alert_route.gave_up" if self.gave_up else "alert_route.failing"
            transaction.event(kind, route.id, self.by, name=route.name, why=self.why)


class GiveUpAlerts(Struct, frozen=True, kw_only=True):
    """Notes that a route will not be told of ``alerts``, unless it works again while they last."""

    route_id: str
    alerts: tuple[Alert, ...]

    def decide(self, transaction: Transaction) -> None:
        for unsent in self.alerts:
            alert = transaction.find(Alert, unsent.id)
            if alert is None or (alert.resolved_at is None) != (unsent.resolved_at is None):
                continue
            if alert.resolved_at is None:
                notified = {**alert.notified, self.route_id: GIVEN_UP}
                transaction.put(replace(alert, notified=notified))
            else:
                transaction.put(_without(alert, self.route_id))


class NoteRouteTest(Struct, frozen=True, kw_only=True, tag="note_route_test"):
    """Notes that a test has reached a route's receiver, and returns the route's id.

    The route then gets what was given up, if it still lasts. Raises NotFound, UpgradeUnfinished.
    """

    route_id: str
    problem: str = ""
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "alert routes")
        route = transaction.resource(AlertRoute, self.route_id)
        transaction.audit("alert_route.test", route.id, self.by)
        _note_arrival(transaction, route, self.problem, self.by)
        return route.id


def _note_firing(transaction: Transaction, route_id: str, sent: Alert) -> None:
    if sent.resolved_at is not None:
        return
    alert = transaction.find(Alert, sent.id)
    if alert is not None and alert.resolved_at is None:
        notified = {**alert.notified, route_id: transaction.now}
        values = {**alert.values, route_id: sent.value}
        transaction.put(replace(alert, notified=notified, values=values))
        return
    ended = alert or replace(
        sent, resolved_at=transaction.now, notified={}, values={}, to_notify=()
    )
    waiting = tuple(sorted({*ended.to_notify, route_id}))
    transaction.put(replace(ended, to_notify=waiting))


def _note_resolved(transaction: Transaction, route_id: str, sent: Alert) -> None:
    alert = transaction.find(Alert, sent.id)
    if sent.resolved_at is None or alert is None:
        return
    if alert.resolved_at is not None:
        transaction.put(_without(alert, route_id))
    else:
        # The alert fires again, but the route was just notified that it is resolved.
        notified = {route: at for route, at in alert.notified.items() if route != route_id}
        transaction.put(replace(alert, notified=notified))


def _without(alert: Alert, route_id: str) -> Alert:
    """Return a resolved alert for which a route does not wait."""
    return replace(alert, to_notify=tuple(each for each in alert.to_notify if each != route_id))


def _note_arrival(transaction: Transaction, route: AlertRoute, problem: str, by: Author) -> None:
    after = replace(route, undelivered=problem or None, is_gone=False, is_reached=True)
    if after == route:
        return
    transaction.put(after)
    if not problem and (route.undelivered or route.is_gone):
        transaction.event("alert_route.recovered", route.id, by, name=route.name)
