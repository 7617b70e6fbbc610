"""Tests disks that lack their top file: it is created only if no node has confirmed it.

That is the case for the volume of a VM that was deleted while a change waited for a lost node.
"""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from agent.session.session import ReportQueue
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.commands.vm import disks as disk_commands
from controlplane.services.schemas.requests import NewSnapshot, NewVm
from controlplane.services.vm.disks import delete_snapshot, revert_vm, take_snapshot
from controlplane.services.vm.vms import act_on_vm, create_vm, delete_vm
from controlplane.services.vm.volumes import (
    AttachOrder,
    NewVolume,
    attach_volume,
    create_volume,
    detach_volume,
)
from shared.derived.problems import problem_of
from shared.derived.states import VmAction
from shared.derived.vm_properties import disks_change, written_files
from shared.errors import HypervisorError, StateConflict
from shared.messages.protocol import VmReport
from shared.model import Power
from shared.records.volumes import Volume
from tests.sim.bench import Bench
from tests.sim.components.ceph import CEPH_POOL, add_ceph_pool
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.disaster import Disaster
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
from tests.worlds.sim.exports import call, failure, run
from tests.worlds.sim.node_loss import confirm, until_silent

long = pytest.mark.long
HEIR = "heir"


async def lose_during_change(bench: Bench, pool: str, change: str, *, is_made: bool) -> SimNode:
    """Delete a VM whose node is lost before it reports a change. Returns that node."""
    if pool == CEPH_POOL:
        await add_ceph_pool(bench.cluster)
    lost, other = bench.cluster.nodes.values()
    await bench.create_on(lost.name, NAME, ("default",), Power.RUNNING)
    await bench.create_on(other.name, HEIR, ("default",), Power.RUNNING)
    await call(bench, create_volume, NewVolume(name="data", size_gib=1, pool=pool))
    await succeeds(bench, await call(bench, attach_volume, "data", AttachOrder(vm=NAME)))
    guest_writes(bench, BEFORE)
    if change == "revert":
        await snapshot(bench, "first")
        guest_writes(bench, LATER)
        await act(bench, VmAction.STOP)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk_commands, "disks_change", lambda _: False)  # ignores the node's reports
        if not is_made:
            lost.lose_power()
        before = vm(bench).disks.change
        if change == "revert":
            await call(bench, revert_vm, NAME, "first")
        else:
            await call(bench, take_snapshot, NAME, NewSnapshot(name="last"))
        await bench.until(lambda: vm(bench).disks.change > before)
        if is_made:
            top = written_files(vm(bench).id, vm(bench).spec, vm(bench).disks)[-1]
            await bench.until(lambda: top.name in lost.state.storage.pool(pool))
            if change == "snapshot":
                guest_writes(bench, LATER)
            lost.lose_power()
        await until_silent(bench, lost)
    await confirm(bench, lost)
    bench.cluster.observe(DeleteAsked(vm(bench).id))
    await succeeds(bench, await call(bench, lambda *args: delete_vm(*args, purge=True), NAME))
    return lost


@pytest.mark.parametrize("pool", [SHARED_POOL, pytest.param(CEPH_POOL, marks=long)])
@pytest.mark.parametrize(
    ("change", "is_made", "heir_runs"),
    [
        ("snapshot", True, False),
        ("revert", False, True),
        pytest.param("snapshot", True, True, marks=long),
        pytest.param("snapshot", False, True, marks=long),
        pytest.param("snapshot", False, False, marks=long),
        pytest.param("revert", True, True, marks=long),
        pytest.param("revert", True, False, marks=long),
        pytest.param("revert", False, False, marks=long),
    ],
)
def test_next_vm_gets_the_newest_data(
    pool: str, change: str, is_made: bool, heir_runs: bool
) -> None:
    async def story(bench: Bench) -> None:
        lost = await lose_during_change(bench, pool, change, is_made=is_made)
        if not heir_runs:
            await act(bench, VmAction.STOP, HEIR)
        await succeeds(bench, await call(bench, attach_volume, "data", AttachOrder(vm=HEIR)))
        await succeeds(bench, await call(bench, take_snapshot, HEIR, NewSnapshot(name="next")))
        if not heir_runs:
            await act(bench, VmAction.START, HEIR)
        lost.boot()
        await bench.until(lambda: len(bench.judge.replay.vms) == 1)

        newest = BEFORE | LATER if is_made and change == "snapshot" else BEFORE
        assert contents(node(bench, HEIR), vm(bench, HEIR))["data"] == newest

    run(story, with_vm=False)


