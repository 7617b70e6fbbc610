"""Tests snapshots with memory in a whole cluster, with each part dying in each step."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from agent.fence import Fence
from agent.files.fetcher import FileFetcher
from agent.simulated.disks import SimulatedDisks
from agent.simulated.guest import SimulatedDomain
from agent.simulated.memory_files import SimulatedMemory
from controlplane.commands.vm.vm_patch import SpecPatch
from controlplane.services.pools.unrecorded_files import UnrecordedFilesQuery, list_unrecorded_files
from controlplane.services.schemas.requests import NewSnapshot, NewVm, RevertOrder, VmPatch
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.clones import CloneOrder, clone_vm
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.disks import delete_snapshot, list_snapshots, revert_vm, take_snapshot
from controlplane.services.vm.vms import act_on_vm, change_vm, create_vm, delete_vm
from shared.derived.snapshot_memory import is_memory_file
from shared.derived.states import VmAction, vm_phase
from shared.errors import HypervisorUnavailable, RevertRefused, SnapshotRefused
from shared.model import DiskSpec, ObservedPower, VmPhase
from shared.parts.hardware import HardwareSpec
from tests.sim.bench import ADMIN
from tests.sim.components.ceph import CEPH_POOL, add_ceph_pool
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.disaster import Disaster
from tests.sim.invariants.guests import generation_used_once
from tests.sim.kept_backups import contents, write
from tests.sim.observers.events import DeleteAsked, MemoryResumed
from tests.sim.standby_bench import LOCAL, StandbyBench, run
from tests.worlds.sim.free_vms import cut_off
from tests.worlds.sim.node_loss import SHARED, lose

NAME = "web-1"
THEN, SINCE = 11, 22
ON_CEPH = (DiskSpec(name="root", size_gib=1, pool=CEPH_POOL),)


def guest(bench: StandbyBench) -> SimulatedDomain:
    return bench.node.state.domains[bench.vm_id]


def resumes(bench: StandbyBench) -> int:
    return sum(isinstance(event, MemoryResumed) for event in bench.events)


def memory_files(bench: StandbyBench) -> list[str]:
    """Return the pool or node of each memory file in the cluster."""
    found = [node.found() for node in bench.cluster.nodes.values()]
    places = [(on.node, name) for on in found for name in on.volumes]
    places += {("shared", name) for on in found for name in on.shared_volumes}
    return [place for place, name in places if is_memory_file(name)]


async def take(bench: StandbyBench, **fields: Any) -> OperationView:
    new = NewSnapshot(name="then", memory=True, **fields)
    return await take_snapshot(bench.cluster.context(), ADMIN, NAME, new)


async def act(bench: StandbyBench, action: VmAction, **fields: Any) -> OperationView:
    return await act_on_vm(bench.cluster.context(), ADMIN, NAME, action, **fields)


async def revert(bench: StandbyBench, **fields: Any) -> OperationView:
    return await revert_vm(bench.cluster.context(), ADMIN, NAME, "then", RevertOrder(**fields))


async def error_of(bench: StandbyBench, operation: OperationView) -> str:
    await bench.until(lambda: operation.id in bench.replay.finished, 300)
    error = bench.replay.finished[operation.id].error
    return "" if error is None else error.detail


async def saved(
    bench: StandbyBench, disks: tuple[DiskSpec, ...] = LOCAL, pool: str | None = None, **spec: Any
) -> None:
    """Start a VM, save its guest, and let that write more."""
    await bench.cluster.start()
    await bench.cluster.until_ready()
    if disks == ON_CEPH:
        await add_ceph_pool(bench.cluster)
    bench.vm_id = await bench.make(disks=disks, **spec)
    write(bench.node, bench.vm, {1: THEN})
    await bench.succeeds(take(bench, memory_pool=pool))
    write(bench.node, bench.vm, {1: SINCE})


async def reverted(bench: StandbyBench, disks: tuple[DiskSpec, ...] = LOCAL) -> None:
    await saved(bench, disks)
    await bench.succeeds(act(bench, VmAction.STOP))
    await bench.succeeds(revert(bench))


async def assert_resumes(bench: StandbyBench) -> None:
    before = resumes(bench)
    await bench.succeeds(revert(bench, restart=True))
    await bench.settled()
    assert (resumes(bench), contents(bench.node, bench.vm)["root"][1]) == (before + 1, THEN)
    assert guest(bench).power is ObservedPower.RUNNING


async def writing(bench: StandbyBench, disks: tuple[DiskSpec, ...] = LOCAL) -> OperationView:
    """Return the snapshot of a guest that changes its memory faster than it is written."""
    await bench.begin(disks)
    write(bench.node, bench.vm, {1: THEN})
    guest(bench).needs_pause_ms = 10_000
    operation = await take(bench)
    await bench.until(lambda: bool(bench.node.state.memory_jobs))
    return operation


def test_each_revert_resumes_once_and_a_crash_boots() -> None:
    async def story(bench: StandbyBench) -> None:
        await saved(bench, hardware=HardwareSpec(tpm=True))
        bench.node.state.tpms.store_secret(bench.vm_id, b"later")
        seen = {guest(bench).generation_id}
        for _ in range(2):
            await assert_resumes(bench)
            assert bench.node.state.tpms.read_secret(bench.vm_id) == b""
            seen.add(guest(bench).generation_id)
        assert len(seen) == 3
        assert not bench.vm.status.conditions[1:]

        crashed = guest(bench)
        bench.node.state.guest_crashes(bench.vm_id)
        await bench.until(lambda: guest(bench) is not crashed and guest(bench).executes)
        assert (resumes(bench), guest(bench).generation_id) == (2, crashed.generation_id)
        await bench.succeeds(revert(bench, restart=True, memory=False))
        assert resumes(bench) == 2

        await bench.succeeds(delete_snapshot(bench.cluster.context(), ADMIN, NAME, "then"))
        assert memory_files(bench) == []

    run(story, nodes=1)


@pytest.mark.parametrize("agent_dies", [False, True])
def test_busy_guest_is_paused_after_a_minute(agent_dies: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        operation = await writing(bench)
        if agent_dies:
            bench.node.crash_agent()
            bench.node.start_agent()
            (first,) = (jobs := bench.node.state.memory_jobs).values()
            await bench.until(lambda: jobs.get(bench.vm_id, first) is not first)
        await asyncio.sleep(58)
        assert bench.node.state.memory_jobs
        assert guest(bench).power is ObservedPower.RUNNING
        await asyncio.sleep(5)
        assert bench.replay.finished[operation.id].error is None
        await assert_resumes(bench)

    run(story, nodes=1)


def test_restore_ends_the_snapshot_that_it_has_lost() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        disaster, before = Disaster(bench), guest(bench)
        backup = await disaster.back_up()
        await bench.succeeds(take(bench))
        before.needs_pause_ms = 10_000
        new = NewSnapshot(name="busy", memory=True)
        await take_snapshot(bench.cluster.context(), ADMIN, NAME, new)
        await bench.until(lambda: bool(bench.node.state.memory_jobs))
        await disaster.strike(backup)
        await disaster.until_recovered()
        await bench.until(lambda: not bench.node.state.memory_jobs, 2)
        assert (guest(bench) is before, before.power) == (True, ObservedPower.RUNNING)
        # The file of the completed snapshot is retained, like a disk's.
        found = await list_unrecorded_files(bench.cluster.context(), ADMIN, UnrecordedFilesQuery())
        assert [file.name for file in found.items] == [f"{bench.vm_id}+1.memory"]
        assert len(memory_files(bench)) == 1

    run(story, nodes=1)


def test_snapshot_that_is_no_longer_supervised_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(bench: StandbyBench) -> None:
        operation = await writing(bench)
        with monkeypatch.context() as patch:
            patch.setattr(Fence, "accept_revision", _refuse)
            await bench.until(lambda: not bench.node.state.memory_jobs, 40)
        assert "could not supervise" in await error_of(bench, operation)
        assert (memory_files(bench), guest(bench).power) == ([], ObservedPower.RUNNING)

    run(story, nodes=1)


async def _refuse(*_: object) -> None:
    raise HypervisorUnavailable("the agent's state cannot be written")


def _restart_libvirtd(node: SimNode) -> None:
    node.libvirtd.go_away()
    node.libvirtd.come_back()


def _reboot(node: SimNode) -> None:
    node.lose_power()
    node.boot()


def _fill_pool(node: SimNode) -> None:
    node.state.storage.pool("default")["filler"] = 10**6


@pytest.mark.parametrize(
    ("fault", "words", "goes_on"),
    [
        (_restart_libvirtd, "libvirtd died", True),
        (_fill_pool, "No space left", True),
        (_reboot, "the guest stopped", False),
        (lambda node: node.state.guest_crashes(*node.state.domains), "the guest stopped", False),
    ],
    ids=["libvirtd", "pool", "node", "guest"],
)
def test_failed_snapshot_leaves_nothing(
    fault: Callable[[SimNode], None], words: str, goes_on: bool
) -> None:
    async def story(bench: StandbyBench) -> None:
        operation, before = await writing(bench), guest(bench)
        fault(bench.node)
        assert words in await error_of(bench, operation)
        bench.node.state.storage.pool("default").pop("filler", None)
        await bench.settled()
        assert (memory_files(bench), bench.vm.disks.snapshots) == ([], ())
        assert (guest(bench) is before, guest(bench).power) == (goes_on, ObservedPower.RUNNING)

    run(story, nodes=1)


@pytest.mark.parametrize("action", [VmAction.STOP, VmAction.SHUTDOWN, VmAction.PAUSE])
def test_power_request_does_not_wait_for_the_memory(action: VmAction) -> None:
    async def story(bench: StandbyBench) -> None:
        operation = await writing(bench)
        async with asyncio.timeout(10):
            await bench.succeeds(act(bench, action))
            assert await error_of(bench, operation)
        await bench.settled()
        assert (memory_files(bench), bench.vm.disks.snapshots) == ([], ())

    run(story, nodes=1)


def test_ha_restart_during_the_snapshot_gives_it_no_memory() -> None:
    async def story(bench: StandbyBench) -> None:
        operation, lost = await writing(bench, SHARED), bench.node
        await lose(bench, lost)
        await bench.until_running_beside(lost, 30)
        assert "no snapshot was taken" in await error_of(bench, operation)
        lost.boot()
        await bench.settled()
        assert (memory_files(bench), bench.vm.disks.snapshots) == ([], ())
        assert contents(bench.node, bench.vm)["root"][1] == THEN

    run(story, nodes=2)


def test_ha_restart_completes_a_quiesced_snapshot_as_a_plain_one() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(SHARED)
        lost = bench.node
        lost.lose_power()
        new = NewSnapshot(name="then", quiesced=True)
        await take_snapshot(bench.cluster.context(), ADMIN, NAME, new)
        await lose(bench, lost)
        await bench.until_running_beside(lost, 30)
        assert [snapshot.quiesced for snapshot in bench.vm.disks.snapshots] == [False]

    run(story, nodes=2)


@pytest.mark.parametrize("is_late", [False, True])
def test_snapshot_is_not_quiesced_if_libvirt_takes_it_after_the_thaw(is_late, monkeypatch) -> None:
    switch, attempts = SimulatedDisks.switch_to_overlays, []

    async def time_out_once(*arguments: Any, **options: Any) -> None:
        if attempts or is_late:
            await switch(*arguments, **options)
        attempts.append(options["quiesced"])
        if len(attempts) == 1:
            raise HypervisorUnavailable("the snapshot was not complete in time")

    async def story(bench: StandbyBench) -> None:
        await bench.begin(SHARED)
        monkeypatch.setattr(SimulatedDomain, "agent_answers", True)
        monkeypatch.setattr(SimulatedDisks, "switch_to_overlays", time_out_once)
        new = NewSnapshot(name="then", quiesced=True)
        await bench.succeeds(take_snapshot(bench.cluster.context(), ADMIN, NAME, new))
        assert attempts == [True] * (1 if is_late else 2)
        assert [snapshot.quiesced for snapshot in bench.vm.disks.snapshots] == [not is_late]

    run(story, nodes=1)


def test_reboot_without_a_leader_keeps_a_finished_file() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        operation, node = await take(bench), bench.node
        await bench.until(lambda: bool(node.state.memory_jobs))
        cut_off(bench, node)
        await asyncio.sleep(1.5)
        assert not node.state.memory_jobs
        guest(bench).armed = True  # libvirt refuses to disarm a guest during the job.
        node.state.guest_reboots(bench.vm_id)
        await bench.until(lambda: guest(bench).executes)
        assert operation.id not in bench.replay.finished
        assert len(memory_files(bench)) == 1

    run(story, nodes=1)


@pytest.mark.parametrize("cause", ["size", "file"])
def test_vm_waits_for_memory_that_cannot_be_loaded(cause: str) -> None:
    async def resize(bench: StandbyBench, vcpus: int) -> None:
        patch = VmPatch(spec=SpecPatch(vcpus=vcpus))
        await change_vm(bench.cluster.context(), ADMIN, NAME, patch)

    async def story(bench: StandbyBench) -> None:
        await reverted(bench)
        memory = bench.vm.disks.snapshots[0].memory
        assert memory is not None
        if cause == "size":
            await resize(bench, 2)
        else:
            bench.node.state.storage.partial["default", memory.file.name] = None
        for _ in range(2):
            why = await error_of(bench, await act(bench, VmAction.START))
            assert ("was 1 vCPUs" if cause == "size" else "missing or incomplete") in why
            assert "novacron vm start web-1 --discard-memory" in why
            await asyncio.sleep(60)
            assert (vm_phase(bench.vm), bench.node.found().running) == (VmPhase.STOPPED, {})
        with pytest.raises(RevertRefused, match="--no-memory"):
            await revert(bench, restart=True)
        assert (await list_snapshots(bench.cluster.context(), ADMIN, NAME)).items[0].resumes
        if cause == "size":
            await resize(bench, 1)
        await bench.succeeds(act(bench, VmAction.START, discard_memory=cause == "file"))
        assert resumes(bench) == (cause == "size")

    run(story, nodes=2)


@pytest.mark.parametrize("dies", ["agent", "libvirtd", "leader"])
def test_guest_that_is_loaded_resumes_whoever_dies(
    dies: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    load = SimulatedMemory.load

    async def story(bench: StandbyBench) -> None:
        async def load_and_die(*arguments: Any) -> str:
            generation_id = await load(*arguments)
            if dies == "libvirtd":
                raise HypervisorUnavailable("libvirtd became unreachable during the call")
            if dies == "agent":
                bench.node.crash_agent()
                bench.node.start_agent()
            else:
                await disaster.lose_etcd()
            return generation_id

        await reverted(bench)
        disaster = Disaster(bench)
        monkeypatch.setattr(SimulatedMemory, "load", load_and_die)
        node, revert_change = bench.node, bench.vm.disks.rewound
        await act(bench, VmAction.START)
        await bench.until(lambda: resumes(bench) == 1)
        if dies != "leader":
            await bench.settled()
            await bench.until(lambda: bench.vm.generation_id == guest(bench).generation_id, 5)
            assert bench.vm.status.resume is None
        if dies != "agent":
            assert node.agent is not None
            assert node.agent.fence.facts(bench.vm_id).resumed_revert == revert_change

    run(story, nodes=1)


@pytest.mark.parametrize("lost", ["reports", "fence", "node", "records"])
def test_unreported_guest_is_never_resumed_again(
    lost: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The guest has run without a write to its disks, so only the records can tell."""
    resume = SimulatedDomain.resume

    async def story(bench: StandbyBench) -> None:
        def resume_unseen(domain: SimulatedDomain) -> None:
            node.crash_agent()
            resume(domain)

        await reverted(bench, SHARED)
        disaster, node = Disaster(bench), bench.node
        backup = await disaster.back_up()
        with monkeypatch.context() as patch:
            patch.setattr(SimulatedDomain, "resume", resume_unseen)
            await act(bench, VmAction.START)
            await bench.until(lambda: resumes(bench) == 1)
        if lost == "node":
            await lose(bench, node)
        else:
            node.state.guest_crashes(bench.vm_id)
            if lost == "fence":
                node.log.rewrite([])
                bench.judge.retire([generation_used_once])
            node.start_agent()
        if lost == "records":
            await disaster.strike(backup)
            await disaster.until_recovered()
            await disaster.confirm()
            if bench.vm.spec.power.value == "stopped":
                await act(bench, VmAction.START)
        await bench.until(lambda: any(n.found().running for n in bench.cluster.nodes.values()))
        await asyncio.sleep(5)
        assert resumes(bench) == 1

    run(story, nodes=2)


