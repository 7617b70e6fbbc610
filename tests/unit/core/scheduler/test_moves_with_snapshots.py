"""Tests the control plane's records and orders for the migration of a VM with snapshots."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from controlplane.commands.vm.snapshots import TakeSnapshot
from controlplane.scheduler.moves import move_request
from controlplane.sessions.image_orders import image_orders
from shared.journals.migration import MigrationStage
from shared.messages.protocol import FilesOffer, MigrationRole
from shared.model import DiskSpec, ObservedPower, Vm
from shared.parts.attachments import PoolFile
from shared.parts.spec_parts import DiskSource
from tests.sim.virtual_loop import run_virtual
from tests.worlds.core.agent_sessions import A_WHILE_S, site
from tests.worlds.core.agent_sessions_moves import Move, orders, ready, report_of
from tests.worlds.core.move_world import MoveWorld
from tests.worlds.core.world import USER

ROOT = DiskSpec(name="root", size_gib=10, source=DiskSource(image="debian"))
OFFER = FilesOffer(relay="192.0.2.1:8445", tokens={"vm-1.2.0": "a-token"})


class SnapshotWorld(MoveWorld):
    """A VM with an image below its disk, and a snapshot over that, on its way to ``n2``."""

    def __init__(self, step: str) -> None:
        super().__init__()
        self.image("debian")
        self.vm_id = self.running(disks=(ROOT,))
        self.apply(TakeSnapshot(vm_id=self.vm_id, name="one", quiesced=False, by=USER))
        self.seen(disk_change=1, kept_gib={"default": 3})
        self.operation_id = self.migrate(self.vm_id)
        for name in ("admit", "precheck", "claim", "prepare", "transfer", "switch"):
            if name == step:
                break
            self.finish(self.operation_id, name, *filter(None, [self.effects().get(name)]))

    @property
    def moved(self) -> Vm:
        return self.vm(self.vm_id)

    def seen(self, **fields: Any) -> None:
        """Take a report of the node that the guest runs on."""
        self.report(self.vm_id, ObservedPower.RUNNING, generation=1, **fields)

    def images_for(self, node_id: str) -> int:
        images = {key: stored.record for key, stored in self.state.images.items()}
        return len(image_orders(self.moved, node_id, images.get, {}))


def test_vm_with_snapshots_still_needs_its_image_on_the_new_node() -> None:
    world = SnapshotWorld("prepare")
    assert world.images_for(world.other_id) == 1
    world = SnapshotWorld("")
    assert world.moved.status.node == world.other_id
    assert [origin.copied for origin in world.moved.origins] == [False]
    assert world.images_for(world.other_id) == 1
    assert world.moved.status.kept_gib == {"default": 3}


def test_snapshot_files_count_in_the_disk_space_of_a_migration() -> None:
    world = SnapshotWorld("admit")
    source = world.state.nodes[world.node_id].record
    assert move_request(world.moved, source).disks_gib == {"default": 13}
    world.seen()
    assert world.moved.status.kept_gib == {"default": 3}, (
        "an agent that has not looked says nothing"
    )
    world.seen(kept_gib={})
    assert move_request(world.moved, source).disks_gib == {"default": 10}


def test_files_that_are_merged_before_it_sets_out_are_not_asked_for() -> None:
    world = SnapshotWorld("prepare")
    before = world.moved.status
    merged = (PoolFile(pool="default", name=f"{world.vm_id}-root.qcow2"),)
    world.seen(merged_files=merged, kept_gib={})
    (made_of,) = world.moved.disks.files
    assert made_of.files == (f"{world.vm_id}-root+1.qcow2",)
    assert world.moved.status == before, "all else is for its saga to say"


@pytest.mark.parametrize("stage", [MigrationStage.PREPARE, MigrationStage.TRANSFER])
def test_a_source_lets_its_destination_in_while_that_makes_ready(stage: MigrationStage) -> None:
    async def main() -> None:
        async with site() as it:
            source, destination, move = await ready(it)
            await _to(move, stage)
            await source.send(report_of(move.vm_id, MigrationRole.SOURCE, stage, files=OFFER))
            await asyncio.sleep(A_WHILE_S)
            expected = OFFER if stage is MigrationStage.PREPARE else None
            assert orders(destination)[-1].files == expected
            assert all(each.files is None for each in orders(source))

    async def _to(move: Move, stage: MigrationStage) -> None:
        await move.stage(stage)
        await asyncio.sleep(A_WHILE_S)

    run_virtual(main())
