"""Tests when the disks that a restore has replaced are deleted."""

from __future__ import annotations

from datetime import timedelta
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from controlplane.features.backups.reconcilers.replaced_disks import (
    RUN_MIN,
    ForgetReplaced,
    unneeded,
)
from shared.model import Node, NodeState, ObservedPower
from shared.parts.attachments import DiskFiles, DiskState, VmSnapshot
from shared.parts.inventory import PoolFacts
from tests.worlds.core.tables import SECOND, a_cluster, a_node, a_vm, world_of
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import INVENTORY, HandClock

STARTED = a_vm().status.attempt.permitted_at
REPLACED = VmSnapshot(id="old", name="old", created_at=STARTED, files=(), replaced=True)


@pytest.mark.parametrize(
    ("snapshot", "status", "ran", "expected"),
    [
        pytest.param({}, {}, RUN_MIN, "old", id="the guest has run long enough"),
        pytest.param({}, {}, RUN_MIN - SECOND, "", id="not yet"),
        pytest.param({"created_at": STARTED + SECOND}, {}, RUN_MIN, "", id="restored since"),
        pytest.param({"replaced": False}, {}, RUN_MIN, "", id="a person's snapshot"),
        pytest.param({}, {"attempt": None}, RUN_MIN, "", id="stopped"),
        pytest.param({}, {"power_seen": ObservedPower.PAUSED}, RUN_MIN, "", id="paused"),
    ],
)
def test_replaced_disks_go_once_the_guest_has_run_on_the_restored_ones(
    snapshot: dict[str, Any], status: dict[str, Any], ran: timedelta, expected: str
) -> None:
    vm = a_vm(disks=DiskState(snapshots=(replace(REPLACED, **snapshot),)))
    vm = replace(vm, status=replace(vm.status, **status))
    assert unneeded(vm, STARTED + ran, timedelta()) == expected


@pytest.mark.parametrize(
    ("keep_s", "age", "is_deleted"),
    [
        (None, timedelta(days=3) - SECOND, False),
        (None, timedelta(days=3), True),
        (7 * 86_400, timedelta(days=6), False),
        (0, RUN_MIN, True),
    ],
)
async def test_replaced_disks_stay_as_long_as_those_of_a_deleted_vm(
    keep_s: int | None, age: timedelta, is_deleted: bool
) -> None:
    cluster = a_cluster()
    if keep_s is not None:
        cluster = replace(cluster, deleted_vms=replace(cluster.deleted_vms, keep_s=keep_s))
    world, applier = world_of(cluster, a_vm(disks=DiskState(snapshots=(REPLACED,)))), AsyncMock()
    clock = HandClock()
    clock.at = STARTED + age

    await ForgetReplaced(term_parts(state=world.state, applier=applier, clock=clock)).reconcile()

    assert applier.submit.called == is_deleted


def replaced(name: str, *disks: str) -> VmSnapshot:
    files = tuple(DiskFiles(disk=disk, files=(f"{name}-{disk}",)) for disk in disks)
    return replace(REPLACED, id=name, name=name, files=files)


async def deleted_after(ran: timedelta, node: Node, *snapshots: VmSnapshot) -> list[str]:
    world = world_of(a_cluster(), node, a_vm(disks=DiskState(snapshots=snapshots)))
    applier, clock = AsyncMock(), HandClock()
    clock.at = STARTED + ran
    await ForgetReplaced(term_parts(state=world.state, applier=applier, clock=clock)).reconcile()
    return [call.args[0].snapshot_id for call in applier.submit.call_args_list]


@pytest.mark.parametrize(
    ("disks", "ran", "expected"),
    [
        (["root", "root"], RUN_MIN, []),
        (["root", "root", "root"], RUN_MIN, ["1"]),
        (["root", "root", "root"], RUN_MIN - SECOND, []),
        (["root", "root data", "root data"], RUN_MIN, []),
        (["root data", "root data", "root"], RUN_MIN, []),
        (["root", "data", "root", "root"], RUN_MIN, ["2"]),
    ],
)
async def test_only_the_first_and_the_last_replacement_of_a_disk_stay_long(
    disks: list[str], ran: timedelta, expected: list[str]
) -> None:
    snapshots = (replaced(str(number), *names.split()) for number, names in enumerate(disks))
    assert await deleted_after(ran, a_node(), *snapshots) == expected


@pytest.mark.parametrize(
    ("pool", "faults", "node", "ran", "is_deleted"),
    [
        pytest.param({}, {}, {}, RUN_MIN, True, id="low"),
        pytest.param({}, {}, {}, RUN_MIN - SECOND, False, id="the guest may not boot"),
        pytest.param({"free_gib": 12}, {}, {}, RUN_MIN, False, id="enough"),
        pytest.param({"reclaimable_gib": 1}, {}, {}, RUN_MIN, False, id="deleted VMs go first"),
        pytest.param({"name": "other"}, {}, {}, RUN_MIN, False, id="another pool"),
        pytest.param({"unavailable": True}, {}, {}, RUN_MIN, False, id="outage"),
        pytest.param({}, {"default": "not mounted"}, {}, RUN_MIN, False, id="fault"),
        pytest.param({}, {}, {"state": NodeState.SILENT}, RUN_MIN, False, id="old report"),
    ],
)
async def test_replaced_disks_go_early_from_a_pool_that_is_low_on_space(
    pool: dict[str, Any],
    faults: dict[str, str],
    node: dict[str, Any],
    ran: timedelta,
    is_deleted: bool,
) -> None:
    facts = PoolFacts(**{"name": "default", "capacity_gib": 100, "free_gib": 11, **pool})
    inventory = replace(INVENTORY, pools=(facts,), pool_faults=faults)
    snapshot = replaced("old", a_vm().spec.disks[0].name)
    assert (
        bool(await deleted_after(ran, a_node(inventory=inventory, **node), snapshot)) == is_deleted
    )
