"""Tests shell completion: its candidates, its failures, and its script in bash."""

from __future__ import annotations

import shlex
import subprocess
import sys
import threading

import pytest

from controlplane.cli.core import name_lookup
from controlplane.cli.core.context import (
    ClientContext,
    SavedLogin,
    config_path,
    load_config,
    remember,
)
from controlplane.cli.core.parameter_kinds import EXCEPTIONS
from controlplane.registry import ROUTES
from tests.reference.cli import find_command
from tests.worlds.cli.fake_api import (
    NOW,
    Cli,
    FakeApi,
    Reply,
    a_node,
    a_vm,
    an_operation,
    listing,
    problem,
)
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]


@pytest.fixture(autouse=True)
def _objects(api: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(name_lookup, "LIMIT_S", 60)
    monkeypatch.setattr(name_lookup, "CONNECT_TIMEOUT_S", 60)
    api.on("GET", "vms?view=row", listing(a_vm("web-1"), a_vm("web-2"), a_vm("db-1")))
    api.on("GET", "vms/db-1", a_vm("db-1"))
    api.on("GET", "vms/db-1/snapshots", listing({"name": "monday"}))
    api.on("GET", "nodes", listing(a_node()))
    api.on("GET", "pools", listing({"name": "default"}))
    api.on("GET", "networks", listing({"name": "lan"}, {"name": "two\nlines"}))
    api.on("GET", "operations", listing(an_operation()))


def complete(cli: Cli, line: str) -> str:
    assert cli.run("__complete", f"novacron {line}") == 0
    assert cli.stderr == ""
    kind, *words = (row.partition("\t")[0] for row in cli.stdout.splitlines())
    return "FILES" if kind == "files" else " ".join(words)


def save_login(cli: Cli, name: str, **fields: object) -> None:
    cli.environ = {"HOME": cli.environ["HOME"]}
    context = ClientContext((cli.api.url,), cli.files.ca_file.read_text(), **fields)
    remember(config_path(cli.environ), name, context)


def test_commands_options_and_names_are_completed(cli: Cli) -> None:
    expected = {
        "vo": "volume",
        "repl": "replication",
        "vm snapshot ": "ls revert rm take",
        "vm create a --mem": "--memory",
        "vm ls --ten": "--tenant",
        "vm ls -o j": "json",
        "vm start ": "db-1 web-1 web-2",
        "vm delete --yes web-1 w": "web-2",
        "vm show \\\n 'd": "db-1",
        "vm show db-1 ": "",
        "vm migrate db-1 --to ": "n1",
        "vm migrate db-1 --to=": "--to=n1",
        "vm move-disk db-1 ": "root",
        "vm move-disk db-1 root --pool ": "default",
        "vm snapshot revert db-1 ": "monday",
        "vm create a --user-data - --nic ": "lan",
        "vm create a --user-data ": "FILES",
        "image upload a ": "FILES",
        "op wait ": "op-1",
        "network create ": "",
        "import copy old ": "",
        "nonsense ": "",
    }

    assert {line: complete(cli, line) for line in expected} == expected
    assert cli.api.sent("GET") == cli.api.requests


@pytest.mark.parametrize(
    "line", ["--context=eu:1 --tenant shop vm show d", "vm show --context 'eu:1' --tenant=shop d"]
)
def test_context_and_tenant_apply(cli: Cli, api: FakeApi, line: str) -> None:
    save_login(cli, "eu:1", token="first")
    save_login(cli, "current", token="second")

    assert complete(cli, line) == "db-1"

    (request,) = api.requests
    assert request.headers["authorization"] == "Bearer first"
    assert request.headers["x-novacron-tenant"] == "shop"


def test_failures_are_silent_and_not_retried(cli: Cli, api: FakeApi) -> None:
    refusals = problem(401, "unauthenticated"), problem(429, "too_many_requests")
    replies = (*refusals, problem(503, "no_leader"), Reply(b"<html>"), Reply(b"", cut=True))
    for reply in replies:
        api.on("GET", "nodes", reply)
        assert complete(cli, "node show ") == ""
    assert complete(cli, "--context unknown node show ") == ""
    assert len(api.requests) == len(replies)


def test_a_hanging_server_is_not_awaited(
    cli: Cli, api: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = threading.Event()

    def answer_late(_: object) -> Reply:
        released.wait(10)
        return Reply(listing(a_node()))

    monkeypatch.setattr(api, "answer", answer_late)
    monkeypatch.setattr(name_lookup, "LIMIT_S", 0.05)

    assert complete(cli, "node show ") == ""
    released.set()


def test_a_renewal_is_saved_even_after_the_time_limit(
    cli: Cli, api: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    save_login(cli, "work", login=SavedLogin("ada", "expired", NOW, "old"))
    renewing = threading.Event()

    def renew_slowly(_: object) -> Reply:
        renewing.set()
        threading.Event().wait(0.1)
        return Reply(
            {"access_token": "a", "refresh_token": "new", "access_expires_at": NOW.isoformat()}
        )

    monkeypatch.setattr(api, "answer", renew_slowly)
    with monkeypatch.context() as patch:
        # The time limit passes just as the renewal reaches the server.
        patch.setattr(threading.Thread, "join", lambda *_: renewing.wait(60))
        complete(cli, "node show ")

    assert load_config(config_path(cli.environ)).contexts["work"].login.refresh_token == "new"


def test_the_tables_name_real_routes_and_commands() -> None:
    paths = {route.path for route in ROUTES if route.method == "GET"}
    assert {f"/api/v1/{kind}s" for kind in name_lookup.LISTED} <= paths
    for path in EXCEPTIONS:
        assert find_command(path.split())[0].command_path == f"novacron {path}"


def test_bash_gets_the_quoted_piece_after_a_colon(cli: Cli) -> None:
    save_login(cli, "eu:a $b", token="first")
    assert cli.run("completion", "bash") == 0
    script = f"""
        novacron() {{ {shlex.quote(sys.executable)} -m controlplane.cli.main "$@"; }}
        {cli.stdout}
        COMP_LINE='novacron --context=eu:a vm ls' COMP_POINT=23
        _novacron novacron a
        printf '%s' "${{COMPREPLY[@]}}"
    """

    done = subprocess.run(["bash", "-c", script], env=cli.environ, capture_output=True, check=True)

    assert done.stdout == rb"a\ \$b"
