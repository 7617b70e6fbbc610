"""VMs from images, from the upload to the guests: real control plane, real agents."""

from __future__ import annotations

import pytest

from controlplane.services.vm.vms import delete_vm
from shared.model import OperationState
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.images import CONTENT, add_image, from_image
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.observers.events import DeleteAsked


async def begin(bench: Bench) -> str:
    """Return the id of an image in a cluster that has no VM yet."""
    await bench.cluster.start()
    await bench.cluster.until_ready()
    return await add_image(bench.cluster)


async def home_of(bench: Bench) -> SimNode:
    return bench.cluster.nodes[await bench.where() or ""]


def test_a_disk_goes_on_to_lie_over_its_image_where_its_vm_moves_to() -> None:
    async def story(bench: Bench) -> None:
        image = await begin(bench)
        vm_id = await bench.make(disks=(from_image(),))
        home = await home_of(bench)
        assert home.state.storage.copies == {image: CONTENT}
        assert list(home.state.storage.over.values()) == [image]

        moved = await bench.ended(await bench.migrate())
        assert moved.state is OperationState.SUCCEEDED, moved.error
        away = await home_of(bench)
        assert away is not home
        assert away.state.storage.copies == {image: CONTENT}
        assert list(away.state.storage.over.values()) == [image]
        (origin,) = bench.judge.replay.vms[vm_id].origins
        assert not origin.copied
        back = await bench.ended(await bench.migrate())
        assert back.state is OperationState.SUCCEEDED, back.error
        assert list(home.state.storage.over.values()) == [image]
        await bench.settled()

    run(story)


@pytest.mark.parametrize("pool", ["default", SHARED_POOL])
def test_a_node_that_dies_while_it_copies_an_image_leaves_nothing_half_made(pool: str) -> None:
    async def story(bench: Bench) -> None:
        await begin(bench)
        nodes = list(bench.cluster.nodes.values())
        for node in nodes:
            node.state.storage.copying_s = 5.0
        making = await bench.begin_making(disks=(from_image(pool=pool, copy=True),))
        await bench.until(lambda: any(node.state.storage.making for node in nodes))
        copying = next(node for node in nodes if node.state.storage.making)
        copying.lose_power()
        copying.boot()
        assert (await bench.ended(making)).state is OperationState.SUCCEEDED
        await bench.settled()
        bench.cluster.observe(DeleteAsked(making.target))
        await bench.ended(await delete_vm(bench.cluster.context(), ADMIN, "web-1"))
        await bench.settled()

    run(story)
