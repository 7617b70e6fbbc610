"""Tests that a VM keeps the build of its image after an update, wherever it runs next."""

from __future__ import annotations

import pytest

from shared.model import OperationState
from shared.records.images import Image
from tests.sim.components.images import IMAGE, add_image, from_image
from tests.sim.components.node import SHARED_POOL
from tests.sim.standby_bench import StandbyBench, run


@pytest.mark.parametrize("move", ["migration", "HA restart", "standby"])
def test_vm_keeps_its_build_after_an_update(move: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        old = await add_image(bench.cluster)
        pool = SHARED_POOL if move == "HA restart" else "default"
        bench.vm_id = await bench.make(disks=(from_image(pool=pool),))
        new, home = await add_image(bench.cluster, replaces=old), bench.node
        assert bench.cluster.context().state.id_by_name(Image, IMAGE, "default") == new

        if move == "migration":
            assert (await bench.ended(await bench.migrate())).state is OperationState.SUCCEEDED
        elif move == "HA restart":
            await bench.lose_node()
        else:
            await bench.add_standby()
            await bench.next_copy()
            await bench.lose_node()
            await bench.start_from()
        await bench.until_running_beside(home, 60)

        assert [origin.image for origin in bench.vm.origins] == [old]
        assert not any(new in node.state.storage.copies for node in bench.cluster.nodes.values())

    run(story)
