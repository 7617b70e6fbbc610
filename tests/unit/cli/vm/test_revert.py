"""Tests `novacron vm snapshot revert`."""

from __future__ import annotations

from tests.worlds.cli.fake_api import Cli, FakeApi, an_operation
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

PATH = "vms/web-1/snapshots/then/actions/revert"
WORDS = ("vm", "snapshot", "revert", "web-1", "then", "--yes")


def test_restart_is_sent_and_reported(cli: Cli, api: FakeApi) -> None:
    api.on("POST", PATH, an_operation("succeeded", kind="vm.revert_restart"))
    assert cli.run(*WORDS, "--restart") == 0
    assert cli.stdout == "web-1 reverted to then and started\n"
    assert api.sent("POST")[0].json() == {"restart": True}


def test_memory_options_are_sent(cli: Cli, api: FakeApi) -> None:
    for path in (PATH, "vms/web-1/snapshots", "vms/web-1/actions/start"):
        api.on("POST", path, an_operation("succeeded"))
    assert cli.run(*WORDS, "--no-memory") == 0
    assert cli.run("vm", "snapshot", "take", "web-1", "a", "--memory", "--memory-pool", "nfs") == 0
    assert cli.run("vm", "start", "web-1", "--discard-memory") == 0
    revert, take, start = (request.json() for request in api.sent("POST"))
    assert (revert, start) == ({"memory": False}, {"discard_memory": True})
    assert (take["memory"], take["memory_pool"]) == (True, "nfs")


def test_plain_revert_has_no_field_that_an_older_replica_refuses(cli: Cli, api: FakeApi) -> None:
    api.on("POST", PATH, an_operation("succeeded", kind="vm.revert"))
    assert cli.run(*WORDS) == 0
    assert cli.stdout == "web-1 reverted to then\n"
    assert api.sent("POST")[0].json() == {}
