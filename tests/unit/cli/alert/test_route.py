"""novacron alert route."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.worlds.cli.fake_api import Cli, FakeApi, listing, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

OPS: dict[str, Any] = {
    "id": "alert-route-1",
    "name": "ops",
    "created_at": "2026-12-21T10:00:00Z",
    "match": {},
    "mail": ["ada@example.com", "bob@example.com"],
    "webhook": None,
    "undelivered": None,
}
PAGER: dict[str, Any] = {
    **OPS,
    "name": "pager",
    "match": {"severity": "critical"},
    "mail": [],
    "webhook": "https://hooks.example.com/in",
    "undelivered": "it answered with 500",
}
CREATE = ("alert", "route", "create")


def test_routes_are_created_listed_and_deleted(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "alert-routes", OPS)
    assert cli.run(*CREATE, "ops", "--mail", "ada@example.com", "--mail", "bob@example.com") == 0
    assert cli.stdout == "ops created: all alerts go to ada@example.com, bob@example.com\n"
    sent = {"name": "ops", "match": {}, "mail": ["ada@example.com", "bob@example.com"]}
    assert api.sent("POST")[0].json() == sent
    api.on("GET", "alert-routes", listing(OPS, PAGER))
    assert cli.run("alert", "route", "ls") == 0
    assert cli.stdout.splitlines() == [
        "NAME    ALERTS              TO                                 PROBLEM",
        "ops     all                 ada@example.com, bob@example.com   -",
        "pager   severity=critical   https://hooks.example.com/in       it answered with 500",
    ]
    api.on("GET", "alert-routes/pager", PAGER)
    assert cli.run("alert", "route", "show", "pager") == 0
    assert "Problem: it answered with 500" in cli.stdout
    api.on("DELETE", "alert-routes/ops", OPS)
    assert cli.run("alert", "route", "rm", "ops") == 0
    assert cli.stdout == "ops deleted\n"


def test_the_secret_of_a_webhook_is_printed_once(cli: Cli, api: FakeApi, tmp_path: Path) -> None:
    url = ("--webhook", "https://hooks.example.com/in")
    api.on("POST", "alert-routes", {**PAGER, "secret": "whsec_new"}, PAGER, PAGER)
    assert cli.run(*CREATE, "pager", *url, "-l", "severity=critical") == 0
    assert cli.stdout.splitlines() == [
        "pager created: alerts with severity=critical go to https://hooks.example.com/in",
        "whsec_new",
    ]
    assert "save this secret" in cli.stderr
    assert api.sent("POST")[0].json()["match"] == {"severity": "critical"}
    assert cli.run(*CREATE, "pager", *url) == 0
    assert "delete pager and create it again" in cli.stderr, "the first answer was lost"
    file = tmp_path / "secret"
    file.write_text("whsec_own\n")
    assert cli.run(*CREATE, "pager", *url, "--secret-file", str(file)) == 0
    assert api.sent("POST")[2].json()["secret"] == "whsec_own"
    assert "whsec" not in cli.stdout


def test_a_test_says_whether_it_has_arrived(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "alert-routes/ops/actions/test", OPS, {**OPS, "undelivered": "bob is refused"})
    assert cli.run("alert", "route", "test", "ops") == 0
    arrived = "ops: test message delivered to ada@example.com, bob@example.com"
    assert cli.stdout == f"{arrived}\n"
    assert cli.run("alert", "route", "test", "ops") == 0
    assert cli.stdout == f"{arrived}, but bob is refused\n"
    failed = problem(422, "delivery_failed", "hooks.example.com answered with status 500")
    api.on("POST", "alert-routes/pager/actions/test", failed)
    assert cli.run("alert", "route", "test", "pager") == 1
    assert "answered with status 500" in cli.stderr


def test_a_route_to_a_chat_has_no_secret_to_print(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "alert-routes", {**PAGER, "webhook": "https://chat.example/…", "form": "chat"})
    assert cli.run(*CREATE, "pager", "--webhook", "https://chat.example/x", "--form", "chat") == 0
    assert api.sent("POST")[0].json()["form"] == "chat"
    assert cli.stdout.endswith(" go to https://chat.example/… (chat)\n")
    assert cli.stderr == ""
