"""Tests which network each kind of copy takes, and what happens when that is down."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest
from msgspec.structs import replace

from agent.files import fetcher
from agent.simulated.fabric import MIGRATION_SUFFIX
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.services.schemas.requests import MigrateOrder
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.clones import CloneOrder, plan_clone
from controlplane.services.vm.migrations import plan_migration
from shared.derived.states import VmAction
from shared.model import DiskSpec, ObservedPower
from tests.sim import standby_bench
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.ceph import CEPH_POOL, add_ceph_pool
from tests.sim.standby_bench import StandbyBench
from tests.worlds.sim import clones
from tests.worlds.sim.clones import NAME, node, other_node, succeeds, vm

DOWN = "migration_network_down"


def connect(bench: Bench, count: int = 2) -> None:
    for there in list(bench.cluster.nodes.values())[:count]:
        there.migration_address = there.name + MIGRATION_SUFFIX


def networks(bench: Bench) -> list[bool]:
    """Return for each connection with data whether it took the migration network."""
    relays = bench.cluster.fabric.relays.values()
    return [relay.dialled.endswith(MIGRATION_SUFFIX) for relay in relays if relay.dialled]


async def live(bench: Bench) -> OperationView:
    return await bench.migrate()


async def with_snapshot(bench: Bench) -> OperationView:
    await clones.snapshot(bench, "one")
    return await bench.migrate()


async def stopped(bench: Bench) -> OperationView:
    await clones.act(bench, VmAction.STOP)
    return await bench.migrate()


async def clone(bench: Bench) -> OperationView:
    return await clones.clone(bench, destination=other_node(bench).name)


@pytest.mark.parametrize(
    ("copy", "direct"), [(live, True), (with_snapshot, True), (stopped, False), (clone, True)]
)
@pytest.mark.parametrize("cut", ["never", "before", "during"])
def test_copy_takes_the_migration_network_or_fails(
    copy: Callable[[Bench], Awaitable[OperationView]],
    direct: bool,
    cut: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(fetcher, "RESUME_LIMIT_S", 15.0)

    async def story(bench: Bench) -> None:
        connect(bench)
        await clones.original(bench)
        fabric, home = bench.cluster.fabric, node(bench)
        fabric.times = replace(fabric.times, fetch_s=5.0, transfer_s=5.0)
        if cut == "before":
            fabric.unplugged.add(home.name)
        operation = await copy(bench)
        if cut == "during":
            await bench.until(lambda: bool(networks(bench)))
            fabric.unplugged.add(home.name)
        await bench.until(lambda: operation.id in bench.judge.replay.finished)
        await bench.settled()
        error = bench.judge.replay.finished[operation.id].error
        assert (error and error.code) == (None if cut == "never" else DOWN), error
        assert set(networks(bench)) == (set() if cut == "before" else {True})
        if error is not None:
            assert "node-" not in error.detail
            assert node(bench) is home
            assert (vm(bench).status.power_seen is ObservedPower.RUNNING) == (copy is not stopped)

    run(story, direct_copies=direct)


@pytest.mark.parametrize(
    ("count", "level", "why"),
    [
        (0, REVIEW_LEVEL, ""),
        (1, REVIEW_LEVEL, "node has no migration address"),
        (2, REVIEW_LEVEL - 1, "the upgrade is not finalized"),
    ],
)
def test_plans_say_when_the_ordinary_address_is_used(count: int, level: int, why: str) -> None:
    async def story(bench: Bench) -> None:
        connect(bench, count)
        await clones.original(bench)
        context, order = (
            bench.cluster.context(),
            CloneOrder(name="copy", destination=other_node(bench).name),
        )
        for plan in (
            await plan_migration(context, ADMIN, NAME, MigrateOrder()),
            await plan_clone(context, ADMIN, NAME, order),
        ):
            notes = [note for note in plan.vms[0].notes if "ordinary addresses" in note]
            assert [note.endswith(why) for note in notes] == ([True] if why else [])
        await succeeds(bench, await bench.migrate())
        assert networks(bench) == [False]

    run(story, schema_level=level)


@pytest.mark.parametrize("copy", [live, stopped])
@pytest.mark.parametrize("spared", [0, 1])
def test_migration_skips_a_node_whose_link_is_down(
    copy: Callable[[Bench], Awaitable[OperationView]], spared: int
) -> None:
    async def story(bench: Bench) -> None:
        connect(bench, 3)
        await clones.original(bench)
        others = [name for name in bench.cluster.nodes if name != node(bench).name]
        bench.cluster.fabric.unplugged.add(others[1 - spared])
        await succeeds(bench, await copy(bench))
        assert node(bench).name == others[spared]

    run(story, nodes=3)


@pytest.mark.parametrize(
    ("pool", "direct", "codes"),
    [("default", True, [DOWN]), (CEPH_POOL, False, [DOWN]), (CEPH_POOL, True, [])],
)
def test_clone_and_its_plan_need_the_network_only_if_files_cross_it(
    pool: str, direct: bool, codes: list[str]
) -> None:
    async def story(bench: Bench) -> None:
        connect(bench)
        await bench.cluster.start()
        await bench.cluster.until_ready()
        await add_ceph_pool(bench.cluster)
        await bench.make(disks=(DiskSpec(name="root", size_gib=1, pool=pool),))
        bench.cluster.fabric.unplugged.add(node(bench).name)
        order = CloneOrder(name="copy", destination=other_node(bench).name)
        plan = await plan_clone(bench.cluster.context(), ADMIN, NAME, order)
        assert [reason.code for reason in plan.vms[0].reasons] == codes
        error = (await bench.ended(await clone(bench))).error
        assert ([error.code] if error else []) == codes

    run(story, direct_copies=direct)


def test_standby_and_plan_report_a_network_that_is_down() -> None:
    async def story(bench: StandbyBench) -> None:
        connect(bench)
        await bench.protect()
        bench.cluster.fabric.unplugged.add(bench.keeper.name)
        await bench.until(lambda: "migration network" in bench.series.problem)
        plan = await plan_migration(bench.cluster.context(), ADMIN, NAME, MigrateOrder())
        assert [reason.code for reason in plan.vms[0].reasons] == [DOWN]
        bench.cluster.fabric.unplugged.clear()
        await bench.next_copy()
        assert set(networks(bench)) == {True}

    standby_bench.run(story, nodes=2)
