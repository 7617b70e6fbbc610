"""Tests the alerts of the API, and the silences that users add."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from controlplane.features.alerts.commands.alerts import FireAlerts
from shared.records.alerts import SILENCES_MAX, Alert, Severity
from tests.worlds.api.tenant_world import ALERT
from tests.worlds.api.world import BORN, SYSTEM, World

PRESSED = replace(
    ALERT,
    id="alert-2",
    rule="memory_pressure",
    severity=Severity.WARNING,
    summary="Memory pressure on n2: processes are stalled 30 % of the time",
    began_at=BORN - timedelta(days=1),
    labels={"node": "n2"},
)


def world_with(*alerts: Alert) -> World:
    world = World()
    for name in ("n1", "n2"):
        world.join(name)
    world.apply(FireAlerts(alerts=alerts, by=SYSTEM))
    return world


async def ids(client: Any, query: str = "") -> list[str]:
    answer = await client.get(f"/api/v1/alerts{query}")
    assert answer.status_code == 200, answer.text
    return [item["id"] for item in answer.json()["items"]]


async def test_alerts_are_listed_with_what_to_do() -> None:
    world = world_with(PRESSED, ALERT)
    async with world.client() as client:
        assert await ids(client) == ["alert-1", "alert-2"], "critical ones come first"
        one = (await client.get("/api/v1/alerts/alert-1")).json()
        assert (one["summary"], one["runbook"]) == (ALERT.summary, "runbooks/node-silent.md")
        assert (await client.get("/api/v1/alerts/alert-3")).status_code == 404
        assert await ids(client, "?severity=warning") == ["alert-2"]
        assert await ids(client, "?rule=node_silent&label=node=n1") == ["alert-1"]
        assert await ids(client, "?rule=node_silent&label=node=n2") == []
        page = (await client.get("/api/v1/alerts?limit=1")).json()
        assert await ids(client, f"?limit=1&cursor={page['next_cursor']}") == ["alert-2"]


async def test_silenced_alert_stays_listed_with_the_end_of_its_silence() -> None:
    world = world_with(PRESSED, ALERT)
    body = {"match": {"node": "n1"}, "lifetime_s": 3600, "comment": "new fans"}
    async with world.client() as client:
        silence = (await client.post("/api/v1/silences", json=body)).json()
        assert (silence["name"], silence["by"]) == ("n1", "admin")
        assert await ids(client) == ["alert-1", "alert-2"]
        assert await ids(client, "?silenced=true") == ["alert-1"]
        assert await ids(client, "?silenced=false") == ["alert-2"]
        one = (await client.get("/api/v1/alerts/alert-1")).json()
        assert (one["silenced_until"], one["silences"]) == (silence["until"], ["n1"])
        world.clock.at += timedelta(hours=2)
        assert await ids(client, "?silenced=true") == []


async def test_every_fault_of_a_silence_is_told_at_once() -> None:
    world = world_with()
    match = {"rule": "node_silend", "severity": "high", "node": "n9", "colour": "red"}
    async with world.client() as client:
        answer = await client.post("/api/v1/silences", json={"match": match, "lifetime_s": 60})
        faults = {each["pointer"]: each["message"] for each in answer.json()["errors"]}
        assert faults.keys() == {f"/match/{label}" for label in match}
        assert "node_silent" in faults["/match/rule"]
        everything = await client.post("/api/v1/silences", json={"match": {}, "lifetime_s": 60})
        assert [each["pointer"] for each in everything.json()["errors"]] == ["/match"]
        impossible = {"rule": "backup_overdue", "node": "n1"}
        refused = await client.post(
            "/api/v1/silences", json={"match": impossible, "lifetime_s": 60}
        )
        assert [each["pointer"] for each in refused.json()["errors"]] == ["/match/node"]
        assert (await client.get("/api/v1/silences")).json()["items"] == []


async def test_silences_are_bounded() -> None:
    body = {"match": {"rule": "node_silent"}, "lifetime_s": 60}
    async with world_with().client() as client:
        for _ in range(SILENCES_MAX):
            assert (await client.post("/api/v1/silences", json=body)).status_code == 201
        answer = await client.post("/api/v1/silences", json=body)
        assert (answer.status_code, answer.json()["code"]) == (409, "state_conflict")
