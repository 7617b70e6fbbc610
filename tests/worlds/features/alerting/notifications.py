"""Shares the fixtures of ``tests/unit/features/alerts/test_notifications.py``."""

from __future__ import annotations

import asyncio
import random
from datetime import datetime, timedelta
from typing import cast

import pytest

from controlplane.features.alerts.commands.alert_routes import CreateAlertRoute
from controlplane.features.alerts.commands.alerts import FireAlerts, ResolveAlerts
from controlplane.features.alerts.notifications import Composer
from controlplane.features.alerts.reconcilers.alert_sending import RecordedNotifications
from controlplane.features.alerts.sender import GROUP_S, Sender
from controlplane.store.applier import Applier
from shared.records.alerts import Alert, AlertRoute, Severity, Silence
from shared.records.history_entries import Event
from tests.worlds.api.world import BORN, SYSTEM, World
from tests.worlds.core.term_parts import term_parts
from tests.worlds.features.alerting.receivers import HandReceivers

SOON_S = GROUP_S + 5


class Term:
    """A leader that sends alerts. The date passes with the loop's time."""

    def __init__(self, world: World, receivers: HandReceivers) -> None:
        self.world = world
        news = RecordedNotifications(
            term_parts(applier=cast(Applier, world), state=world.state, clock=world.clock)
        )
        composer = Composer("abc123", lambda: "https://r1", world.clock)
        self._sender = Sender(news, receivers, composer, random.Random(1))

    async def lasts(self, seconds: float) -> None:
        self.world.clock.at += timedelta(seconds=seconds)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._sender.run()


class Alerts(World):
    """A cluster with routes, whose alerts a test makes."""

    def route(self, name: str, **match: str) -> str:
        route = AlertRoute(
            id="", name=name, created_at=BORN, match=match, mail=("ada@example.com",)
        )
        return self.apply(CreateAlertRoute(route=route, by=SYSTEM))

    def fire(self, name: str, severity: Severity = Severity.CRITICAL) -> None:
        alert = Alert(
            id=f"alert-{name}",
            rule="node_silent",
            severity=severity,
            summary=f"Node {name} is silent",
            began_at=self.clock.now(),
            labels={"node": name},
        )
        self.apply(FireAlerts(alerts=(alert,), by=SYSTEM))

    def storm(self, nodes: int) -> None:
        """Have a number of nodes silent at once."""
        alert = Alert(
            id="alert-storm",
            rule="nodes_silent",
            severity=Severity.CRITICAL,
            summary=f"{nodes} nodes are silent at once",
            began_at=self.clock.now(),
            value=nodes,
        )
        self.apply(FireAlerts(alerts=(alert,), by=SYSTEM))

    def end(self, name: str) -> None:
        assert self.apply(ResolveAlerts(ids=(f"alert-{name}",), by=SYSTEM)) == 1

    def alert(self, name: str) -> Alert:
        alert = self.state.find(Alert, f"alert-{name}")
        assert alert is not None
        return alert

    def silence(self, until: datetime, **match: str) -> None:
        silence = Silence(id="silence-1", name="s", created_at=BORN, until=until, match=match)
        self.state.put(silence, self.state.revision + 1)

    def undelivered(self, route_id: str) -> str | None:
        route = self.state.find(AlertRoute, route_id)
        assert route is not None
        return route.undelivered

    def events_of_routes(self) -> list[str]:
        entries = self.state.history.values()
        kinds = [entry.kind for entry in entries if isinstance(entry, Event)]
        return [kind for kind in kinds if kind.startswith("alert_route.")]
