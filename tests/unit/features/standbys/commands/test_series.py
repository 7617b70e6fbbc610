"""Tests which standby copies are deleted when a new one arrives, or the standby moves."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.vms import DeleteVm
from controlplane.features.standbys.commands.series import PlaceSeries, RecordCopy, RetireSeries
from shared.derived.problems import problem
from shared.errors import StateConflict
from shared.model import AttemptState, Power, Record
from shared.records.standbys import Standby, StandbyCopy, StandbySeries
from tests.worlds.core.tables import (
    DATES,
    NOW,
    SECOND,
    VM_ID,
    a_cluster,
    a_node,
    a_vm,
    restored_cluster,
    world_of,
)

STANDBY = Standby(id="standby-1", name="web", tenant="default", vm=VM_ID, **DATES)


def copy(name: str) -> StandbyCopy:
    return StandbyCopy(id=name, at=NOW, disks=(), generation=1, change=0)


def series(node: str, copies: str, created_at: datetime = NOW, **fields: Any) -> StandbySeries:
    fields |= {"node": node, "copies": tuple(map(copy, copies)), "created_at": created_at}
    return StandbySeries(id=f"on-{node}", vm=VM_ID, standby=STANDBY.id, **fields)


@pytest.mark.parametrize(
    ("before", "keep", "after"),
    [("", 1, "z"), ("a", 1, "z"), ("a", 2, "az"), ("abc", 2, "cz"), ("az", 2, "az")],
)
def test_new_copy_displaces_the_oldest(before: str, keep: int, after: str) -> None:
    world = world_of(a_node("n2"), a_vm(), series("n2", before))

    world.apply(RecordCopy(series_id="on-n2", copy=copy("z"), keep=keep))

    assert world.state.find(StandbySeries, "on-n2").copies == tuple(map(copy, after))


@pytest.mark.parametrize(
    ("earlier", "cluster", "stays"),
    [
        pytest.param(series("n2", "a"), a_cluster(), True, id="with a copy"),
        pytest.param(series("n2", ""), a_cluster(), False, id="empty"),
        # Its node may have copies that the backup lacks.
        pytest.param(series("n2", "", NOW - SECOND), restored_cluster(SECOND), True, id="restored"),
        pytest.param(series("n2", ""), restored_cluster(SECOND), False, id="after the restore"),
    ],
)
def test_earlier_series_stays_until_the_new_node_has_a_copy(
    earlier: StandbySeries, cluster: Record, stays: bool
) -> None:
    world = world_of(cluster, a_node("n2"), a_node("n3"), a_vm(), STANDBY, earlier)

    world.apply(
        PlaceSeries(
            vm_id=VM_ID, standby_id=STANDBY.id, node_id="n3", disks=(), check=lambda *_: None
        )
    )
    assert world.state.find(StandbySeries, earlier.id).deleting != stays

    (new,) = (found for found in world.state.standby_series_of(VM_ID) if found.node == "n3")
    world.apply(RecordCopy(series_id=new.id, copy=copy("z"), keep=1))
    assert world.state.find(StandbySeries, earlier.id).deleting


DELETE = DeleteVm(vm_id=VM_ID, by=Author("ada"))
PURGE = replace(DELETE, purge=True)
UNCOVER = RetireSeries(vm_id=VM_ID, seen=())


@pytest.mark.parametrize(
    ("command", "is_automatic", "fault", "copies", "stays"),
    [
        pytest.param(DELETE, False, "disk_missing", "a", True, id="vm rm"),
        pytest.param(PURGE, False, "disk_missing", "a", False, id="vm rm --purge"),
        pytest.param(DELETE, True, "disk_missing", "a", True, id="group or expiry"),
        pytest.param(PURGE, True, "disk_missing", "a", True, id="expiry without retention"),
        pytest.param(UNCOVER, True, "disk_missing", "a", True, id="removed label"),
        pytest.param(DELETE, False, "disk_missing", "", False, id="vm rm without a copy"),
        pytest.param(DELETE, True, "disk_locked", "a", False, id="expiry with another fault"),
        pytest.param(UNCOVER, True, "disk_locked", "a", False, id="label with another fault"),
    ],
)
def test_only_a_persons_purge_deletes_the_copies_of_a_missing_disk(
    command: DeleteVm | RetireSeries, is_automatic: bool, fault: str, copies: str, stays: bool
) -> None:
    vm = a_vm(Power.STOPPED)
    vm = replace(vm, status=replace(vm.status, fault=problem(fault, "")))
    world = world_of(a_cluster(), a_node("n1"), a_node("n2"), vm, series("n2", copies))
    transaction = Transaction(world.state, world.ids, NOW)
    transaction.is_automatic = is_automatic

    if stays and command is not UNCOVER:
        with pytest.raises(StateConflict, match=r"only data.*standby start.*--purge"):
            command.decide(transaction)
    else:
        command.decide(transaction)

    assert transaction.find(StandbySeries, "on-n2").deleting != stays


@pytest.mark.parametrize(
    ("boot_id", "state", "stays"),
    [
        pytest.param("boot-1", AttemptState.RUNNING, False, id="runs"),
        pytest.param("boot-2", AttemptState.RUNNING, True, id="node has rebooted"),
        pytest.param("boot-1", AttemptState.ENDED, True, id="awaits its start"),
        pytest.param("boot-1", AttemptState.PERMITTED, True, id="starts"),
    ],
)
def test_copies_without_a_standby_stay_until_a_start_has_found_the_disks(
    boot_id: str, state: AttemptState, stays: bool
) -> None:
    vm = a_vm()
    vm = replace(vm, status=replace(vm.status, attempt=replace(vm.status.attempt, state=state)))
    world = world_of(replace(a_node("n1"), boot_id=boot_id), a_node("n2"), vm, series("n2", "a"))

    world.apply(UNCOVER)

    assert world.state.find(StandbySeries, "on-n2").deleting != stays
