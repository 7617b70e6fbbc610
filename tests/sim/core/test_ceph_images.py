"""Tests when the leader deletes base images, and which nodes may copy from a Ceph pool."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.commands.resources.images import DeleteImage
from controlplane.commands.resources.volumes import DeleteVolume, ProtectVolume
from controlplane.reconcilers.resources import ceph_images
from controlplane.services.cluster.restore_review import confirm_restore
from controlplane.services.pools.unrecorded_files import UnrecordedFilesQuery, list_unrecorded_files
from controlplane.services.schemas.restore_review import RestoreConfirmation
from controlplane.services.vm.clones import CloneOrder, clone_vm
from shared.derived.ceph_images import base_volume, image_of_volume
from shared.errors import InUse, StateConflict
from shared.model import DiskSpec
from tests.sim.cluster import ADMIN
from tests.sim.components.ceph import CEPH_POOL, add_ceph_pool
from tests.sim.components.images import BY, add_image, from_image
from tests.sim.disaster import Disaster
from tests.sim.standby_bench import StandbyBench, run

ROOT, LOCAL = from_image(pool=CEPH_POOL), DiskSpec(name="log", size_gib=1)
SWEEP_S = 10.0


@pytest.fixture(autouse=True)
def frequent_sweeps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ceph_images, "SWEEP_PERIOD_S", SWEEP_S)


async def begin(bench: StandbyBench) -> str:
    """Return the id of an image, in a cluster with a Ceph pool."""
    await bench.cluster.start()
    await bench.cluster.until_ready()
    await add_ceph_pool(bench.cluster)
    return await add_image(bench.cluster)


def base_images(bench: StandbyBench) -> list[str]:
    return [name for name in bench.cluster.fabric.shared_pool(CEPH_POOL) if image_of_volume(name)]


async def after_sweeps(bench: StandbyBench) -> list[str]:
    await asyncio.sleep(3 * SWEEP_S)
    return base_images(bench)


async def delete_image(bench: StandbyBench, image_id: str) -> None:
    await bench.cluster.context().execute(DeleteImage(image_id=image_id, by=BY))


async def label(bench: StandbyBench, name: str) -> None:
    node = bench.cluster.nodes[name]
    node.crash_agent()
    node.labels = {"storage": "ceph"}
    node.start_agent()
    await asyncio.sleep(10)


def test_base_image_outlives_clones_and_waits_for_unreachable_nodes() -> None:
    async def story(bench: StandbyBench) -> None:
        image = await begin(bench)
        await bench.make(disks=(ROOT,))
        for name, pool in (("overlay", None), ("flat", "default")):
            order = CloneOrder(name=name, pool=pool, destination="node-1")
            await bench.succeeds(clone_vm(bench.cluster.context(), ADMIN, "web-1", order))
        await Disaster(bench).delete("web-1", purge=True)
        with pytest.raises(InUse, match=r"of overlay$"):
            await delete_image(bench, image)
        await Disaster(bench).delete("overlay", purge=True)
        assert await after_sweeps(bench) == [base_volume(image)]

        node = bench.cluster.nodes["node-2"]
        node.crash_agent()
        await asyncio.sleep(1)
        await delete_image(bench, image)
        assert await after_sweeps(bench) == [base_volume(image)]
        node.start_agent()
        assert await after_sweeps(bench) == []

    run(story, nodes=2)


def test_salvaged_volume_keeps_the_base_image_of_a_deleted_image() -> None:
    async def story(bench: StandbyBench) -> None:
        image = await begin(bench)
        bench.vm_id = await bench.make(disks=(ROOT, LOCAL))
        await bench.add_standby()
        await bench.next_copy()
        lost = await bench.lose_node()
        await bench.start_from()
        lost.boot()
        await bench.settled()
        await Disaster(bench).delete("web-1")
        await delete_image(bench, image)
        assert await after_sweeps(bench) == [base_volume(image)]

        for volume_id in list(bench.replay.volumes):
            context = bench.cluster.context()
            await context.execute(ProtectVolume(volume_id=volume_id, protected=False, by=BY))
            await context.execute(DeleteVolume(volume_id=volume_id, by=BY))
        assert await after_sweeps(bench) == []

    run(story, nodes=2)


@pytest.mark.parametrize("unrecorded", [False, True])
def test_base_image_of_a_newer_image_outlives_restores(unrecorded: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await delete_image(bench, await begin(bench))
        disaster = Disaster(bench)
        backup = await disaster.back_up()
        base = base_volume(await add_image(bench.cluster))
        vm_id = await bench.make(disks=(ROOT,))
        await disaster.delete("web-1")
        await bench.purge(vm_id)
        await asyncio.sleep(1)  # Until its node has deleted the record copy.
        if unrecorded:
            await bench.make()

        await disaster.strike(backup)

        await bench.until(lambda: not disaster.recovering() or not base_images(bench))
        assert not disaster.recovering()
        await confirm_restore(bench.cluster.context(), ADMIN, RestoreConfirmation())
        assert await after_sweeps(bench) == [base]
        query = UnrecordedFilesQuery()
        listed = await list_unrecorded_files(bench.cluster.context(), ADMIN, query)
        assert [file.name for file in listed.items] == [base]

        await disaster.strike(await disaster.back_up())
        await disaster.until_recovered()
        await confirm_restore(bench.cluster.context(), ADMIN, RestoreConfirmation())
        assert await after_sweeps(bench) == [base]

    run(story, nodes=2)


def test_upload_is_deleted_only_when_no_vm_waits_for_it() -> None:
    async def story(bench: StandbyBench) -> None:
        base = base_volume(await begin(bench))
        (node,) = bench.cluster.nodes.values()
        node.state.storage.copying_s = 4 * SWEEP_S
        creation = bench.succeeds(bench.begin_making(disks=(ROOT,)))
        task = asyncio.ensure_future(creation)
        await bench.until(lambda: bool(base_images(bench)))
        node.state.pools[CEPH_POOL] |= {f"{base}.upload-abandoned": 1, "theirs.img": 1}
        assert len(await after_sweeps(bench)) == 2
        await task
        assert await after_sweeps(bench) == [base]
        assert "theirs.img" in node.state.pools[CEPH_POOL]

    run(story, nodes=1)


def test_clones_and_standbys_go_only_to_nodes_with_the_ceph_pool() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        context = bench.cluster.context()
        await label(bench, "node-1")
        await add_ceph_pool(bench.cluster, storage="ceph")
        bench.vm_id = await bench.make(disks=(replace(ROOT, source=None), LOCAL))

        order = CloneOrder(name="copy", pool="default")
        with pytest.raises(StateConflict, match=f"no storage pool {CEPH_POOL}"):
            await clone_vm(context, ADMIN, "web-1", replace(order, destination="node-2"))
        await bench.succeeds(clone_vm(context, ADMIN, "web-1", order))
        assert bench.places() == {"web-1": "node-1", "copy": "node-1"}

        await bench.add_standby()
        await bench.until(lambda: bench.series is not None)
        assert bench.series is not None
        assert f"Ceph pool {CEPH_POOL}" in bench.series.problem
        await label(bench, "node-2")
        await bench.next_copy()

    run(story, nodes=2)
