"""Tests the snapshots of a VM whose node has merged files since the control plane's backup."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from shared.model import DiskSpec, ObservedPower
from shared.parts.restores import Restored
from tests.worlds.commands.disks import made, snapshot
from tests.worlds.core.world import BORN, CoreWorld
from tests.worlds.features.backed_up import CLUSTER

RESTORED = replace(CLUSTER, epoch=1, restored=Restored(backup_at=BORN, at=BORN, recovering=False))
AS_RECORDED = {"a": [0], "b": [0, 1], "c": [0, 1, 2]}


@pytest.mark.parametrize(
    ("cluster", "chain", "left"),
    [
        (RESTORED, [0, 1, 2, 3], AS_RECORDED),
        (RESTORED, [0, 2, 3], {"b": [0], "c": [0, 2]}),
        (RESTORED, [0, 1, 3], {"a": [0], "c": [0, 1]}),
        (RESTORED, [0, 3], {"c": [0]}),
        # After a revert to "b", and after a block pull: the other files are unchanged.
        (RESTORED, [0, 1, 2000], AS_RECORDED),
        (RESTORED, [3], AS_RECORDED),
        # The disks were changed since the restore, or there was none.
        (replace(RESTORED, epoch=0), [0, 3], AS_RECORDED),
        (CLUSTER, [0, 3], AS_RECORDED),
    ],
)
def test_only_snapshots_that_a_merge_has_overwritten_are_dropped(cluster, chain, left) -> None:
    world = CoreWorld()
    vm_id = world.running(disks=(DiskSpec(name="root", size_gib=10),))
    for name in AS_RECORDED:
        snapshot(world, vm_id, name)
        made(world, vm_id)
    world.state.put(cluster, 1)

    def files(numbers):
        return tuple(f"{vm_id}-root{f'+{n}' if n else ''}.qcow2" for n in numbers)

    world.report(vm_id, ObservedPower.RUNNING, disk_files=(files(chain),))

    snapshots = {saved.name: saved.files[0].files for saved in world.vm(vm_id).disks.snapshots}
    assert snapshots == {name: files(numbers) for name, numbers in left.items()}
