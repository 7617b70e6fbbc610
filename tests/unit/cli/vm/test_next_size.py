"""novacron vm set --next-start, and the next size in vm show."""

from __future__ import annotations

import pytest

from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

NEXT = {"vcpus": 2, "memory_mib": 4096, "flavor": "large", "postponed": None}


def test_set_asks_for_a_next_size_and_takes_it_back(cli: Cli, api: FakeApi) -> None:
    api.on("PATCH", "vms/web-1", a_vm() | {"next_size": NEXT})
    assert (
        cli.run("vm", "set", "web-1", "--memory", "4GiB", "--flavor", "large", "--next-start") == 0
    )
    assert cli.stdout == "web-1 gets 2 vCPUs, 4 GiB (flavor large) at its next start\n"
    assert cli.run("vm", "set", "web-1", "--no-next-size") == 0
    assert [each.json() for each in api.sent("PATCH")] == [
        {"next_size": {"memory_mib": 4096, "flavor": "large"}},
        {"next_size": None},
    ]


@pytest.mark.parametrize(
    ("options", "says"),
    [
        (("--next-start",), "needs a size"),
        (("--flavor", "large"), "add --next-start"),
        (("--vcpus", "2", "--next-start", "--no-next-size"), "are mutually exclusive"),
    ],
)
def test_set_refuses_options_that_make_no_size(
    cli: Cli, api: FakeApi, options: tuple[str, ...], says: str
) -> None:
    assert cli.run("vm", "set", "web-1", *options) == 2
    assert says in cli.stderr
    assert not api.sent("PATCH")


def test_set_names_the_option_of_a_refused_next_size(cli: Cli, api: FakeApi) -> None:
    fault = {"pointer": "/next_size/flavor", "code": "not_found", "message": "there is none"}
    api.on("PATCH", "vms/web-1", problem(422, "validation", "not valid", errors=[fault]))
    assert cli.run("vm", "set", "web-1", "--flavor", "nope", "--next-start") == 1
    assert "correct --flavor" in cli.stderr


def test_a_dry_run_of_set_prints_the_plan(cli: Cli, api: FakeApi) -> None:
    planned = {"vm_name": "web-1", "action": "change", "notes": ["it gets more"]}
    api.on("PATCH", "vms/web-1", {"kind": "vm.change", "vms": [planned]})
    assert cli.run("vm", "set", "web-1", "--vcpus", "2", "--next-start", "--dry-run") == 0
    assert "dry_run" in api.sent("PATCH")[0].query
    assert "web-1: it gets more" in cli.stdout


def test_show_says_why_a_size_still_waits(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms/web-1", a_vm())
    assert cli.run("vm", "show", "web-1") == 0
    assert "Next size" not in cli.stdout
    api.on("GET", "vms/web-1", a_vm() | {"next_size": NEXT | {"postponed": "no_room"}})
    assert cli.run("vm", "show", "web-1") == 0
    assert "2 vCPUs, 4 GiB (flavor large), pending until the next start" in cli.stdout
    assert "its last start kept the old size: there was not enough capacity" in cli.stdout
