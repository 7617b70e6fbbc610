"""Tests what the leader retains because a restore may have lost its record."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.recover_volume import RecoverVolume
from controlplane.commands.restored import may_lack_copies, may_lack_record
from shared.derived.vm_properties import attempt_generation, volume_name
from shared.errors import StateConflict
from shared.model import SCHEMA_LEVEL, DiskSpec, Vm
from shared.parts.attachments import DiskFiles, DiskState, PoolFile, VmSnapshot
from shared.parts.restores import NUMBERS_PER_S, Restored
from shared.records.cluster import Cluster
from shared.records.standbys import StandbyCopy, StandbySeries
from shared.records.volumes import Volume
from shared.runtime.ids import RANDOM_BITS, UNIQUE_LENGTH, base32hex
from tests.worlds.core.restored_world import DOWN, EPOCH, RUNNING, RestoredWorld
from tests.worlds.core.world import BORN, CELL, LEADER

DAYS = [BORN + timedelta(days=number) for number in range(10)]
RESTORED = Restored(backup_at=DAYS[5], at=DAYS[7], earlier=((DAYS[1], DAYS[3]),))
CLUSTER = Cluster(id="cluster-1", cell=CELL, created_at=BORN, restored=RESTORED)
NEW = EPOCH * NUMBERS_PER_S + 1


@pytest.mark.parametrize(
    ("day", "lost"), [(0, False), (2, True), (4, False), (6, True), (8, False)]
)
def test_a_record_may_be_lost_between_any_backup_and_its_restore(day: int, lost: bool) -> None:
    unique = base32hex(int(DAYS[day].timestamp() * 1000) << RANDOM_BITS, UNIQUE_LENGTH)
    assert may_lack_record(CLUSTER, f"image-{CELL}{unique}") == lost
    assert not may_lack_record(replace(CLUSTER, restored=None), f"image-{CELL}{unique}")


@pytest.mark.parametrize(
    ("created", "copied", "lacks"),
    [(0, (), True), (0, (4,), True), (0, (4, 8), False), (8, (), False)],
)
def test_a_series_may_lack_copies_until_it_has_a_new_one(
    created: int, copied: tuple[int, ...], lacks: bool
) -> None:
    copies = (StandbyCopy(id="c", at=DAYS[day], disks=(), generation=1, change=0) for day in copied)
    series = StandbySeries(
        id="s", vm="vm-1", standby="s", created_at=DAYS[created], copies=tuple(copies)
    )
    assert may_lack_copies(CLUSTER, series) == lacks


def file(vm_id: str, change: int) -> str:
    return volume_name(vm_id, "root").replace(".", f"+{change}." if change else ".")


def restored_vm(world: RestoredWorld, vm_id: str, **state: Any) -> Vm:
    vm = world.vm(vm_id)
    spec = replace(vm.spec, disks=(DiskSpec(name="root", size_gib=1),))
    world.put(replace(vm, spec=spec, disks=DiskState(**state)))
    world.restore()
    return vm


@pytest.mark.parametrize(
    ("recorded", "saved", "found", "recovered"),
    [
        ((0,), (), (0, 1, 2), [(0,), (0, 1)]),
        ((0, 1), (), (0, 1, 2), [(0, 1)]),
        ((0, 1), (0,), (0, 2), []),
        ((0,), (), (0, NEW), []),
        ((0,), (), (2,), []),
    ],
    ids=["two", "after-a-deleted-one", "reverted", "of-this-epoch", "replaced"],
)
def test_lost_overlays_get_their_snapshots_back(
    recorded: tuple[int, ...],
    saved: tuple[int, ...],
    found: tuple[int, ...],
    recovered: list[tuple[int, ...]],
) -> None:
    world = RestoredWorld()
    vm_id = world.running()

    def chains(changes: tuple[int, ...]) -> tuple[DiskFiles]:
        return (DiskFiles(disk="root", files=tuple(file(vm_id, change) for change in changes)),)

    snapshots = (VmSnapshot(id="s", name="s", created_at=BORN, files=chains(saved)),) * bool(saved)
    restored_vm(world, vm_id, files=chains(recorded), snapshots=snapshots)
    vm = world.settle(vm_id, world.seen("n1", 1, RUNNING, disks=(chains(found)[0].files,)))
    new = vm.disks.snapshots[len(snapshots) :]
    assert [snapshot.files for snapshot in new] == [chains(changes) for changes in recovered]


@pytest.mark.parametrize("has_started", [False, True])
def test_a_change_deletes_no_files_once_a_later_guest_has_started(has_started: bool) -> None:
    world = RestoredWorld()
    vm_id = world.running()
    discarded = (PoolFile(pool="default", name=file(vm_id, 1)),)
    generation = attempt_generation(restored_vm(world, vm_id, discarded=discarded))
    vm = world.settle(vm_id, world.seen("n1", generation + has_started, DOWN))
    assert vm.disks.discarded == (() if has_started else discarded)


@pytest.mark.parametrize(
    ("known", "refusal"),
    [
        ({}, ""),
        ({"files": ("volume-1+2.qcow2",)}, ""),
        ({"files": ("volume-1+3.qcow2",)}, "older"),
        ({"vm": "vm-1"}, "attached"),
        ({"deleting": True}, "being deleted"),
    ],
)
def test_a_recorded_volume_gets_only_newer_files_while_it_is_detached(
    known: dict[str, Any], refusal: str
) -> None:
    world, files = RestoredWorld(), ("volume-1.qcow2", "volume-1+2.qcow2")
    restored = replace(RESTORED, recovering=False)
    world.put(replace(CLUSTER, restored=restored, schema_level=SCHEMA_LEVEL))
    world.put(
        Volume(id="volume-1", name="a", created_at=BORN, updated_at=BORN, size_gib=1, **known)
    )
    command = RecoverVolume(
        volume_id="volume-1",
        name="b",
        tenant="other",
        pool="default",
        node_id=world.two,
        files=files,
        size_gib=2,
        by=LEADER,
    )
    if refusal:
        with pytest.raises(StateConflict, match=refusal):
            world.apply(command)
        return
    world.apply(command)
    volume = world.state.volumes["volume-1"].record
    assert (volume.name, volume.files, volume.node) == ("a", files, world.two)
