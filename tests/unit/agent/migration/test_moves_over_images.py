"""Tests that a disk made from an image goes on to lie over it on another node, whatever releases
the two agents and the leader have.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from msgspec.structs import replace

from agent.simulated.images import SimulatedImages
from controlplane.commands.sagas import unchanged
from controlplane.commands.vm.migrations import begin_transfer
from shared.derived.vm_properties import over_images
from shared.errors import HypervisorError
from shared.journals.migration import EndState, MigrationStage
from shared.model import DiskSpec, Vm
from shared.parts.attachments import DiskFiles, DiskOrigin, DiskState, PoolFile, VmSnapshot
from shared.parts.inventory import MigrationFacts
from shared.parts.spec_parts import DiskSource
from tests.image_replicas import IMAGE
from tests.worlds.agent.migration_pair import A_WHILE_S, DESTINATION, SOURCE, VOLUME, Pair, pair
from tests.worlds.core.move_world import MoveWorld

Stage = MigrationStage
OVER_IT = {"over_images": ("root",)}
FILE = PoolFile(pool="default", name=VOLUME)
IN_IMAGE, WRITTEN = {1: 11, 2: 12}, {2: 22, 3: 23}


@asynccontextmanager
async def over_an_image() -> AsyncIterator[Pair]:
    """Run a guest whose disk lies over an image, of which the other node can get a copy."""
    async with pair() as it:
        for node in (it.one, it.two):
            node.state.storage.content("default", IMAGE).blocks = dict(IN_IMAGE)
        it.one.state.storage.copies[IMAGE] = bytearray()
        it.one.state.storage.over["default", VOLUME] = IMAGE
        for block, content in WRITTEN.items():
            it.one.state.storage.write(FILE, block, content)
        it.origins = (DiskOrigin(disk="root", image=IMAGE),)
        it.images = (it.two.replicas.image.order("r1"),)
        yield it


async def moved(it: Pair) -> None:
    """Move the guest as the leader does, once its destination is ready."""
    report = await it.report_after(SOURCE, Stage.TRANSFER)
    assert (report.end, report.fault) == (EndState.ABSENT, None)
    assert it.two.state.storage.read(FILE) == IN_IMAGE | WRITTEN


@pytest.mark.virtual_clock
async def test_only_its_own_file_is_copied() -> None:
    async with over_an_image() as it:
        report = await it.report_after(DESTINATION, Stage.PREPARE, **OVER_IT)
        assert report.target is not None
        assert report.target.over_images == {"root": IMAGE}
        it.target = report.target
        await moved(it)
        assert it.two.state.storage.over == {("default", VOLUME): IMAGE}
        assert it.two.state.storage.content("default", VOLUME).blocks == WRITTEN


@pytest.mark.virtual_clock
@pytest.mark.parametrize("old", ["leader", "source", "destination"])
async def test_disk_over_an_image_is_copied_whole_if_any_side_is_older(old: str) -> None:
    async with over_an_image() as it:
        # An older agent does not know that part of the order.
        asked: dict[str, Any] = {} if old == "destination" else OVER_IT
        report = await it.report_after(DESTINATION, Stage.PREPARE, **asked)
        assert report.target is not None
        it.target = report.target
        if old != "destination":
            # An older leader does not pass it on, and an older source does not look at it.
            it.target = replace(report.target, over_images={})
        await moved(it)
        blocks = it.two.state.storage.content("default", VOLUME).blocks
        assert blocks == IN_IMAGE | WRITTEN


@pytest.mark.virtual_clock
async def test_disk_that_no_longer_lies_over_its_image_is_copied_whole() -> None:
    async with over_an_image() as it:
        report = await it.report_after(DESTINATION, Stage.PREPARE, **OVER_IT)
        it.target = report.target
        storage = it.one.state.storage
        blocks = storage.read(FILE)
        del storage.over["default", VOLUME]
        storage.content("default", VOLUME).blocks = blocks
        await moved(it)
        assert it.two.state.storage.content("default", VOLUME).blocks == IN_IMAGE | WRITTEN


@pytest.mark.virtual_clock
async def test_an_image_that_cannot_be_had_holds_up_no_vm() -> None:
    async with over_an_image() as it:
        it.two.hooks.refuse["make_image_copy"] = HypervisorError("the pool is full")
        it.tell(DESTINATION, Stage.PREPARE, **OVER_IT)
        await asyncio.sleep(20 * A_WHILE_S)
        it.target = it.report(DESTINATION).target
        assert it.target is not None
        assert it.target.over_images == {}
        await moved(it)
        assert it.two.state.storage.over == {}


@pytest.mark.virtual_clock
async def test_no_disk_in_a_pool_of_several_nodes_needs_an_image_of_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with over_an_image() as it:
        monkeypatch.setattr(SimulatedImages, "shared_pools", frozenset({"default"}))
        it.target = (await it.report_after(DESTINATION, Stage.PREPARE, **OVER_IT)).target
        await moved(it)
        assert it.two.state.storage.over == {}


@pytest.mark.virtual_clock
async def test_an_agent_that_begins_anew_says_what_its_files_say() -> None:
    async with over_an_image() as it:
        await it.report_after(DESTINATION, Stage.PREPARE, **OVER_IT)
        await it.two.start_agent()
        report = await it.report_after(DESTINATION, Stage.TRANSFER, **OVER_IT)
        assert report.target is not None
        assert report.target.over_images == {"root": IMAGE}


class ImageWorld(MoveWorld):
    def __init__(self) -> None:
        super().__init__()
        self.image("debian")
        source = DiskSource(image="debian")
        self.vm_id = self.running(disks=(DiskSpec(name="root", size_gib=10, source=source),))

    @property
    def moved(self) -> Vm:
        return self.vm(self.vm_id)


def test_disks_that_lie_over_images_are_those_of_one_file() -> None:
    vm = ImageWorld().moved
    assert over_images(vm, ("root",)) == ("root",)
    assert over_images(vm, ()) == ()
    several = DiskState(files=(DiskFiles(disk="root", files=("a", "b")),))
    assert over_images(replace(vm, disks=several), ("root",)) == ()
    # What an in-place restore of one disk leaves.
    for restored, expected in (("data", ("root",)), ("root", ())):
        files = (DiskFiles(disk=restored, files=("old",)),)
        state = DiskState(
            snapshots=(VmSnapshot(id="s", name="s", created_at=vm.created_at, files=files),)
        )
        assert over_images(replace(vm, disks=state), ("root", "data")) == expected
    whole = tuple(replace(origin, copied=True) for origin in vm.origins)
    assert over_images(replace(vm, origins=whole), ("root",)) == ()


@pytest.mark.parametrize(
    ("agent_can", "there", "lies_over"),
    [(True, {"root": IMAGE}, True), (True, {}, False), (False, {}, False)],
)
def test_the_record_says_what_lies_there(
    agent_can: bool, there: dict[str, str], lies_over: bool
) -> None:
    world = ImageWorld()
    node = world.state.nodes[world.other_id].record
    assert node.inventory is not None
    facts = MigrationFacts(address="a", relay="a:1", tls=False, over_images=agent_can)
    inventory = replace(node.inventory, migration=facts)
    world.state.put(replace(node, inventory=inventory), world.state.revision + 1)
    operation_id = world.migrate(world.vm_id)
    for step in ("admit", "precheck", "claim"):
        world.finish(operation_id, step, world.effects().get(step, unchanged))
    assert world.claim(world.vm_id).over_images == (("root",) if agent_can else ())
    world.finish(operation_id, "prepare", begin_transfer(there))
    for step in ("transfer", "switch"):
        world.finish(operation_id, step, world.effects().get(step, unchanged))
    (origin,) = world.moved.origins
    assert origin.copied is not lies_over
