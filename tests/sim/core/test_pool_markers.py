"""Tests shared pools that a node has not mounted, or in whose place it has other storage."""

import asyncio
import contextlib
import json
import random
from unittest.mock import AsyncMock, patch

import pytest

from agent.pools.markers import PERIOD_S, RETRY_S, PoolMarkers
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.services.node.nodes import confirm_off
from controlplane.services.pools.changes import change_pool, create_pool, delete_pool
from controlplane.services.pools.views import get_pool
from controlplane.services.schemas.pools import NewPool, PoolPatch
from controlplane.services.schemas.requests import NewVm
from controlplane.services.vm.clones import CloneOrder, clone_vm
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.vms import act_on_vm, create_vm
from controlplane.services.vm.volumes import AttachOrder, NewVolume, attach_volume, create_volume
from shared.derived.states import VmAction
from shared.errors import NovacronError, ValidationFailed
from shared.model import BootSpec, DiskSpec, OperationState, Power, VmSpec
from tests.sim.bench import ADMIN, run
from tests.sim.client import Client
from tests.sim.components.node import SHARED_POOL as POOL
from tests.sim.disaster import Disaster
from tests.sim.faults.healing import heal
from tests.sim.observers.events import SaidOff
from tests.sim.workloads.upgrade import Upgrade

KEY = (POOL, "")
FOREIGN = b'{"cluster": "cluster-other", "pool": "shared", "id": "1"}'
FAST = NewPool(name="fast", directory="/mnt/fast", shared=True)


def unmount(node, other_marker=None):
    node.state.stand_ins[POOL] = other_marker is not None
    node.state.remount(POOL)
    node.state.markers.pop(KEY, None)
    if other_marker:
        node.state.markers[KEY] = other_marker


def mount(node):
    node.state.stand_ins.clear()
    node.state.remount(POOL)


async def start(bench):
    await bench.cluster.start()
    await bench.cluster.until_ready()
    return list(bench.cluster.nodes.values())


async def call(bench, use_case, *arguments):
    return await use_case(bench.cluster.context(), ADMIN, *arguments)


async def succeeds(bench, use_case, *arguments):
    ended = await bench.ended(await call(bench, use_case, *arguments), 30)
    return ended.state is OperationState.SUCCEEDED


def new_vm(name, pool=POOL):
    disks = (DiskSpec(name="root", size_gib=1, pool=pool),)
    boot = BootSpec(kernel="tiny-kernel")
    return NewVm(name=name, spec=VmSpec(vcpus=1, memory_mib=256, boot=boot, disks=disks))


async def faults(bench, wait_s=PERIOD_S, pool=POOL):
    await asyncio.sleep(wait_s + 2)
    rows = (await call(bench, get_pool, pool)).status.nodes
    return {row.name: row.detail for row in rows if row.state != "ready"}


async def marker_id(bench, pool=POOL):
    await asyncio.sleep(2)
    return (await call(bench, get_pool, pool)).marker_id


def test_unmounted_node_gets_no_disks_or_vms_until_it_mounts_the_share():
    async def story(bench):
        first, second = bench.cluster.nodes.values()
        unmount(second)
        await start(bench)
        assert "mounted on other nodes" in (await faults(bench, 0))[second.name]
        assert KEY not in first.state.markers
        for name in ("a", "b"):
            assert await succeeds(bench, create_vm, new_vm(name))
        assert await marker_id(bench) == json.loads(first.state.markers[KEY])["id"]
        assert "has no marker" in (await faults(bench, 0))[second.name]

        first.lose_power()
        await asyncio.sleep(30)
        bench.observe(SaidOff(first.name, first.libvirtd.boot_id))
        await call(bench, confirm_off, first.name)
        await asyncio.sleep(10)
        assert not second.agent.reconciler.desired()
        mount(second)
        await bench.until(lambda: len(second.found().running) == 2, 2 * RETRY_S)

    run(story)


@pytest.mark.parametrize(
    ("other", "text"),
    [({"cluster": "x"}, "another cluster"), ({"pool": "x", "id": "x"}, "marker of pool 'x'")],
)
def test_foreign_marker_blocks_starts_and_migrations_but_no_running_guest(other, text):
    async def story(bench):
        node, _ = await start(bench)
        await bench.create_on(node.name, "runs", (POOL,), Power.RUNNING)
        await bench.create_on(node.name, "rests", (POOL,), Power.STOPPED)
        running, own = node.found().running, node.state.markers[KEY]
        node.state.markers[KEY] = json.dumps(json.loads(own) | other).encode()

        assert text in str((await bench.ended(await bench.migrate("runs"))).error)
        assert not await succeeds(bench, act_on_vm, "rests", VmAction.START)
        assert text in (await faults(bench, 0))[node.name]
        assert node.found().running == running
        node.state.markers[KEY] = own
        await bench.settled(30)

    run(story)