@pytest.mark.parametrize("heir_runs", [True, pytest.param(False, marks=long)])
def test_missing_top_file_is_not_created_beside_a_later_one(heir_runs: bool) -> None:
    async def story(bench: Bench) -> None:
        await lose_during_change(bench, SHARED_POOL, "snapshot", is_made=False)
        (volume,) = bench.judge.replay.volumes.values()
        later = f"{volume.id}+9.qcow2"
        node(bench, HEIR).state.storage.pool(SHARED_POOL)[later] = 1
        if not heir_runs:
            await act(bench, VmAction.STOP, HEIR)
        attaching = await call(bench, attach_volume, "data", AttachOrder(vm=HEIR))
        assert later in (await failure(bench, attaching)).detail

        await bench.until(lambda: volume_of(bench).vm is None)
        del files_in_pool(bench)[later]
        await attach_to_heir(bench)  # the refusal has left the file unconfirmed

    run(story, with_vm=False)


@pytest.mark.parametrize("next_node_refuses", [False, True])
def test_local_volume_stays_on_the_lost_node_that_was_detaching_it(
    next_node_refuses: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: Bench) -> None:
        lost, other = bench.cluster.nodes.values()
        await bench.create_on(lost.name, NAME, (SHARED_POOL,), Power.RUNNING)
        await call(bench, create_volume, NewVolume(name="data", size_gib=1, pool="default"))
        await succeeds(bench, await call(bench, attach_volume, "data", AttachOrder(vm=NAME)))
        lost_id = vm(bench).status.node
        lost.lose_power()
        detaching = await call(bench, detach_volume, "data")
        await until_silent(bench, lost)
        if next_node_refuses:
            refuse_change(monkeypatch, vm(bench).disks.change)

        await confirm(bench, lost)

        await (failure if next_node_refuses else succeeds)(bench, detaching)
        await bench.until(lambda: bench.places() == {NAME: other.name})
        await bench.until(lambda: vm(bench).disks_before is None)
        assert not any(disk.volume for disk in vm(bench).spec.disks)
        assert (volume_of(bench).vm, volume_of(bench).node) == (None, lost_id)

    run(story, with_vm=False)


def refuse_change(monkeypatch: pytest.MonkeyPatch, change: int) -> None:
    """Make agents report that they have refused one change of disks."""
    put = ReportQueue.put

    def put_refusal(queue: ReportQueue, report: VmReport) -> None:
        fault = problem_of(HypervisorError("refused")) if report.disk_change == change else None
        put(queue, replace(report, disk_fault=fault))

    monkeypatch.setattr(ReportQueue, "put", put_refusal)


def volume_of(bench: Bench) -> Volume:
    (volume,) = bench.judge.replay.volumes.values()
    return volume


def files_in_pool(bench: Bench) -> dict[str, int]:
    return node(bench, HEIR).state.storage.pool(SHARED_POOL)


async def attach_to_heir(bench: Bench) -> None:
    await succeeds(bench, await call(bench, attach_volume, "data", AttachOrder(vm=HEIR)))


async def attach_is_refused(bench: Bench) -> None:
    """Check that the attach names the missing top file, and changes nothing."""
    top = volume_of(bench).files[-1]
    error = await failure(bench, await call(bench, attach_volume, "data", AttachOrder(vm=HEIR)))
    assert error.code == "disk_missing"
    assert top in error.detail
    await bench.until(lambda: volume_of(bench).vm is None)
    assert top not in files_in_pool(bench)
    assert volume_of(bench).files[-1] == top


async def write_to_top_file(bench: Bench) -> str:
    """Give a running VM a volume with data in each of two files; return the top file."""
    await bench.create_on(next(iter(bench.cluster.nodes)), NAME, (SHARED_POOL,), Power.RUNNING)
    await bench.create_on(node(bench).name, HEIR, ("default",), Power.RUNNING)
    await call(bench, create_volume, NewVolume(name="data", size_gib=1, pool=SHARED_POOL))
    await succeeds(bench, await call(bench, attach_volume, "data", AttachOrder(vm=NAME)))
    guest_writes(bench, BEFORE)
    await snapshot(bench, "first")
    guest_writes(bench, LATER)
    return written_files(vm(bench).id, vm(bench).spec, vm(bench).disks)[-1].name


@pytest.mark.parametrize("heir_runs", [True, False])
def test_top_file_that_was_removed_by_hand_is_not_created(heir_runs: bool) -> None:
    async def story(bench: Bench) -> None:
        top = await write_to_top_file(bench)
        bench.cluster.observe(DeleteAsked(vm(bench).id))
        await succeeds(bench, await call(bench, lambda *args: delete_vm(*args, purge=True), NAME))
        if not heir_runs:
            await act(bench, VmAction.STOP, HEIR)
        size = files_in_pool(bench).pop(top)
        await attach_is_refused(bench)

        files_in_pool(bench)[top] = size
        await attach_to_heir(bench)
        assert contents(node(bench, HEIR), vm(bench, HEIR))["data"] == BEFORE | LATER

    run(story, with_vm=False)


