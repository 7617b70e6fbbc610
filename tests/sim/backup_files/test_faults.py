"""Tests what ends a helper early, and that nothing of it is left."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from agent.simulated.file_helpers import SAMPLES
from controlplane.features.backup_files.errors import HelperFailed
from controlplane.features.backups.services.backup_targets import BACKUP_TARGETS
from controlplane.features.backups.simulated import UNUSED_LIMIT_S
from controlplane.features.maintenance.schemas import ClusterShutdownOrder, ClusterStartOrder
from controlplane.features.maintenance.services import shut_down_cluster, start_cluster
from controlplane.services.context import Scope
from controlplane.services.history.operations import cancel_operation
from controlplane.services.identity.tenants import TENANTS, NewTenant, create_tenant
from controlplane.services.node.drains import drain_node
from controlplane.services.node.nodes import remove_node
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.schemas.requests import DrainOrder
from shared.errors import StateConflict, UpgradeUnfinished
from shared.model import OperationState
from shared.parts.cluster.maintenance import ShutdownState, UpdateStage
from tests import previous_release
from tests.sim.backup_files.bench import FilesBench, play
from tests.sim.bench import ADMIN
from tests.sim.maintenance.bench import ONE, THREE, TWO
from tests.sim.streams import leader
from tests.sim.workloads.browsing.files import LARGE_FILE
from tests.worlds.core.archived import TARGET
from tests.worlds.sim.node_loss import lose

long = pytest.mark.long


async def restart_agent(bench: FilesBench) -> None:
    node = bench.host()
    node.crash_agent()
    node.start_agent()


async def lose_node(bench: FilesBench) -> None:
    await lose(bench, bench.host())


async def lose_vault(bench: FilesBench) -> None:
    bench.vault.is_away = True
    await bench.until(lambda: not bench.witness.running())
    bench.vault.is_away = False


async def remove_its_node(bench: FilesBench) -> None:
    node = bench.host()
    await bench.call(remove_node, node.name)
    await bench.until(lambda: not bench.helpers())
    node.lose_power()


async def drain(bench: FilesBench) -> None:
    ended = await bench.ended(await bench.call(drain_node, bench.host().name, DrainOrder()))
    assert (ended.state, bench.witness.running()) == (OperationState.SUCCEEDED, [])


async def roll(bench: FilesBench) -> None:
    name = bench.host().name
    await bench.roll(name)
    await bench.reaches(UpdateStage.UPDATING, name)
    assert not bench.witness.running()
    await bench.ends()


async def cancel(bench: FilesBench) -> None:
    await bench.call(cancel_operation, bench.helpers()[0].id)


async def shut_down(bench: FilesBench) -> None:
    await bench.call(shut_down_cluster, ClusterShutdownOrder())
    state = bench.cluster.context().state
    await bench.until(lambda: state.cluster().shutdown.state is ShutdownState.DOWN)
    with pytest.raises(StateConflict, match="shut down"):
        await bench.read()
    await bench.leaves_nothing(5)
    await bench.call(start_cluster, ClusterStartOrder())
    await bench.until(lambda: state.cluster().shutdown is None)


LONG_ENDS = (lose_node, lose_vault, remove_its_node, roll, cancel, shut_down)


@pytest.mark.parametrize(
    "end", [restart_agent, drain, *(pytest.param(end, marks=long) for end in LONG_ENDS)]
)
def test_download_fails_with_its_helper_and_the_next_one_works(end) -> None:
    async def story(bench: FilesBench) -> None:
        reading = await bench.keep_busy()
        await end(bench)
        await bench.until(lambda: not bench.helpers())
        with pytest.raises(HelperFailed):
            async with asyncio.timeout(60):
                await reading
        await bench.leaves_nothing(UNUSED_LIMIT_S + 10 if end is lose_vault else 5)
        await bench.read()

    play(story)


@long
def test_helper_may_use_a_node_whose_update_has_to_wait() -> None:
    async def story(bench: FilesBench) -> None:
        await bench.cordon(ONE)
        await bench.cordon(THREE)
        await bench.roll(TWO, has_check=True)
        bench.terminal.is_cut_off = True
        await bench.reaches(UpdateStage.CHECKING, TWO)
        await bench.read()
        assert bench.mark(TWO).stage is UpdateStage.CHECKING

    play(story)


@long
@pytest.mark.parametrize("phase", ["place", "helper", "serve", "dismiss", "undo-helper"])
def test_next_leader_continues_each_step(phase: str) -> None:
    async def story(bench: FilesBench) -> None:
        reading = asyncio.create_task(bench.read())
        if phase in ("dismiss", "undo-helper"):
            await reading
            ending = asyncio.create_task((drain if phase == "dismiss" else cancel)(bench))
        await bench.sees(lambda: any(op.phase == phase for op in bench.helpers().values()))
        first = bench.helpers()[0].id
        bench.restart_leader()
        await reading
        if phase in ("dismiss", "undo-helper"):
            await bench.leaves_nothing()
            ending.cancel()
        else:
            await asyncio.sleep(30)
            await bench.read()
            assert len(bench.witness.running()) == len(bench.witness.running(first)) == 1

    play(story, replicas=3)


@long
def test_download_outlasts_the_leader() -> None:
    async def story(bench: FilesBench) -> None:
        reading = await bench.keep_busy()
        leader(bench.cluster).crash(power_loss=True)
        assert await reading == SAMPLES["2"][LARGE_FILE]

    play(story, replicas=3)


@long
@pytest.mark.parametrize("is_recorded", [False, True])
def test_helper_and_offer_from_before_a_restore_end_by_themselves(is_recorded: bool) -> None:
    async def story(bench: FilesBench) -> None:
        before = await bench.disaster.back_up()
        await bench.read()
        await bench.disaster.strike(await bench.disaster.back_up() if is_recorded else before)
        await bench.disaster.until_recovered()
        assert not any(node.helpers for node in bench.judge.replay.nodes.values())
        await bench.read()
        assert len(bench.witness.running()) == 2
        await bench.leaves_nothing(UNUSED_LIMIT_S)

    play(story)


@long
@pytest.mark.parametrize("what", ["target", "tenant"])
def test_nothing_is_left_after_a_deletion(what: str) -> None:
    async def story(bench: FilesBench) -> None:
        tenant = await bench.call(create_tenant, NewTenant(name="other"))
        await bench.back_up(replace(bench.vm("web"), id="vm-gone", tenant=tenant.id))
        bench.client._principal = replace(ADMIN, scope=Scope(tenant=tenant.id))
        await bench.read()
        if what == "target":
            await bench.call(delete_item, BACKUP_TARGETS, TARGET.id)
        else:
            await bench.call(delete_item, TENANTS, tenant.id)
        await bench.leaves_nothing(UNUSED_LIMIT_S + 10)

    play(story)


@long
@pytest.mark.parametrize("off_days", [-3, 3])
@pytest.mark.parametrize("phase", ["helper", "serve"])
def test_files_are_read_while_the_leaders_date_is_wrong(phase: str, off_days: int) -> None:
    async def story(bench: FilesBench) -> None:
        reading = asyncio.create_task(bench.read())
        await bench.sees(lambda: any(op.phase == phase for op in bench.helpers().values()))
        bench.cluster.host_clock("replica-1").date_off_s = off_days * 86400
        await asyncio.gather(reading, asyncio.sleep(30), return_exceptions=True)
        for number in range(3):
            await bench.read(number)
        bench.cluster.right_clocks()
        await bench.leaves_nothing(320)

    play(story)


@long
def test_no_helper_begins_before_an_upgrade_is_finalized() -> None:
    async def story(bench: FilesBench) -> None:
        for is_previous in (True, False):
            for node in bench.cluster.nodes.values():
                node.crash_agent()
                node.is_previous = is_previous
                node.start_agent()
            await asyncio.sleep(5)
            with pytest.raises(UpgradeUnfinished, match="reading files from a backup"):
                await bench.read()
        await bench.client.finalize_upgrade()
        await bench.read()

    play(story, schema_level=previous_release.SCHEMA_LEVEL)
