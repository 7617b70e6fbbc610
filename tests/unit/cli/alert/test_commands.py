"""novacron alert."""

from __future__ import annotations

from typing import Any

import pytest

from shared.records.alerts import alert_id
from tests.worlds.cli.fake_api import Cli, FakeApi, listing
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

SILENT: dict[str, Any] = {
    "id": alert_id("abc123", "node_silent", {"node": "n1"}),
    "rule": "node_silent",
    "severity": "critical",
    "summary": "Node n1 is silent",
    "labels": {"node": "n1"},
    "began_at": "2026-11-20T11:55:00Z",
    "runbook": "runbooks/node-silent.md",
    "silenced_until": None,
    "silences": [],
}
BACKUP = {**SILENT, "id": alert_id("abc123", "backup_overdue", {}), "labels": {}}
SILENCE = {
    "id": "silence-1",
    "name": "node-silent-n1",
    "until": "2026-11-20T14:00:00Z",
    "match": {"rule": "node_silent", "node": "n1"},
    "comment": "new fans",
    "by": "ada",
}


def test_alerts_are_listed_and_shown(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "alerts", listing(SILENT))
    api.on("GET", f"alerts/{SILENT['id']}", {**SILENT, "silences": ["node-silent-n1"]})
    assert cli.run("alert", "ls", "--severity", "critical", "-l", "node=n1") == 0
    row = cli.stdout.splitlines()[1].split()
    assert row == [SILENT["id"], "critical", "firing", "5m", "Node", "n1", "is", "silent"]
    query = api.sent("GET")[0].query
    assert (query["severity"], query["label"]) == (["critical"], ["node=n1"])
    assert cli.run("alert", "show", SILENT["id"]) == 0
    page = "docs/runbooks/node-silent.md"
    assert f"Runbook:        {page} <{cli.api.url}/{page}>\n" in cli.stdout


@pytest.mark.parametrize(
    "words", [("node_silent", "--node", "n1"), (SILENT["id"],)], ids=["by rule", "by id"]
)
def test_alert_silence_creates_a_silence_for_one_alert(
    cli: Cli, api: FakeApi, words: tuple[str, ...]
) -> None:
    api.on("GET", f"alerts/{SILENT['id']}", SILENT)
    api.on("POST", "silences", SILENCE)
    assert cli.run("alert", "silence", *words, "--for", "4h", "--comment", "new fans") == 0
    assert api.sent("POST")[0].json() == {
        "match": {"rule": "node_silent", "node": "n1"},
        "lifetime_s": 4 * 3600,
        "comment": "new fans",
    }
    assert cli.stdout == (
        "node-silent-n1 created: no notifications for node=n1,rule=node_silent until "
        "2026-11-20T14:00:00Z\n"
    )


def test_a_broad_silence_needs_a_yes(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "alerts", listing(SILENT))
    api.on("POST", "silences", SILENCE)
    for words in (("node_silent",), ("-l", "severity=critical")):
        assert cli.run("alert", "silence", *words) == 2
        assert "for every object (1 firing now)" in cli.stderr
    assert cli.run("alert", "silence") == 2
    assert api.sent("POST") == []
    assert cli.run("alert", "silence", "node_silent", "--yes") == 0


def test_an_alert_about_the_cluster_is_not_broad(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "alerts", listing(BACKUP))
    api.on("POST", "silences", SILENCE)
    assert cli.run("alert", "silence", "backup_overdue") == 0
    assert api.sent("POST")[0].json()["match"] == {"rule": "backup_overdue"}


def test_silences_are_listed_and_ended(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "silences", listing(SILENCE))
    api.on("DELETE", "silences/node-silent-n1", SILENCE)
    silenced = {**SILENT, "silences": ["node-silent-n1"]}
    api.on("GET", f"alerts/{SILENT['id']}", silenced, SILENT)
    assert cli.run("alert", "silences") == 0
    assert "node=n1,rule=node_silent   2026-11-20T14:00:00Z   ada   new fans" in cli.stdout
    for name in ("node-silent-n1", SILENT["id"]):
        assert cli.run("alert", "unsilence", name) == 0
        assert cli.stdout == "node-silent-n1 ended\n"
    assert cli.run("alert", "unsilence", SILENT["id"]) == 1
    assert "is not silenced" in cli.stderr
