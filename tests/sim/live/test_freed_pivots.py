"""Tests volumes that leave their VM while its lost node has not reported a pivot's result."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from agent.simulated.disks import SimulatedDisks
from agent.simulated.driver import SimulatedDriver
from agent.storage import directory_merges
from agent.storage.pivots import Pivots
from agent.vm.reporter import VmReporter
from controlplane.features.undelete.services.requests import VmUndeleteOrder, undelete_vm
from controlplane.services.schemas.requests import NewSnapshot
from controlplane.services.vm.disks import delete_snapshot, take_snapshot
from controlplane.services.vm.vms import delete_vm
from controlplane.services.vm.volumes import (
    AttachOrder,
    DeletionQuery,
    NewVolume,
    attach_volume,
    create_volume,
    delete_volume,
)
from shared.derived.states import VmAction
from shared.errors import PoolSilent, StateConflict
from shared.model import ObservedPower, Power
from tests.sim.bench import Bench
from tests.sim.components.node import SHARED_POOL
from tests.sim.kept_backups import contents
from tests.sim.observers.events import DeleteAsked
from tests.worlds.sim.clones import (
    BEFORE,
    LATER,
    NAME,
    act,
    guest_writes,
    node,
    snapshot,
    succeeds,
    vm,
)
from tests.worlds.sim.exports import call, run
from tests.worlds.sim.node_loss import confirm, until_silent

HEIR, LOCAL = "heir", "default"
long = pytest.mark.long


def volume_of(bench):
    (volume,) = bench.judge.replay.volumes.values()
    return volume


def files_of_volume(host, pool):
    return {name for name in host.state.storage.pool(pool) if name.startswith("volume-")}


async def delete_during_pivot(bench: Bench, pool: str, end: str, *, purge: bool = True):
    """Delete a VM whose node is lost in a pivot of its volume. Returns the node and the data."""
    lost, other = bench.cluster.nodes.values()
    await bench.create_on(lost.name, NAME, (LOCAL,), Power.RUNNING)
    await bench.create_on((lost if pool == LOCAL else other).name, HEIR, (LOCAL,), Power.RUNNING)
    await call(bench, create_volume, NewVolume(name="data", size_gib=1, pool=pool))
    await succeeds(bench, await call(bench, attach_volume, "data", AttachOrder(vm=NAME)))
    for name in ("first", "second"):
        await snapshot(bench, name)
        guest_writes(bench, BEFORE)
    step = "switch_to_overlays" if end == "overlay" else "begin_copy"
    reached, begin = asyncio.Event(), getattr(SimulatedDisks, step)
    domain = lost.state.domains[vm(bench).domain_name]
    with pytest.MonkeyPatch.context() as patch:

        async def begin_unheard(*arguments, **options):
            await begin(*arguments, **options)
            if (pivot := vm(bench).disks.pivot) and pivot.disk == "data":
                patch.setattr(VmReporter, "send", lambda *_: None)
                reached.set()
                await asyncio.sleep(60 if end == "copying" else 0)

        async def delete_nothing(*_):
            pass

        patch.setattr(SimulatedDisks, step, begin_unheard)
        if end == "overlay":
            patch.setattr(directory_merges, "TOP_BYTES_MAX", 0)
        await call(bench, delete_snapshot, NAME, "first")
        async with asyncio.timeout(120):
            await reached.wait()
        if end == "deletion undone":
            patch.setattr(Pivots, "_delete_old", delete_nothing)
        new = vm(bench).disks.pivot.new
        if end != "copying":
            await bench.until(lambda: any(file.name == new for file in domain.disks.values()))
            await bench.until(lambda: domain.power is ObservedPower.RUNNING)
        guest_writes(bench, LATER)
        lost.lose_power()
        await until_silent(bench, lost)
    await confirm(bench, lost)
    bench.cluster.observe(DeleteAsked(vm(bench).id))
    await succeeds(bench, await call(bench, lambda *args: delete_vm(*args, purge=purge), NAME))
    return lost, BEFORE | LATER


@pytest.mark.parametrize(
    ("pool", "end"),
    [
        (SHARED_POOL, "switched"),
        (SHARED_POOL, "copying"),
        (SHARED_POOL, "overlay"),
        (LOCAL, "deletion undone"),
        pytest.param(LOCAL, "switched", marks=long),
        pytest.param(LOCAL, "copying", marks=long),
        pytest.param(LOCAL, "overlay", marks=long),
    ],
)
def test_next_vm_gets_the_file_that_the_guest_wrote_to(pool, end):
    async def story(bench: Bench) -> None:
        lost, data = await delete_during_pivot(bench, pool, end)
        if pool == LOCAL:
            with pytest.raises(StateConflict, match="during a merge"):
                await call(bench, attach_volume, "data", AttachOrder(vm=HEIR))
            lost.boot()
        await bench.until(lambda: volume_of(bench).pivot is None, 120)

        assert files_of_volume(node(bench, HEIR), pool) <= set(volume_of(bench).files)
        await succeeds(bench, await call(bench, attach_volume, "data", AttachOrder(vm=HEIR)))
        await succeeds(bench, await call(bench, take_snapshot, HEIR, NewSnapshot(name="next")))
        assert contents(node(bench, HEIR), vm(bench, HEIR))["data"] == data

    run(story, with_vm=False)


@pytest.mark.parametrize("failures", [1, 6])
def test_pool_that_is_read_late_still_gives_the_file_that_the_guest_wrote_to(failures, monkeypatch):
    async def story(bench: Bench) -> None:
        lost, data = await delete_during_pivot(bench, LOCAL, "deletion undone")
        volumes, calls = SimulatedDriver.volumes, itertools.count()

        async def late(self, pool):
            if next(calls) < failures:
                raise PoolSilent("it is not mounted")
            return await volumes(self, pool)

        monkeypatch.setattr(SimulatedDriver, "volumes", late)
        lost.boot()
        await bench.until(lambda: volume_of(bench).pivot is None, 120)

        await succeeds(bench, await call(bench, attach_volume, "data", AttachOrder(vm=HEIR)))
        assert contents(lost, vm(bench, HEIR))["data"] == data

    run(story, with_vm=False)


def test_deletion_of_the_volume_leaves_neither_file():
    async def story(bench: Bench) -> None:
        lost, _ = await delete_during_pivot(bench, LOCAL, "switched")
        await call(bench, delete_volume, "data", DeletionQuery(purge=True))
        lost.boot()

        await bench.until(lambda: not bench.judge.replay.volumes, 120)

        assert not files_of_volume(lost, LOCAL)

    run(story, with_vm=False)


@pytest.mark.parametrize("end", ["switched", pytest.param("copying", marks=long)])
def test_undeleted_vm_gets_the_volume_back(end):
    async def story(bench: Bench) -> None:
        lost, data = await delete_during_pivot(bench, LOCAL, end, purge=False)
        lost.boot()
        await bench.until(lambda: volume_of(bench).pivot is None, 120)

        await succeeds(bench, await call(bench, undelete_vm, NAME, VmUndeleteOrder()))
        await act(bench, VmAction.START)

        assert contents(lost, vm(bench))["data"] == data

    run(story, with_vm=False)
