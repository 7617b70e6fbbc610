"""Tests ``novacron webhook``."""

from __future__ import annotations

from typing import Any

from tests.worlds.cli.fake_api import Cli, FakeApi, listing
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

URL = "https://cmdb.example.com/in"
CMDB: dict[str, Any] = {
    "id": "webhook-1",
    "name": "cmdb",
    "tenant": "default",
    "url": URL,
    "form": "standard",
    "kinds": ["vm.*"],
    "delivery": {"phase": "working"},
}
SINCE = "2026-01-01T10:00:00Z"
DOWN = {"phase": "down", "since": SINCE, "behind_since": SINCE, "why": "it answered with 500"}


def test_create_prints_the_secret_or_what_to_do_without_it(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "webhooks", CMDB | {"secret": "whsec_1"})
    assert cli.run("webhook", "create", "cmdb", URL, "--kind", "vm.*") == 0
    assert cli.stdout == f"cmdb created: events (vm.*) of the tenant go to {URL}\nwhsec_1\n"
    api.on("POST", "webhooks/cmdb/actions/rotate-secret", CMDB | {"earlier_secret_until": SINCE})
    assert cli.run("webhook", "rotate-secret", "cmdb") == 0
    assert "rotate-secret cmdb --keep earlier" in cli.stderr


def test_kinds_that_match_nothing_get_a_warning(cli: Cli, api: FakeApi) -> None:
    warning = "vm.create matches nothing: did you mean vm.created?"
    api.on("POST", "webhooks", CMDB | {"delivery": {"warnings": [warning]}})
    api.on("GET", "events", listing())
    for command in (("webhook", "create", "cmdb", URL), ("events",)):
        assert cli.run(*command, "--kind", "vm.*", "--kind", "vm.create") == 0
        assert f"warning: {warning}\n" in cli.stderr


def test_list_says_since_when_why_and_how_far_behind(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "webhooks", listing(CMDB | {"delivery": DOWN}))
    assert cli.run("webhook", "ls") == 0
    *_, state, behind, _, _, why = filter(None, cli.stdout.splitlines()[1].split("  "))
    assert (state.strip(), why.strip()) == (f"down for {behind.strip()}", DOWN["why"])


def test_replay_takes_exactly_one_choice(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "webhooks/cmdb/actions/replay", CMDB | {"delivery": DOWN})
    for wrong in ((), ("e1.5", "--dead-letters"), ("--since", "noon"), ("--since", "2026-13-01")):
        assert cli.run("webhook", "replay", "cmdb", *wrong) == 2
    for given in (("--since", "2h"), ("--since", SINCE), ("e1.5",), ("--dead-letters",)):
        assert cli.run("webhook", "replay", "cmdb", *given) == 0
    assert "cmdb is down: it answered with 500" in cli.stderr
    last, since, *others = (each.json() for each in api.sent("POST"))
    assert (last, list(since)) == ({"last_s": 7200}, ["since"])
    assert others == [{"events": ["e1.5"]}, {"dead_letters": True}]


def test_dead_letters_are_listed_with_reason_and_status(cli: Cli, api: FakeApi) -> None:
    letter = {"id": "e1.5", "kind": "vm.created", "object_name": "web", "at": SINCE}
    api.on("GET", "webhooks/cmdb/dead-letters", {"items": [letter | {"status": 400, "why": "no"}]})
    assert cli.run("webhook", "dead-letters", "cmdb") == 0
    assert cli.stdout.splitlines()[1].split() == [*letter.values(), "400", "no"]
