"""controlplane.cli.core.global_options: what every command takes, and repeated options."""

from __future__ import annotations

import json
from collections.abc import Iterator

import click
import pytest

from controlplane.cli.core.global_options import LOCAL, RAW_OUTPUT
from controlplane.cli.main import novacron
from tests.worlds.cli.fake_api import Cli, FakeApi, Reply, a_vm, listing, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]


def all_commands(group: click.Group = novacron) -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from ((f"{name} {path}", inner) for path, inner in all_commands(command))
        else:
            yield name, command


def test_every_option_with_one_value_refuses_a_second(cli: Cli, api: FakeApi) -> None:
    for path, command in all_commands():
        options = [option for option in command.params if isinstance(option, click.Option)]
        names = [
            option.opts[-1] for option in options if not option.multiple and not option.is_flag
        ]
        twice = [word for name in names for word in (name, "a", f"{name}=b")]

        assert cli.run(*path.split(), *twice) == 2, path
        assert [name for name in names if f"{name} is given 2 times" not in cli.stderr] == [], path
    assert api.requests == []


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("--tenant a --tenant b vm ls", "--tenant is given 2 times"),
        ("--tenant a vm ls --tenant b", "--tenant is both 'a' and 'b'"),
        ("--context a vm ls --context b", "--context is both 'a' and 'b'"),
        ("vm ls -oname --output table", "--output is given 2 times"),
        ("logout --at-provider --only-here", "--at-provider/--only-here is given 2 times"),
        ("vm ls --all-tenants --tenant a", "are mutually exclusive"),
        ("--tenant a vm show web-1 --all-tenants", "are mutually exclusive"),
        ("vm ls --tenant=", "needs the name of a tenant"),
    ],
)
def test_contradicting_options_are_refused(cli: Cli, api: FakeApi, line: str, error: str) -> None:
    assert cli.run(*line.split()) == 2
    assert error in cli.stderr
    assert api.requests == []


def test_lists_and_plain_flags_may_be_repeated(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms", listing())

    assert cli.run("vm", "ls", "-l", "a=1", "-l", "b=2", "--all-tenants", "--all-tenants") == 0


def test_every_command_takes_the_global_options() -> None:
    commands = dict(all_commands())
    for path, command in commands.items():
        names = [name for parameter in command.params for name in parameter.opts]
        for name in ("--tenant", "--context", "--all-tenants"):
            assert names.count(name) == 1, (path, name)
        assert names.count("-o") == (path not in LOCAL), path
    assert commands.keys() >= LOCAL | RAW_OUTPUT


def test_tenant_after_the_command_is_sent(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms", listing())

    assert cli.run("vm", "ls", "--tenant", "web") == 0
    assert api.requests[-1].headers["x-novacron-tenant"] == "web"


def test_command_without_own_output_prints_the_response(cli: Cli, api: FakeApi) -> None:
    vm = a_vm()
    api.on("PATCH", "vms/web-1", vm)

    assert cli.run("vm", "protect", "web-1", "-o", "json") == 0
    assert json.loads(cli.stdout) == vm
    assert cli.run("vm", "protect", "web-1", "-o", "name") == 0
    assert cli.stdout == "web-1\n"
    assert cli.run("vm", "protect", "web-1") == 0
    assert cli.stdout == "web-1 protected\n"


def test_several_targets_give_a_list_and_each_failure(cli: Cli, api: FakeApi) -> None:
    api.on("PATCH", "vms/web-1", a_vm())
    api.on("PATCH", "vms/nope", problem(404, "not_found"))

    assert cli.run("vm", "protect", "web-1", "nope", "-o", "json") == 9

    assert [vm["name"] for vm in json.loads(cli.stdout)["items"]] == ["web-1"]
    (failure,) = json.loads(cli.stderr.splitlines()[-1])["failures"]
    assert (failure["target"], failure["code"]) == ("nope", "not_found")


def test_problem_is_json_with_the_option_or_the_variable(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms/nope", problem(403, "forbidden", "no \x1b role", request_id="q-1"))
    expected = {"status": 403, "code": "forbidden", "detail": "no \x1b role", "request_id": "q-1"}

    assert cli.run("vm", "show", "nope", "-o", "json") == 5
    assert json.loads(cli.stderr).items() >= expected.items()
    assert "administrator" in json.loads(cli.stderr)["hint"]
    assert cli.stdout == ""

    cli.environ["NOVACRON_OUTPUT"] = "json"
    assert cli.run("vm", "show", "nope") == 5
    assert json.loads(cli.stderr)["code"] == "forbidden"
    assert cli.run("vm", "show", "nope", "-o", "table") == 5
    assert cli.stderr.startswith("error: ")


def test_errors_of_the_command_itself_are_json_too(cli: Cli) -> None:
    assert cli.run("vm", "show", "--nonsense", "-o", "json") == 2
    assert json.loads(cli.stderr)["code"] == "usage"

    del cli.environ["NOVACRON_ENDPOINT"]
    assert cli.run("user", "enable", "ada", "-o", "json") == 5
    assert json.loads(cli.stderr)["code"] == "auth"


def test_login_prints_no_token_as_json(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "cluster", {"cell": "abc123"})
    token = cli.files.root / "login.token"
    token.write_text("nck_key-1_secret")

    assert cli.run("login", "--token-file", str(token), "-o", "json") == 0
    assert json.loads(cli.stdout) == {"name": "default", "endpoints": [api.url], "tenant": ""}


def test_raw_output_stays_as_it_is(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms/web-1/console-log", Reply(b"login:", headers={"Content-Type": "text/plain"}))

    assert cli.run("vm", "logs", "web-1", "-o", "json") == 0
    assert cli.stdout == "login:"
