"""Tests `novacron cluster restore-review --recover`."""

from __future__ import annotations

import json

import pytest
from msgspec import to_builtins

from controlplane.services.vm.vm_recovery import RecoveryView, VmRecoveryView
from shared.model import VmPhase
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

PATH = "cluster/actions/recover-vms"
COMMAND = ("cluster", "restore-review", "--recover")


def result(name: str, **fields) -> VmRecoveryView:
    return VmRecoveryView(id=f"vm-{name}", name=name, tenant_name="shop", nodes=("n1",), **fields)


DB = result("db", recovered=True, phase=VmPhase.RUNNING, notes=("a note",))
WEB = result("web", obstacles=("its network 'dmz' is missing",))


def test_recovery_continues_with_the_remaining_vms_and_fails_for_obstacles(cli, api):
    first = to_builtins(RecoveryView(items=(DB,), remaining=("vm-web",)))
    api.on("POST", PATH, first, to_builtins(RecoveryView(items=(WEB,))))

    assert cli.run(*COMMAND) == 1

    assert [json.loads(sent.body)["vms"] for sent in api.requests] == [[], ["vm-web"]]
    assert cli.stdout.splitlines() == [
        "shop/db: recovered, Running",
        "  a note",
        "shop/web: cannot be recovered",
        "  its network 'dmz' is missing",
    ]
    assert "1 of 2 VMs cannot be recovered" in cli.stderr


def test_dry_run_asks_for_a_plan_of_the_named_vms(cli, api):
    api.on("POST", PATH, to_builtins(RecoveryView(items=(DB,))))

    assert cli.run(*COMMAND, "--dry-run", "db", "-o", "json") == 0

    (sent,) = api.requests
    assert (sent.query, json.loads(sent.body)) == ({"dry_run": ["true"]}, {"vms": ["db"]})
    assert [item["name"] for item in json.loads(cli.stdout)["items"]] == ["db"]


@pytest.mark.parametrize(
    "options", [("--recover", "--confirm"), ("--confirm", "--dry-run"), ("--confirm", "db")]
)
def test_options_that_could_confirm_by_mistake_are_refused(cli, api, options):
    assert cli.run("cluster", "restore-review", *options) == 2
    assert not api.requests
