"""Tests pool limits, and guests that their storage pauses, in a whole simulated cluster."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.commands.resources.pools import ChangePool
from controlplane.services.checks.findings import list_findings
from controlplane.services.schemas.requests import GrowOrder, MigrateOrder
from controlplane.services.vm.disks import grow_disk
from controlplane.services.vm.migrations import plan_migration
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.journals.migration import MigrationStage
from shared.model import ObservedPower, Power
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.worlds.sim.disk_moves import BY, LOCAL, scene
from tests.worlds.sim.node_loss import confirm, lose, until_silent

REPORTED_S = 11


async def limit(bench: Bench, pool: str) -> None:
    change = ChangePool(name=pool, overcommit=2, keep_free_percent=10, by=BY)
    await bench.cluster.context().execute(change)
    await asyncio.sleep(REPORTED_S)


def fill(node: SimNode, pool: str, spare_gib: int) -> None:
    """Leave about ``spare_gib`` above the tenth that an overcommitted pool keeps free."""
    (facts,) = (found for found in node.state.facts.pools if found.name == pool)
    node.state.pools[pool]["other"] = 4 * int(facts.capacity_gib * 0.9 - spare_gib)


@pytest.mark.parametrize("is_full", [False, True])
def test_doctor_fails_while_storage_has_paused_a_guest(is_full: bool) -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench, SHARED_POOL)
        domain = it.node.state.domains[it.vm_id]
        for failing in ({"vda": is_full}, {}):
            domain.fail_io(failing)
            await asyncio.sleep(60)
            found = (await list_findings(bench.cluster.context(), ADMIN)).items
            assert any(each.code == "vm_io_paused" for each in found) is bool(failing)

    run(story)


def test_guest_of_a_fenced_node_is_never_resumed() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench, SHARED_POOL)
        old = it.node
        domain = old.state.domains[it.vm_id]
        domain.fail_io({"vda": False})
        await bench.until(lambda: it.vm.status.fault is not None, 1)
        domain.fail_io({})
        await bench.until(lambda: it.vm.status.power_seen is ObservedPower.RUNNING, 15)
        for replica in bench.cluster.replicas:
            bench.cluster.network.cut(old.name, replica)
        domain.fail_io({"vda": False})
        await until_silent(bench, old)
        await confirm(bench, old)
        await bench.until(lambda: it.node is not old)
        resumes: list[None] = []
        domain.resume = lambda: resumes.append(None)  # type: ignore[method-assign]
        await asyncio.sleep(30)
        bench.cluster.network.heal_all()
        await bench.until(lambda: not domain.is_active())
        assert not resumes

    run(story)


@pytest.mark.parametrize("stopped", [False, True])
def test_migration_needs_free_space_for_the_data(stopped: bool) -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench, size_gib=100)  # 25 GiB of it are written
        (other,) = (node for node in bench.cluster.nodes.values() if node is not it.node)
        fill(other, LOCAL, 20)
        await limit(bench, LOCAL)
        if stopped:
            await it.act(VmAction.STOP)
        planned = await plan_migration(bench.cluster.context(), ADMIN, "web-1", MigrateOrder())
        assert planned.vms[0].target is None
        assert "the copy needs 25.0 GiB" in str((await bench.ended(await bench.migrate())).error)
        fill(other, LOCAL, 30)
        await asyncio.sleep(REPORTED_S)
        await it.succeeds(await bench.migrate())

    run(story)


def test_migration_is_rolled_back_when_the_destination_fills() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        home = it.node
        (other,) = (node for node in bench.cluster.nodes.values() if node is not home)
        fill(other, LOCAL, 20)
        await limit(bench, LOCAL)
        home.state.domains[it.vm_id].needs_pause_ms = 10**6
        moving = await bench.migrate()
        await bench.until(
            lambda: getattr(it.vm.status.migration, "stage", None) is MigrationStage.TRANSFER
        )
        fill(other, LOCAL, -5)
        assert "pool_full" in str((await bench.ended(moving, 20)).error)
        assert (it.node, it.vm.status.power_seen) == (home, ObservedPower.RUNNING)

    run(story)


def test_disk_move_stops_at_keep_free() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench, size_gib=100)
        fill(it.node, SHARED_POOL, 20)
        await limit(bench, SHARED_POOL)
        assert "the copy needs 100.0 GiB" in str((await it.plan(SHARED_POOL)).reasons)
        fill(it.node, SHARED_POOL, 110)
        await asyncio.sleep(REPORTED_S)
        fill(it.node, SHARED_POOL, -5)  # only the node knows
        assert "must stay free" in str((await bench.ended(await it.ask(SHARED_POOL))).error)

    run(story)


def test_shared_pool_limits_growth_but_no_ha_restart() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench, SHARED_POOL)
        old, context = it.node, bench.cluster.context()
        (other,) = (name for name in bench.cluster.nodes if name != old.name)
        await bench.create_on(other, "other", (SHARED_POOL,), Power.RUNNING)
        await limit(bench, SHARED_POOL)
        with pytest.raises(StateConflict, match="overcommit 2"):
            await grow_disk(context, ADMIN, "web-1", "root", GrowOrder(size_gib=2048))
        await it.succeeds(
            await grow_disk(context, ADMIN, "web-1", "root", GrowOrder(size_gib=2047))
        )
        fill(old, SHARED_POOL, 0)
        await asyncio.sleep(61)
        await lose(bench, old)
        await bench.until(lambda: it.node is not old and it.vm_id in it.node.state.domains)
        await bench.until(it.node.state.domains[it.vm_id].is_active)

    run(story)
