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
from shared.model import ObservedPower
from shared.parts.attachments import DiskState, VmSnapshot
from tests.worlds.core.tables import SECOND, a_cluster, a_vm, world_of
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import HandClock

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
