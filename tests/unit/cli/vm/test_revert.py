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


def test_plain_revert_has_no_field_that_an_older_replica_refuses(cli: Cli, api: FakeApi) -> None:
    api.on("POST", PATH, an_operation("succeeded", kind="vm.revert"))
    assert cli.run(*WORDS) == 0
    assert cli.stdout == "web-1 reverted to then\n"
    assert api.sent("POST")[0].json() == {}
