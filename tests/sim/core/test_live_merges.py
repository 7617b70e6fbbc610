"""Tests merges under a running guest, with other operations and node losses in each step."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_names import merge_guard
from agent.simulated.disks import SimulatedDisks
from agent.storage import directory_merges
from agent.vm.reporter import VmReporter
from controlplane.features.backups.schemas import NewBackup, RestoreInto, RestoreOrder
from controlplane.features.backups.services.backup_requests import back_up_vm
from controlplane.features.backups.services.restores import restore_backup
from controlplane.services.schemas.requests import GrowOrder, NewSnapshot, RevertOrder
from controlplane.services.vm import disks
from controlplane.services.vm.clones import CloneOrder, clone_vm
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.vms import act_on_vm
from shared.derived.disk_merges import has_mergeable_files
from shared.derived.snapshot_memory import memory_files
from shared.derived.states import VmAction
from shared.derived.vm_properties import all_files
from shared.model import DiskSpec, ObservedPower
from shared.parts.attachments import PoolFile
from shared.parts.node_power import NodeLoss
from shared.parts.spec_parts import HaSpec
from shared.records.backups import BackupSeries
from tests.sim.bench import ADMIN
from tests.sim.components.ceph import CEPH_POOL, add_ceph_pool
from tests.sim.components.node import SHARED_POOL
from tests.sim.disaster import Disaster
from tests.sim.standby_bench import LOCAL, StandbyBench, run
from tests.sim.workloads.backups import TARGETS, add_vault
from tests.sim.workloads.standbys import Moment
from tests.worlds.sim.node_loss import RESTART_LIMIT_S

NAME = "web-1"
SHARED = (DiskSpec(name="root", size_gib=1, pool=SHARED_POOL),)
COMMIT_S = 600.0
# The calls after which a step is reached; the first is still in progress then.
STEPS = ("commit_live", "switch_to_overlays", "set_backing_live", "begin_copy", "switch_to_copy")


async def snapshot(bench: StandbyBench, name: str) -> Moment:
    saved, context = bench.data(), bench.cluster.context()
    await bench.succeeds(disks.take_snapshot(context, ADMIN, NAME, NewSnapshot(name=name)))
    bench.witness.write()
    return saved


async def merge_until(bench: StandbyBench, step: str, patch: pytest.MonkeyPatch) -> Moment:
    """Delete the first of three snapshots, and return the second's data once a step is reached."""
    await snapshot(bench, "s1")
    saved = await snapshot(bench, "s2")
    await snapshot(bench, "newest")
    reached, call = asyncio.Event(), getattr(SimulatedDisks, step)

    async def noted(*arguments: Any, **options: Any) -> None:
        if step == "commit_live" and not reached.is_set():
            reached.set()
            await asyncio.sleep(COMMIT_S)
        await call(*arguments, **options)
        reached.set()

    patch.setattr(SimulatedDisks, step, noted)
    if step == "switch_to_overlays":
        patch.setattr(directory_merges, "TOP_BYTES_MAX", 0)
    await disks.delete_snapshot(bench.cluster.context(), ADMIN, NAME, "s1")
    async with asyncio.timeout(60):
        await reached.wait()
    return saved


def seen_by_guest(bench: StandbyBench) -> Moment:
    files = bench.node.state.domains[bench.vm_id].disks.values()
    return bench.witness.moment(bench.node.name, list(files))


async def check_merged(bench: StandbyBench, data: Moment, saved: Moment) -> None:
    await bench.until(lambda: not has_mergeable_files(bench.vm.disks), 2 * COMMIT_S)
    await bench.settled()
    vm = bench.vm
    found = bench.node.found()
    here = {name for name in (*found.volumes, *found.shared_volumes) if name.startswith(vm.id)}
    recorded = (*all_files(vm.id, vm.spec, vm.disks), *memory_files(vm.disks))
    assert here == {file.name for file in recorded}
    assert (bench.data(), vm.status.fault, vm.disks.pivot) == (data, None, None)
    top = PoolFile(pool=vm.spec.disks[0].pool, name=vm.disks.snapshots[0].files[0].files[-1])
    assert bench.witness.moment(bench.node.name, [top]) == saved