@pytest.mark.parametrize("disk", [0, pytest.param(1, marks=long)])
def test_other_changes_leave_a_removed_top_file_missing(disk: int) -> None:
    async def story(bench: Bench) -> None:
        await write_to_top_file(bench)
        await act(bench, VmAction.STOP)
        top = written_files(vm(bench).id, vm(bench).spec, vm(bench).disks)[disk].name
        del files_in_pool(bench)[top]
        await succeeds(bench, await call(bench, delete_snapshot, NAME, "first"))
        starting = await call(bench, act_on_vm, NAME, VmAction.START)
        assert (await failure(bench, starting)).code == "disk_missing"
        assert top not in files_in_pool(bench)

    run(story, with_vm=False)


def test_top_file_is_created_only_once() -> None:
    async def story(bench: Bench) -> None:
        lost = await lose_during_change(bench, SHARED_POOL, "snapshot", is_made=False)
        await act(bench, VmAction.STOP, HEIR)
        await attach_to_heir(bench)
        await succeeds(bench, await call(bench, detach_volume, "data"))
        del files_in_pool(bench)[volume_of(bench).files[-1]]
        lost.boot()
        await bench.until(lambda: len(bench.judge.replay.vms) == 1)
        await attach_is_refused(bench)

    run(story, with_vm=False)


@pytest.mark.parametrize("is_deleted", [False, pytest.param(True, marks=long)])
def test_top_file_is_not_created_again_after_an_unreported_attach(is_deleted: bool) -> None:
    async def story(bench: Bench) -> None:
        lost = await lose_during_change(bench, SHARED_POOL, "snapshot", is_made=False)
        top, home, files = volume_of(bench).files[-1], node(bench, HEIR), files_in_pool(bench)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(disk_commands, "disks_change", lambda _: False)
            await call(bench, attach_volume, "data", AttachOrder(vm=HEIR))
            await asyncio.sleep(5)
            assert contents(home, vm(bench, HEIR))["data"] == BEFORE
            home.lose_power()
            await until_silent(bench, home)
        del files[top]
        if is_deleted:
            lost.boot()
            await confirm(bench, home)
            bench.cluster.observe(DeleteAsked(vm(bench, HEIR).id))
            await call(bench, lambda *args: delete_vm(*args, purge=True), HEIR)
        else:
            home.boot()
        await bench.until(lambda: volume_of(bench).vm is None or top in files)
        assert top not in files
        assert volume_of(bench).unconfirmed_top is None

    run(story, with_vm=False)


def test_unconfirmed_top_file_waits_for_a_vm_that_has_a_node() -> None:
    async def story(bench: Bench) -> None:
        await lose_during_change(bench, SHARED_POOL, "snapshot", is_made=False)
        spec = replace(vm(bench, HEIR).spec, power=Power.STOPPED)
        await succeeds(bench, await call(bench, create_vm, NewVm(name="new", spec=spec)))
        with pytest.raises(StateConflict, match="start it first"):
            await call(bench, attach_volume, "data", AttachOrder(vm="new"))

    run(story, with_vm=False)


def test_top_file_is_not_created_before_the_upgrade_is_finalized() -> None:
    async def story(bench: Bench) -> None:
        await lose_during_change(bench, SHARED_POOL, "snapshot", is_made=False)
        assert volume_of(bench).unconfirmed_top is None
        await attach_is_refused(bench)

    run(story, with_vm=False, schema_level=REVIEW_LEVEL - 1)


def test_top_file_is_not_created_after_a_restore_to_when_it_was_unconfirmed() -> None:
    async def story(bench: Bench) -> None:
        lost = await lose_during_change(bench, SHARED_POOL, "snapshot", is_made=False)
        lost.boot()
        await act(bench, VmAction.STOP, HEIR)
        disaster = Disaster(bench)
        backup = await disaster.back_up()
        await attach_to_heir(bench)
        await succeeds(bench, await call(bench, detach_volume, "data"))
        del files_in_pool(bench)[volume_of(bench).files[-1]]
        await disaster.strike(backup)
        await disaster.until_recovered()
        await attach_is_refused(bench)

    run(story, with_vm=False)


def test_snapshot_that_waited_in_the_restored_backup_gets_its_files() -> None:
    async def story(bench: Bench) -> None:
        await write_to_top_file(bench)
        await act(bench, VmAction.STOP)
        (home := node(bench)).lose_power()
        await call(bench, take_snapshot, NAME, NewSnapshot(name="last"))
        disaster = Disaster(bench)
        await disaster.strike(await disaster.back_up())
        home.boot()
        await disaster.until_recovered()
        await bench.until(lambda: not disks_change(vm(bench)))
        await act(bench, VmAction.START)
        assert contents(home, vm(bench))["data"] == BEFORE | LATER

    run(story, with_vm=False)