def test_fence_has_the_revert_before_the_guest_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(bench: StandbyBench) -> None:
        await reverted(bench)
        monkeypatch.setattr(Fence, "use_memory", _refuse)
        await act(bench, VmAction.START)
        await asyncio.sleep(20)
        assert (resumes(bench), guest(bench).power) == (0, ObservedPower.PAUSED)
        monkeypatch.undo()
        await bench.until(lambda: resumes(bench) == 1)

    run(story, nodes=1)


async def _migrate(bench: StandbyBench) -> None:
    await bench.succeeds(bench.migrate())


async def _migrate_stopped(bench: StandbyBench) -> None:
    await bench.succeeds(act(bench, VmAction.STOP))
    await _migrate(bench)


def _move_to(pool: str) -> Callable[[StandbyBench], Awaitable[None]]:
    async def move(bench: StandbyBench) -> None:
        if pool == CEPH_POOL:
            await add_ceph_pool(bench.cluster)
        order = DiskMoveOrder(pool=pool)
        await bench.succeeds(move_disk(bench.cluster.context(), ADMIN, NAME, "root", order))

    return move


def test_memory_stays_if_its_copy_crashes(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(bench: StandbyBench) -> None:
        await saved(bench, ON_CEPH, "default")
        crash = AsyncMock(side_effect=OSError("Too many open files"))
        monkeypatch.setattr(FileFetcher, "run", crash)
        assert "open files" in await error_of(bench, await bench.migrate())
        await bench.settled()
        await assert_resumes(bench)

    run(story)


@pytest.mark.parametrize(
    ("disks", "pool", "move", "is_shared"),
    [
        pytest.param(LOCAL, None, _migrate, False, id="live"),
        pytest.param(LOCAL, None, _migrate_stopped, False, id="stopped"),
        pytest.param(SHARED, None, _migrate, True, id="live, shared"),
        pytest.param(SHARED, None, _migrate_stopped, True, id="stopped, shared"),
        pytest.param(LOCAL, None, _move_to(SHARED_POOL), True, id="disk to shared"),
        pytest.param(SHARED, None, _move_to("default"), False, id="disk to local"),
        pytest.param(LOCAL, None, _move_to(CEPH_POOL), False, id="disk to Ceph"),
        pytest.param(ON_CEPH, "default", _migrate, False, id="live, Ceph"),
        pytest.param(ON_CEPH, "default", _migrate_stopped, False, id="stopped, Ceph"),
        pytest.param(ON_CEPH, SHARED_POOL, _migrate, True, id="live, Ceph and shared"),
    ],
)
def test_memory_moves_with_the_vm_and_goes_with_it(
    disks: tuple[DiskSpec, ...],
    pool: str | None,
    move: Callable[[StandbyBench], Awaitable[None]],
    is_shared: bool,
) -> None:
    async def story(bench: StandbyBench) -> None:
        await saved(bench, disks, pool)
        await move(bench)
        await bench.settled()
        assert memory_files(bench) == ["shared" if is_shared else bench.node.name]
        await assert_resumes(bench)
        bench.cluster.observe(DeleteAsked(bench.vm_id))
        await bench.succeeds(delete_vm(bench.cluster.context(), ADMIN, NAME))
        assert len(memory_files(bench)) == 1
        await bench.purge(bench.vm_id)
        assert memory_files(bench) == []

    run(story, nodes=2)


def test_ha_restart_leaves_local_memory_to_its_node() -> None:
    async def story(bench: StandbyBench) -> None:
        await saved(bench, ON_CEPH, "default")
        lost = await bench.lose_node()
        await bench.until_running_beside(lost, 30)
        assert [snapshot.memory for snapshot in bench.vm.disks.snapshots] == [None]
        await bench.succeeds(revert(bench, restart=True))
        lost.boot()
        await bench.settled()
        assert (memory_files(bench), resumes(bench)) == ([], 0)

    run(story, nodes=2)


def test_ha_restart_during_the_deletion_leaves_the_file_to_its_node() -> None:
    async def story(bench: StandbyBench) -> None:
        await saved(bench, ON_CEPH, "default")
        lost = bench.node
        lost.lose_power()
        await delete_snapshot(bench.cluster.context(), ADMIN, NAME, "then")
        await lose(bench, lost)
        await bench.until_running_beside(lost, 30)
        lost.boot()
        await bench.settled()
        assert memory_files(bench) == []

    run(story, nodes=2)


def test_clones_and_standbys_omit_the_memory_and_leave_the_resume() -> None:
    async def story(bench: StandbyBench) -> None:
        await reverted(bench)
        await bench.succeeds(clone_vm(bench.cluster.context(), ADMIN, NAME, CloneOrder(name="b")))
        await bench.add_standby()
        await bench.next_copy()
        assert (len(memory_files(bench)), resumes(bench)) == (1, 0)
        await bench.succeeds(act(bench, VmAction.START))
        assert resumes(bench) == 1

        lost = await bench.lose_node()
        await bench.start_from()
        lost.boot()
        await bench.until(lambda: not memory_files(bench))
        assert resumes(bench) == 1

    run(story, nodes=3)


def test_lack_of_space_is_one_reason_among_the_others() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        free_gib = bench.node.state.facts.pools[0].capacity_gib - 1
        disks = (DiskSpec(name="root", size_gib=int(free_gib)),)
        new = NewVm(name="large", spec=replace(bench.vm.spec, disks=disks))
        await bench.succeeds(create_vm(bench.cluster.context(), ADMIN, new))
        await asyncio.sleep(2)
        with pytest.raises(SnapshotRefused) as refused:
            await take(bench, quiesced=True)
        assert [error.code for error in refused.value.errors] == ["conflict", "no_room"]

    run(story, nodes=1)
