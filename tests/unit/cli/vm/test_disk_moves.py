"""Tests `novacron vm move-disk`, for one disk and for all in a pool."""

from __future__ import annotations

import json
from typing import Any

import pytest

from controlplane.cli.core.errors import Exit
from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm, an_operation, listing
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

DONE = an_operation("succeeded", kind="vm.move_disk")
FAILED = an_operation("failed", kind="vm.move_disk") | {"error": {"detail": "the pool is full"}}


def with_disks(vm_id: str, name: str, **pools: str) -> dict[str, Any]:
    disks = [{"name": disk, "size_gib": 1, "pool": pool} for disk, pool in pools.items()]
    return a_vm() | {"id": vm_id, "name": name, "spec": {"disks": disks}}


def test_disk_is_moved_with_its_limit(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "vms/web-1/disks/root/actions/move", DONE)
    assert cli.run("vm", "move-disk", "web-1", "root", "--pool", "fast", "--mib-per-s", "50") == 0
    assert cli.stdout == "web-1 now has disk root in pool fast\n"
    assert api.sent("POST")[0].json() == {"pool": "fast", "mib_per_s": 50}


def test_pool_is_emptied_past_a_disk_that_fails(cli: Cli, api: FakeApi) -> None:
    vms = (with_disks("vm-1", "a", root="old", log="old"), with_disks("vm-2", "b", root="fast"))
    api.on("GET", "vms", listing(*vms))
    api.on("POST", "vms/vm-1/disks/root/actions/move", FAILED)
    api.on("POST", "vms/vm-1/disks/log/actions/move", DONE)
    words = ("vm", "move-disk", "--from-pool", "old", "--pool", "fast")
    assert cli.run(*words) != 0
    assert cli.stdout == "a/log is in pool fast\n"
    assert "a/root" in cli.stderr
    assert "the pool is full" in cli.stderr
    cli.run(*words, "-o", "json")
    assert [each["state"] for each in json.loads(cli.stdout)["items"]] == ["failed", "succeeded"]


def test_empty_pool_needs_no_move(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms", listing(with_disks("vm-2", "b", root="fast")))
    assert cli.run("vm", "move-disk", "--from-pool", "old", "--pool", "fast") == 0
    assert cli.stdout == "no VM has a disk in pool old\n"


def test_plan_shows_notes_and_fails_with_its_reasons(cli: Cli, api: FakeApi) -> None:
    reasons = [{"code": "no_room", "message": "no room"}, {"code": "adopted", "message": "adopted"}]
    planned = {"vm_name": "web-1", "action": "move-disk", "reasons": reasons, "notes": ["2 GiB"]}
    api.on("POST", "vms/web-1/disks/root/actions/move", {"kind": "vm.move_disk", "vms": [planned]})
    assert cli.run("vm", "move-disk", "web-1", "root", "--pool", "fast", "--dry-run") != 0
    assert "no room; adopted" in cli.stdout
    assert "web-1: 2 GiB" in cli.stdout
    assert "dry_run" in str(api.sent("POST")[0])


@pytest.mark.parametrize(
    "words",
    [
        (),
        ("web-1",),
        ("web-1", "root", "--from-pool", "old"),
        ("--from-pool", "fast"),
        ("--from-pool", "old", "--no-wait"),
        ("web-1", "root", "--mib-per-s", "0"),
    ],
    ids=" ".join,
)
def test_contradicting_arguments_send_nothing(
    cli: Cli, api: FakeApi, words: tuple[str, ...]
) -> None:
    assert cli.run("vm", "move-disk", "--pool", "fast", *words) == Exit.USAGE
    assert not api.sent("POST")


def test_limit_disk_sends_only_the_given_limits(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "vms/web-1/disks/root/actions/limit", DONE)
    assert cli.run("vm", "limit-disk", "web-1", "root") == 2
    assert cli.run("vm", "limit-disk", "web-1", "root", "--iops", "0") == 0
    assert [request.json() for request in api.sent("POST")] == [{"iops": 0}]


def test_encryption_shows_the_progress_of_each_disk(cli: Cli, api: FakeApi) -> None:
    running = an_operation(phase="encrypt", kind="vm.encrypt")
    move = an_operation(phase="copy", kind="vm.move_disk", progress={"percent": 40})
    api.on("POST", "vms/db-1/actions/encrypt", running)
    api.on("GET", "operations", listing(), listing(move | {"details": {"disk": "root"}}))
    api.on("GET", "operations/op-1", running, an_operation("succeeded", kind="vm.encrypt"))
    assert cli.run("vm", "encrypt", "db-1", "--mib-per-s", "50") == 0
    assert api.sent("POST")[0].json() == {"mib_per_s": 50}
    assert cli.stderr == "db-1: encrypting disks\ndb-1: encrypting disk root, 40%\n"
    assert cli.stdout == "db-1 is encrypted\n"


def test_refused_plan_of_an_encryption_fails(cli: Cli, api: FakeApi) -> None:
    planned = {"vm_name": "db-1", "reasons": [{"code": "has_snapshots", "message": "snapshots"}]}
    api.on("POST", "vms/db-1/actions/encrypt", {"kind": "vm.encrypt", "vms": [planned]})
    assert cli.run("vm", "encrypt", "db-1", "--dry-run") == Exit.UNSCHEDULABLE
    assert "dry_run" in api.sent("POST")[0].query


@pytest.mark.parametrize(
    "status",
    [
        {"fault": {"code": "key_missing", "detail": "the cause"}},
        {"fault": {"code": "disk_in_clear", "detail": "the cause"}},
        {"conditions": [{"type": "Placed", "reason": "held_up", "message": "the cause"}]},
    ],
)
def test_explain_says_why_an_encrypted_vm_waits(
    cli: Cli, api: FakeApi, status: dict[str, Any]
) -> None:
    api.on("GET", "vms/web-1/placement", {})
    api.on("GET", "vms/web-1", a_vm(**status) | {"spec": {}})
    assert cli.run("vm", "explain", "web-1") == 0
    assert ": the cause\n" in cli.stdout
