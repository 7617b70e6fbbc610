"""novacron --tenant and --all-tenants: what the API is asked, and what lists show."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from controlplane.cli.core.context import ClientContext, config_path, remember
from tests import previous_release
from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm, listing, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

HEADER = "x-novacron-tenant"


def asked(api: FakeApi) -> str | None:
    return api.requests[-1].headers.get(HEADER)


def test_the_option_wins_over_the_environment_and_that_over_the_login(
    cli: Cli, api: FakeApi
) -> None:
    api.on("GET", "vms", listing(a_vm()))
    assert cli.run("vm", "ls") == 0
    assert asked(api) is None
    remember(config_path(cli.environ), "east", ClientContext(endpoints=(api.url,), tenant="saved"))
    assert cli.run("vm", "ls") == 0
    assert asked(api) == "saved"
    cli.environ["NOVACRON_TENANT"] = "variable"
    assert cli.run("vm", "ls") == 0
    assert asked(api) == "variable"
    assert cli.run("--tenant", "web", "vm", "ls") == 0
    assert asked(api) == "web"


def test_lists_of_all_tenants_name_each_ones(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms", listing(a_vm(), a_vm("shop") | {"tenant": "tenant-7"}))
    api.on("GET", "tenants", listing({"id": "tenant-7", "name": "web"}))

    assert cli.run("--all-tenants", "vm", "ls") == 0
    assert asked(api) == "*"
    rows = [line.split()[:2] for line in cli.stdout.splitlines()]
    assert rows == [["TENANT", "NAME"], ["default", "web-1"], ["web", "shop"]]


def test_the_option_may_follow_the_command(cli: Cli, api: FakeApi) -> None:
    for collection, command in (("vms", "vm"), ("volumes", "volume"), ("operations", "op")):
        api.on("GET", collection, listing())
        assert cli.run(command, "ls", "--all-tenants") == 0
        assert asked(api) == "*"
        assert cli.run("--tenant", "web", command, "ls", "--all-tenants") == 2


def test_a_list_of_what_has_no_tenant_stays_as_it_is(cli: Cli, api: FakeApi) -> None:
    flavor = {"id": "flavor-1", "name": "small", "vcpus": 1, "memory_mib": 512}
    api.on("GET", "flavors", listing(flavor))

    assert cli.run("--all-tenants", "flavor", "ls") == 0
    assert cli.stdout.startswith("NAME")


def test_a_tenant_that_does_not_exist_is_left_where_it_was_chosen(cli: Cli, api: FakeApi) -> None:
    context = ClientContext(endpoints=(api.url,), tenant="web")
    remember(config_path(cli.environ), "east", context)
    api.on("GET", "vms", problem(404, "not_found", "there is no tenant 'web'"))
    api.on("GET", "vms/a", problem(404, "not_found", "there is no tenant 'web'"))
    api.on("GET", "tenants/nope", problem(404, "not_found", "there is no tenant 'nope'"))
    back = "context use --tenant ''; then `novacron whoami` shows your tenants"

    assert cli.run("vm", "ls") == 3
    assert f"try: novacron {back}\n" in cli.stderr
    assert cli.run("vm", "show", "a") == 3
    assert f"try: novacron {back}\n" in cli.stderr
    assert cli.run("--context", "east", "vm", "ls") == 3
    assert f"try: novacron --context east {back}\n" in cli.stderr
    assert cli.run("tenant", "show", "nope") == 3
    assert "try:" not in cli.stderr
    assert cli.run("--tenant", "web", "vm", "ls") == 3
    assert "try: `novacron whoami`, which shows your tenants\n" in cli.stderr
    cli.environ["NOVACRON_TENANT"] = "web"
    assert cli.run("vm", "ls") == 3
    assert "try: unset NOVACRON_TENANT; then" in cli.stderr


def test_networks_have_no_number_of_nodes_for_who_sees_none(cli: Cli, api: FakeApi) -> None:
    lan = {"id": "network-1", "name": "lan", "bridge": "br0", "nodes": [], "vms": 2}
    api.on("GET", "networks", listing(lan))

    assert cli.run("network", "ls") == 0
    assert cli.stdout.splitlines()[1].split() == ["lan", "bridge", "br0", "-", "-", "2"]


@pytest.mark.parametrize(
    ("options", "code"),
    [
        (("--tenant", "web", "--all-tenants"), 2),
        (("--tenant", ""), 2),
        (("--tenant", "two words"), 1),
        (("--tenant", "a\r\nX-Other: b"), 1),
        (("--tenant", "x" * 64), 1),
    ],
)
def test_invalid_tenant_name_is_refused_before_any_request(
    cli: Cli, api: FakeApi, options: tuple[str, ...], code: int
) -> None:
    assert cli.run(*options, "vm", "ls") == code
    assert api.requests == []


def test_the_released_command_reads_a_login_that_uses_nothing_new(
    cli: Cli, api: FakeApi, tmp_path: Path
) -> None:
    api.on("GET", "cluster", {"id": "cluster-1", "cell": "k3f9q2"})
    api.on("GET", "vms", listing(a_vm()))
    files = ("--ca", str(cli.files.ca_file), "--token-file", str(cli.files.token_file))
    assert cli.run("login", "--endpoint", api.url, *files) == 0

    released = previous_release.environment(previous_release.unpack(tmp_path))
    command = (sys.executable, "-m", "controlplane.cli.main", "vm", "ls", "-o", "name")
    home = {"HOME": cli.environ["HOME"]}
    done = subprocess.run(command, env=released | home, capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (0, b"web-1\n"), done.stderr
