"""Tests where a helper runs, how long, and to whom it gives way."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from agent.simulated.file_helpers import SAMPLES
from controlplane.features.backup_files.errors import HelperFailed
from controlplane.features.backups.services.backup_list import delete_backup
from controlplane.services.identity.shares import ShareOrder, set_share
from controlplane.services.identity.tenants import NewTenant, create_tenant
from controlplane.services.node.drains import drain_node
from controlplane.services.node.nodes import taint_node
from controlplane.services.resources.placement_rules import NewPlacementRule, add_placement_rule
from controlplane.services.schemas.requests import DrainOrder
from shared.errors import StateConflict
from shared.messages.browse_orders import IDLE_LIMIT_S
from shared.model import OperationState
from shared.parts.containers import HELPER_INITRD
from shared.parts.taints import Taint
from shared.records.backups import BackupPlan, Keep
from shared.runtime.executor import inline
from tests.sim.backup_files.bench import FilesBench, play
from tests.sim.kept_backups import PutRecords
from tests.sim.maintenance.bench import NODES, ONE, THREE, TWO
from tests.sim.workloads.browsing.files import LARGE_FILE
from tests.worlds.core.archived import TARGET
from tests.worlds.sim.node_loss import SHARED, lose

long = pytest.mark.long


async def fill(bench: FilesBench, name: str, left_mib: int) -> None:
    """Leave only one node open, with about so much free memory."""
    for other in NODES:
        await bench.cordon(other, cordoned=other != name)
    view = (await bench.cluster.context().snapshots.now(inline)).nodes[bench.node(name).id]
    ended = await bench.ended(await bench.create("large", view.free_memory_mib - left_mib - 200))
    assert ended.state is OperationState.SUCCEEDED


def test_helper_is_shared_and_ends_five_minutes_after_its_last_request() -> None:
    async def story(bench: FilesBench) -> None:
        await asyncio.gather(bench.read(), bench.read())
        first = bench.helpers()[0].id
        await asyncio.sleep(30)
        await bench.read()
        with pytest.raises(StateConflict, match=f"{first} is reading"):
            await bench.call(delete_backup, bench.backups[0])
        await asyncio.sleep(IDLE_LIMIT_S - 5)
        assert len(bench.witness.running()) == len(bench.witness.running(first)) == 1
        await bench.leaves_nothing(10)
        assert bench.judge.replay.finished[first].state is OperationState.SUCCEEDED

    play(story)


def test_third_backup_takes_the_place_of_an_idle_helper_but_of_no_busy_one() -> None:
    async def story(bench: FilesBench) -> None:
        reading = await bench.keep_busy(0)
        await bench.read(1)
        async with asyncio.timeout(3):
            await bench.read(2)
        await bench.keep_busy(2)
        with pytest.raises(HelperFailed, match="2 helpers are reading other backups"):
            await bench.read(3)
        assert bench.helpers().keys() - {3} == {0, 2}
        assert await reading == SAMPLES["2"][LARGE_FILE]

    play(story)


@long
def test_four_backups_are_read_at_once_through_two_helpers() -> None:
    async def story(bench: FilesBench) -> None:
        await asyncio.gather(*map(bench.read, range(4)))

    play(story)


@long
def test_idle_helper_makes_way_on_a_full_cluster_and_a_busy_one_does_not() -> None:
    async def story(bench: FilesBench) -> None:
        await fill(bench, TWO, 700)
        await bench.read(0)
        await bench.keep_busy(1)
        assert bench.helpers().keys() == {1}
        with pytest.raises(HelperFailed, match=r"a helper with 384 MiB .*insufficient_memory"):
            await bench.read(2)

    play(story)


@long
def test_error_names_the_artefact_that_no_node_has() -> None:
    async def story(bench: FilesBench) -> None:
        for node in bench.cluster.nodes.values():
            others = tuple(name for name in node.state.facts.artefacts if name != HELPER_INITRD)
            node.state.facts = replace(node.state.facts, artefacts=others)
            node.crash_agent()
            node.start_agent()
        await asyncio.sleep(5)
        with pytest.raises(HelperFailed, match=f"a node needs the artefact {HELPER_INITRD}"):
            await bench.read()
        await bench.leaves_nothing()

    play(story)


@long
@pytest.mark.parametrize("way", ["reserved", "tainted", "rule"])
def test_helper_runs_only_where_its_vm_may(way: str) -> None:
    async def close(bench: FilesBench, name: str) -> None:
        if way == "reserved":
            await bench.call(set_share, "node", name, ShareOrder(tenants=("other",)))
        elif way == "tainted":
            await bench.call(taint_node, name, Taint(key="gpu"))
        else:
            node = bench.cluster.nodes[name]
            node.labels = {"rack": name}
            node.crash_agent()
            node.start_agent()
            await asyncio.sleep(5)
            in_rack = f'"rack" in node.labels && node.labels.rack == "{name}"'
            expression = f'vm.tenant != "default" || !({in_rack})'
            rule = NewPlacementRule(name=f"not-{name}", expression=expression, message="not here")
            await bench.call(add_placement_rule, rule)

    async def story(bench: FilesBench) -> None:
        await bench.call(create_tenant, NewTenant(name="other"))
        await close(bench, TWO)
        await close(bench, THREE)
        await bench.read(0)
        assert bench.witness.running() == [ONE]
        await close(bench, ONE)
        with pytest.raises(HelperFailed, match="no node"):
            await bench.read(1)

    play(story)


@long
@pytest.mark.parametrize("need", ["new VM", "lost node", "migration", "drain"])
def test_idle_helper_ends_for_a_vm_that_needs_its_memory(need: str) -> None:
    async def story(bench: FilesBench) -> None:
        await bench.cordon(ONE)
        await bench.cordon(TWO)
        if need != "new VM":
            await bench.ended(await bench.create("db", 512, disks=SHARED))
        await fill(bench, TWO, 800)
        await bench.read()
        if need == "new VM":
            await bench.create("db", 512)
        elif need == "lost node":
            await lose(bench, bench.cluster.nodes[THREE])
        elif need == "migration":
            await bench.migrate("db")
        else:
            await bench.call(drain_node, THREE, DrainOrder())
        await bench.until(lambda: bench.runner("db") == TWO, 20)
        await bench.leaves_nothing()

    play(story)


@long
@pytest.mark.parametrize("is_busy", [False, True])
def test_helper_stays_if_it_is_busy_or_a_vm_would_not_fit_anyway(is_busy: bool) -> None:
    async def story(bench: FilesBench) -> None:
        await fill(bench, TWO, 800)
        await (bench.keep_busy() if is_busy else bench.read())
        await bench.create("db", 512 if is_busy else 1024)
        await asyncio.sleep(30)
        assert (bench.witness.running(), bench.runner("db")) == ([TWO], None)

    play(story)


@long
def test_backup_is_pruned_only_after_its_helper_has_ended() -> None:
    async def story(bench: FilesBench) -> None:
        bench.vault.min_age_days = 0.0
        series, now = await bench.back_up(bench.vm("web")), bench.cluster.clock.now()
        keep = Keep(last=1, daily=0, weekly=0, monthly=0)
        plan = BackupPlan(id="plan-1", name="p", created_at=now, targets=(TARGET.id,), keep=keep)
        planned = tuple(
            replace(backup, plan=plan.id, at=now - timedelta(hours=4 - number))
            for number, backup in enumerate(series.backups)
        )
        await bench.read()
        records = PutRecords((plan, replace(series, backups=planned)))
        await bench.cluster.leading().leader.apply(records, 5.0)
        await asyncio.sleep(IDLE_LIMIT_S - 20)
        assert bench.backups[0] in bench.witness.archives()
        await bench.until(lambda: bench.backups[0] not in bench.witness.archives(), 120, 1)

    play(story)