OPERATIONS: dict[str, Callable[[StandbyBench, Any], Awaitable[Any]]] = {
    "snapshot": lambda _, c: disks.take_snapshot(c, ADMIN, NAME, NewSnapshot(name="s3")),
    "memory": lambda _, c: disks.take_snapshot(c, ADMIN, NAME, NewSnapshot(name="m", memory=True)),
    "resize": lambda _, c: disks.grow_disk(c, ADMIN, NAME, "root", GrowOrder(size_gib=2)),
    "stop": lambda _, c: act_on_vm(c, ADMIN, NAME, VmAction.STOP),
    "pause": lambda _, c: act_on_vm(c, ADMIN, NAME, VmAction.PAUSE),
    "migration": lambda bench, _: bench.migrate(),
    "clone": lambda _, c: clone_vm(c, ADMIN, NAME, CloneOrder(name="copy")),
    "move": lambda _, c: move_disk(c, ADMIN, NAME, "root", DiskMoveOrder(pool=SHARED_POOL)),
}


@pytest.mark.parametrize(
    "step", [s if s == "switch_to_copy" else pytest.param(s, marks=pytest.mark.long) for s in STEPS]
)
@pytest.mark.parametrize("operation", OPERATIONS)
def test_operation_is_neither_refused_nor_delayed_by_a_merge(
    operation: str, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(LOCAL)
        saved = await merge_until(bench, step, monkeypatch)
        data = seen_by_guest(bench)
        async with asyncio.timeout(30):
            await bench.succeeds(OPERATIONS[operation](bench, bench.cluster.context()))
        await check_merged(bench, data, saved)

    run(story)


def test_guard_of_a_killed_helper_is_deleted_when_its_disk_leaves_the_pool(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(SHARED)
        await merge_until(bench, "commit_live", monkeypatch)
        pool, guard = bench.node.state.storage.pool(SHARED_POOL), merge_guard(bench.vm_id)
        pool[guard] = 1
        order = DiskMoveOrder(pool="default")
        await bench.succeeds(move_disk(bench.cluster.context(), ADMIN, NAME, "root", order))
        await bench.until(lambda: guard not in pool)

    run(story)


@pytest.mark.parametrize(
    "step", [s if s == "switch_to_copy" else pytest.param(s, marks=pytest.mark.long) for s in STEPS]
)
def test_revert_with_a_restart_overtakes_a_merge(
    step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(LOCAL)
        saved, context = await merge_until(bench, step, monkeypatch), bench.cluster.context()
        await bench.succeeds(disks.revert_vm(context, ADMIN, NAME, "s2", RevertOrder(restart=True)))
        await check_merged(bench, saved, saved)

    run(story)


@pytest.mark.parametrize("step", STEPS)
def test_vm_restarts_on_another_node_with_its_newest_file(
    step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(SHARED, ha=HaSpec(on_node_loss=NodeLoss.RESTART))
        saved, node = await merge_until(bench, step, monkeypatch), bench.node
        if step == "begin_copy":
            bench.witness.write()  # the copy lacks this
        data = seen_by_guest(bench)
        await bench.until_running_beside(await bench.lose_node(), RESTART_LIMIT_S)
        node.boot()
        await check_merged(bench, data, saved)

    run(story)


def test_vm_migrates_after_a_restore_that_followed_a_merge() -> None:
    """Its disk is one file then, so no later merge replaces what the node remembers."""

    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        await add_vault(bench.cluster)
        context = bench.cluster.context()
        await bench.succeeds(back_up_vm(context, ADMIN, NAME, NewBackup(target=TARGETS[0])))
        for name in ("s1", "s2"):
            await snapshot(bench, name)
        await bench.succeeds(disks.delete_snapshot(context, ADMIN, NAME, "s1"))
        await bench.until(lambda: not has_mergeable_files(bench.vm.disks), look_s=0.001)
        await bench.succeeds(act_on_vm(context, ADMIN, NAME, VmAction.STOP))
        (series,) = context.state.all_of(BackupSeries)
        over = RestoreOrder(into=RestoreInto.SAME_VM, start=True)
        await bench.succeeds(restore_backup(context, ADMIN, series.record.backups[-1].id, over))

        await bench.succeeds(bench.migrate())

    run(story, backups=True)


def test_guest_that_resumed_in_its_copy_is_found_there_without_any_report(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(SHARED, ha=HaSpec(on_node_loss=NodeLoss.RESTART))
        saved, node = await merge_until(bench, "begin_copy", monkeypatch), bench.node
        pivot, domain = bench.vm.disks.pivot, node.state.domains[bench.vm_id]
        assert pivot is not None
        with monkeypatch.context() as patch:
            patch.setattr(VmReporter, "send", lambda *_: None)
            await bench.until(lambda: domain.disks["vda"].name == pivot.new)
            await bench.until(lambda: domain.power is ObservedPower.RUNNING)
            node.state.storage.write(domain.disks["vda"], 0, 10**9)
            data = seen_by_guest(bench)
            assert bench.vm.disks.pivot == pivot
            node.crash_agent()
        await bench.until_running_beside(await bench.lose_node(), RESTART_LIMIT_S)
        node.boot()
        await check_merged(bench, data, saved)

    run(story)


def test_vm_restarts_on_another_node_during_a_pivot_and_an_unconfirmed_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(SHARED, ha=HaSpec(on_node_loss=NodeLoss.RESTART))
        saved, node = await merge_until(bench, "switch_to_copy", monkeypatch), bench.node
        data = seen_by_guest(bench)
        node.crash_agent()
        await disks.take_snapshot(bench.cluster.context(), ADMIN, NAME, NewSnapshot(name="s3"))
        assert bench.vm.disks.pivot is not None
        await bench.until_running_beside(await bench.lose_node(), RESTART_LIMIT_S)
        node.boot()
        await check_merged(bench, data, saved)

    run(story)


def test_long_commit_continues_beside_snapshots_and_standby_copies() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        with pytest.MonkeyPatch.context() as patch:
            saved = await merge_until(bench, "commit_live", patch)
            patch.setattr(SimulatedDisks, "end_live_merge", None)  # nothing may interrupt it
            for number in range(3):
                await snapshot(bench, f"later-{number}")
                await bench.next_copy()
            merge = (await disks.list_snapshots(bench.cluster.context(), ADMIN, NAME)).merge
            assert merge is not None
            assert (merge.files, merge.disk) == (1, "root")
            await check_merged(bench, bench.data(), saved)

    run(story)


@pytest.mark.parametrize(
    "operation",
    [
        "snapshot",
        *(
            pytest.param(o, marks=pytest.mark.long)
            for o in ("resize", "clone", "migration", "move")
        ),
    ],
)
def test_merge_in_ceph_shows_its_progress_and_gives_way(operation: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        await add_ceph_pool(bench.cluster)
        bench.vm_id = await bench.make(disks=(DiskSpec(name="root", size_gib=1, pool=CEPH_POOL),))
        bench.witness.write()
        context, fabric = bench.cluster.context(), bench.cluster.fabric
        fabric.times = replace(fabric.times, own_commit_s=100)
        await snapshot(bench, "s1")
        saved, data = await snapshot(bench, "s2"), bench.data()
        await bench.succeeds(disks.delete_snapshot(context, ADMIN, NAME, "s1"))
        await asyncio.sleep(25)
        merge = (await disks.list_snapshots(context, ADMIN, NAME)).merge
        assert merge is not None
        assert (merge.disk, round(4 * merge.bytes_done / max(merge.bytes_total, 1))) == ("root", 1)
        async with asyncio.timeout(30):
            await bench.succeeds(OPERATIONS[operation](bench, context))
        await check_merged(bench, data, saved)

    run(story, nodes=2)


def test_helper_ends_before_memory_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    """QEMU closes and reopens all files of a guest's disks when it has written its memory."""

    async def story(bench: StandbyBench) -> None:
        await bench.begin(LOCAL)
        await merge_until(bench, "commit_live", monkeypatch)
        end, ended_in_time = SimulatedDisks.end_live_merge, []

        async def noted(self: SimulatedDisks, name: str) -> None:
            files = bench.node.found().volumes
            ended_in_time.append(not any("memory" in file for file in files))
            await end(self, name)

        monkeypatch.setattr(SimulatedDisks, "end_live_merge", noted)
        await bench.succeeds(OPERATIONS["memory"](bench, bench.cluster.context()))
        assert ended_in_time[:1] == [True]
        assert any("memory" in file for file in bench.node.found().volumes)

    run(story)


def test_chain_stays_bounded_while_snapshots_rotate() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(SHARED)
        saved = {f"s{number}": await snapshot(bench, f"s{number}") for number in range(2)}
        for number in range(2, 11):
            saved[f"s{number}"] = await snapshot(bench, f"s{number}")
            name = list(saved)[number % 3]
            del saved[name]
            await bench.succeeds(disks.delete_snapshot(bench.cluster.context(), ADMIN, NAME, name))
            await check_merged(bench, bench.data(), next(iter(saved.values())))
            assert len(bench.vm.disks.files[0].files) <= len(saved) + 2

    run(story)


@pytest.mark.parametrize(
    ("merged_while", "found", "deleted", "left"),
    [
        ("stopped", "stopped", "s1", ["s2"]),
        ("running", "stopped", "s1", ["recovered", "s2"]),
        ("running", "stopped", "s2", ["s1", "recovered"]),
        ("running", "running", "s2", ["s1", "recovered"]),
    ],
)
def test_restore_without_a_record_copy_lists_no_overwritten_snapshot(
    merged_while: str, found: str, deleted: str, left: list[str]
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(LOCAL)
        saved = {name: await snapshot(bench, name) for name in ("s1", "s2")}
        disaster, context = Disaster(bench), bench.cluster.context()
        if merged_while == "stopped":
            await bench.succeeds(OPERATIONS["stop"](bench, context))
        backup = await disaster.back_up()
        await bench.succeeds(disks.delete_snapshot(context, ADMIN, NAME, deleted))
        await bench.until(lambda: not has_mergeable_files(bench.vm.disks))
        if merged_while != found:
            await bench.succeeds(OPERATIONS["stop"](bench, context))
        node = bench.node
        await disaster.lose_etcd()
        node.crash_agent()
        node.record_copies.files.clear()
        node.start_agent()
        await disaster.restore(backup)
        disaster.start_replicas()
        await disaster.until_recovered()
        snapshots = bench.vm.disks.snapshots
        assert [listed.name.partition("-")[0] for listed in snapshots] == left
        await disaster.confirm()
        await asyncio.sleep(60)
        for name in saved.keys() & left:
            context, order = bench.cluster.context(), RevertOrder(restart=True)
            await bench.succeeds(disks.revert_vm(context, ADMIN, NAME, name, order))
            assert bench.data() == saved[name]

    run(story, nodes=1)


@pytest.mark.parametrize("end", ["crash", "stop"])
def test_guest_runs_without_a_leader_after_its_agent_ends_in_a_pivot(
    end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(SHARED)
        saved, node = await merge_until(bench, "switch_to_copy", monkeypatch), bench.node
        data, domain = seen_by_guest(bench), node.state.domains[bench.vm_id]
        for replica in bench.cluster.replicas.values():
            replica.crash()
        if end == "stop":
            assert node.agent is not None
            assert node.process is not None
            await node.process.spawn(node.agent.stop_session(), "stopping")
            await node.stop_agent()
        else:
            node.crash_agent()
            await asyncio.sleep(10)
            assert domain.power is ObservedPower.PAUSED
            node.start_agent()
        await asyncio.sleep(10)
        assert domain.power is ObservedPower.RUNNING
        Disaster(bench).start_replicas()
        if end == "stop":
            node.start_agent()
        await check_merged(bench, data, saved)

    run(story, nodes=1)