def test_every_vm_starts_after_an_upgrade_with_a_shared_pool_that_is_local():
    async def story(bench):
        cluster, rng = bench.cluster, random.Random(1)
        upgrade = Upgrade(cluster, Client(cluster, bench.judge.replay, rng), rng)
        for node in cluster.nodes.values():
            unmount(node)
        for replica in cluster.replicas.values():
            replica.is_previous = False
        nodes = await start(bench)
        for node in nodes:
            await bench.create_on(node.name, f"on-{node.name}", (POOL,), Power.RUNNING)
        places = bench.places()
        await upgrade.finish()

        found = await faults(bench)
        assert await marker_id(bench)
        assert len(found) == 2
        for name in places:
            assert await succeeds(bench, act_on_vm, name, VmAction.STOP)
            assert await succeeds(bench, act_on_vm, name, VmAction.START)
        assert bench.places() == places

    run(story, 3, TOPOLOGY_LEVEL - 1)


def test_deleted_marker_blocks_clones_until_it_is_reset():
    async def story(bench):
        node, _ = await start(bench)
        await bench.create_on(node.name, "web", (POOL,), Power.STOPPED)
        before = await marker_id(bench)
        await call(bench, change_pool, POOL, PoolPatch(reset_marker=True))
        assert await marker_id(bench) == before

        del node.state.markers[KEY]
        assert not await succeeds(bench, clone_vm, "web", CloneOrder(name="copy"))
        assert await succeeds(bench, act_on_vm, "web", VmAction.START)
        await call(bench, change_pool, POOL, PoolPatch(reset_marker=True))
        assert await marker_id(bench) not in ("", before)
        assert await faults(bench, 0) == {}

    run(story)


def test_new_pool_takes_over_the_marker_of_a_deleted_pool_but_not_of_another_cluster():
    async def story(bench):
        markers = (await start(bench))[0].state.fabric.shared_markers
        markers["fast", ""] = FOREIGN
        with pytest.raises(ValidationFailed, match="another cluster"):
            await call(bench, create_pool, FAST)
        markers.clear()
        await call(bench, create_pool, FAST)
        assert not await marker_id(bench, "fast")
        assert await succeeds(bench, create_vm, new_vm("web", "fast"))
        before = await marker_id(bench, "fast")
        await Disaster(bench).delete("web")

        markers["twin", ""] = markers["fast", ""]
        twin = NewPool(name="twin", directory="/mnt/twin", shared=True)
        with pytest.raises(ValidationFailed, match="already pool 'fast'"):
            await call(bench, create_pool, twin)
        mounted_late = markers.pop(("twin", ""))
        await call(bench, create_pool, twin)
        markers["twin", ""] = mounted_late
        assert len(await faults(bench, 0, "twin")) == 2
        for name in ("fast", "twin"):
            await call(bench, delete_pool, name)
        await call(bench, create_pool, twin)
        assert await marker_id(bench, "twin") == before
        assert await faults(bench, 0, "twin") == {}

    run(story)


def test_restore_to_a_time_without_pool_and_marker_harms_no_guest():
    async def story(bench):
        nodes, disaster = await start(bench), Disaster(bench)
        backup = await disaster.back_up()
        await call(bench, create_pool, FAST)
        for pool in ("fast", POOL):
            assert await succeeds(bench, create_vm, new_vm(f"in-{pool}", pool))

        async def observe():
            ids = [await marker_id(bench, pool) for pool in (POOL, "fast")]
            return ids, [node.found().running for node in nodes]

        before = await observe()
        await disaster.strike(backup)
        await disaster.until_recovered()
        await asyncio.sleep(PERIOD_S)
        await call(bench, create_pool, FAST)
        assert await observe() == before

    run(story)


def storm(seed):
    """Create disks in every way while a node loses its share, and processes die."""

    async def story(bench):
        rng = random.Random(seed)
        good, bad = await start(bench)
        await bench.create_on(bad.name, "local", ("default",), Power.RUNNING)
        if rng.random() < 0.7:
            await bench.create_on(good.name, "first", (POOL,), Power.RUNNING)
            await bench.create_on(good.name, "second", (POOL,), Power.RUNNING)
        await call(bench, create_volume, NewVolume(name="data", size_gib=1, pool=POOL))
        unmount(bad, rng.choice((None, None, FOREIGN)))
        requests = [
            (move_disk, "local", "d0", DiskMoveOrder(pool=POOL)),
            (attach_volume, "data", AttachOrder(vm="local")),
            *((create_vm, new_vm(name)) for name in ("a", "b")),
        ]
        for request in rng.sample(requests, len(requests)):
            with contextlib.suppress(NovacronError):
                await call(bench, *request)
            await asyncio.sleep(rng.uniform(0, 2))
            if rng.random() < 0.4:
                leader = next(iter(bench.cluster.replicas.values()))
                rng.choice((bad.crash_agent, bad.libvirtd.go_away, leader.crash))()
                await asyncio.sleep(1)
                heal(bench.cluster)
                await bench.cluster.until_ready()
        await asyncio.sleep(20)
        assert not bad.state.pools[POOL], "a disk was created below an empty mount point"
        mount(bad)
        await bench.settled()

    run(story)


@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 60))]
)
def test_no_disk_is_created_in_the_wrong_storage(seed):
    storm(seed)


@pytest.mark.parametrize("check", ["check_start", "check_new_disks"])
def test_planted_bug_of_a_disk_below_an_empty_mount_point_is_found(check):
    with (
        patch.object(PoolMarkers, check, AsyncMock()),
        pytest.raises(AssertionError, match="empty mount point"),
    ):
        any(map(storm, range(10)))
