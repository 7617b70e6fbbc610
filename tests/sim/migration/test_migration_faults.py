"""Tests migrations with a failing guest, pool or node: the VM is never lost."""

from __future__ import annotations

import asyncio
import logging
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from agent.migration.destination import BLOCKED_LIMIT_S
from agent.simulated.driver import SimulatedDriver
from agent.simulated.guest import PauseReason, SimulatedDomain
from agent.simulated.migration import SimulatedMigration
from agent.vm.reconciler import RESYNC_PERIOD_S
from agent.vm.workers import WORKERS
from controlplane.sagas.engine import LOG_WAIT_AFTER_S
from controlplane.services.history.operations import cancel_operation
from controlplane.services.node.nodes import set_cordon
from controlplane.services.schemas.requests import CordonOrder, MigrateOrder, NewSnapshot, NewVm
from controlplane.services.vm.disks import take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm, create_vm
from controlplane.services.vm.volumes import AttachOrder, NewVolume, attach_volume, create_volume
from shared.derived.states import VmAction, vm_phase
from shared.errors import HypervisorError
from shared.journals.migration import MigrationStage
from shared.model import (
    BootSpec,
    DiskSpec,
    ObservedPower,
    OperationState,
    Power,
    Vm,
    VmPhase,
    VmSpec,
)
from shared.parts.spec_parts import MigrationSpec
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.ceph import CEPH_POOL, add_ceph_pool
from tests.sim.components.node import SHARED_POOL

LOCAL = (DiskSpec(name="root", size_gib=1),)
IN_CEPH = (DiskSpec(name="data", size_gib=1, pool=CEPH_POOL),)


def vm_of(bench: Bench, name: str = "web-1") -> Vm:
    return next(vm for vm in bench.judge.replay.vms.values() if vm.name == name)


def stage_of(bench: Bench) -> MigrationStage | None:
    claim = vm_of(bench).status.migration
    return None if claim is None else claim.stage


def guest(bench: Bench, node_name: str, vm: Vm) -> SimulatedDomain:
    return bench.cluster.nodes[node_name].state.domains[vm.domain_name]


def driver(bench: Bench, node_name: str) -> SimulatedDriver:
    return bench.cluster.nodes[node_name].libvirtd._driver


def keep_volumes(monkeypatch: pytest.MonkeyPatch, bench: Bench, node_name: str) -> None:
    """Have a node's pools refuse to delete anything, as one that has gone read-only."""

    async def refused(pool: str, volume: str) -> None:
        raise HypervisorError(f"cannot unlink {volume}: Read-only file system")

    monkeypatch.setattr(driver(bench, node_name), "delete_volume", refused)


async def ends_of(bench: Bench) -> tuple[str, str]:
    """Return the names of the node that the VM is on, and of the other one."""
    home = await bench.where()
    assert home is not None
    (away,) = (name for name in bench.cluster.nodes if name != home)
    return home, away


def test_a_guest_that_crashes_while_it_waits_for_a_slot_starts_again_at_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def story(bench: Bench) -> None:
        bench.cluster.fabric.times = replace(bench.cluster.fabric.times, transfer_s=200.0)
        await bench.start()
        home, _ = await ends_of(bench)
        for number in range(2):
            await bench.create_on(home, f"app-{number}", (), Power.RUNNING)
        context = bench.cluster.context()
        for name in ("app-0", "app-1"):
            await migrate_vm(context, ADMIN, name, MigrateOrder())
        await bench.until(lambda: len(bench.on_the_move()) == 2)
        waiting = await bench.migrate()
        await asyncio.sleep(2 * LOG_WAIT_AFTER_S)
        messages = [m for m in caplog.messages if f"{waiting.id}: step admit is waiting" in m]
        assert len(messages) == 1, "what it waits for is told, once"
        assert "2 VMs are leaving" in messages[0]
        assert stage_of(bench) is MigrationStage.REQUESTED
        guest(bench, home, vm_of(bench)).end(ObservedPower.CRASHED)
        ended = await bench.ended(waiting, wait_s=10)
        assert (ended.error and ended.error.code) == "guest_ended"
        await bench.until(lambda: vm_phase(vm_of(bench)) is VmPhase.RUNNING, limit_s=30)
        assert len(bench.on_the_move()) == 2
        await bench.settled(limit_s=400)

    with caplog.at_level(logging.INFO):
        run(story)


def test_a_reboot_that_was_accepted_comes_before_the_move(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: Bench) -> None:
        await bench.start()
        home, away = await ends_of(bench)
        context = bench.cluster.context()
        busy: list[str] = []
        done: list[str] = []
        start, reboot = driver(bench, home).start, driver(bench, home).reboot

        async def slow(name: str, generation: int) -> None:
            busy.append(name)
            await asyncio.sleep(3)
            await start(name, generation)

        async def noted(name: str, generation: int, *, insist: bool = False) -> None:
            done.append(name)
            await reboot(name, generation, insist=insist)

        monkeypatch.setattr(driver(bench, home), "start", slow)
        monkeypatch.setattr(driver(bench, home), "reboot", noted)
        await set_cordon(context, ADMIN, away, CordonOrder(), cordoned=True)
        spec = VmSpec(vcpus=1, memory_mib=64, boot=BootSpec(kernel="tiny-kernel"))
        for number in range(WORKERS):
            await create_vm(context, ADMIN, NewVm(name=f"app-{number}", spec=spec))
        await bench.until(lambda: len(busy) == WORKERS)
        await set_cordon(context, ADMIN, away, CordonOrder(), cordoned=False)
        asked = await act_on_vm(context, ADMIN, "web-1", VmAction.REBOOT)
        moved = await bench.ended(await bench.migrate())
        assert moved.state is OperationState.SUCCEEDED, moved.error
        assert (await bench.ended(asked)).state is OperationState.SUCCEEDED
        assert done == [vm_of(bench).domain_name]
        assert await bench.where() == away
        await bench.settled()

    run(story)


def test_a_destination_that_dies_while_it_makes_ready_is_not_waited_for(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=LOCAL)
        home, away = await ends_of(bench)
        make = driver(bench, away).ensure_volume

        async def slow(pool: str, volume: str, size_gib: int, **options: bool) -> None:
            await make(pool, volume, size_gib, **options)
            await asyncio.sleep(1000)

        monkeypatch.setattr(driver(bench, away), "ensure_volume", slow)
        operation = await bench.migrate()
        await bench.until(lambda: bool(bench.cluster.nodes[away].state.pools["default"]))
        assert stage_of(bench) is MigrationStage.PREPARE
        bench.cluster.nodes[away].lose_power()
        ended = await bench.ended(operation, wait_s=240)
        assert ended.state is OperationState.FAILED
        assert (stage_of(bench), await bench.where()) == (None, home)
        # Nobody was told to go there: what is left of it stands in nobody's way.
        guest(bench, home, vm_of(bench)).end(ObservedPower.CRASHED)
        await bench.until(lambda: vm_of(bench).status.crashes == 1)
        await bench.until(lambda: vm_phase(vm_of(bench)) is VmPhase.RUNNING, limit_s=30)
        (left,) = vm_of(bench).status.leftovers
        assert (left.empty, left.arrival, left.disks) == (True, True, ("root",))
        bench.cluster.nodes[away].boot()
        await bench.settled()
        assert bench.cluster.nodes[away].state.pools["default"] == {}

    run(story)


def test_a_destination_that_cannot_delete_a_copy_does_not_keep_the_guest_paused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=LOCAL)
        home, away = await ends_of(bench)
        operation = await bench.migrate()
        there = bench.cluster.fabric.relays
        await bench.until(
            lambda: guest(bench, home, vm_of(bench)).pause_reason is PauseReason.SWITCHOVER,
            look_s=0.001,
        )
        keep_volumes(monkeypatch, bench, away)
        for relay in there.values():
            assert isinstance(relay.migration, SimulatedMigration)
            relay.end()
        ended = await bench.ended(operation)
        assert ended.state is OperationState.FAILED
        assert guest(bench, home, vm_of(bench)).power is ObservedPower.RUNNING
        assert [left.empty for left in vm_of(bench).status.leftovers] == [True]
        monkeypatch.undo()
        await bench.settled()
        assert bench.cluster.nodes[away].state.pools["default"] == {}

    run(story)


def test_a_guest_that_dies_while_its_copy_is_removed_keeps_its_own_disks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was whole on both nodes; once one has been told to remove it, the other's counts."""

    async def story(bench: Bench) -> None:
        await bench.start(disks=LOCAL, migration=MigrationSpec(strict=True))
        home, away = await ends_of(bench)
        delete, may_go_on = driver(bench, away).delete_volume, asyncio.Event()

        async def slow(pool: str, volume: str) -> None:
            await may_go_on.wait()
            await delete(pool, volume)

        monkeypatch.setattr(driver(bench, away), "delete_volume", slow)
        operation = await bench.migrate()
        await bench.until(lambda: _has_arrived(bench), look_s=0.001)
        for relay in bench.cluster.fabric.relays.values():
            relay.end()
        domains = bench.cluster.nodes[away].state.domains
        await bench.until(lambda: stage_of(bench) is MigrationStage.CLEAN and not domains)
        guest(bench, home, vm_of(bench)).end(ObservedPower.CRASHED)
        await asyncio.sleep(20)
        may_go_on.set()
        assert (await bench.ended(operation)).state is OperationState.FAILED
        await bench.settled()
        assert await bench.where() == home
        assert vm_phase(vm_of(bench)) is VmPhase.RUNNING
        assert len(bench.cluster.nodes[home].state.pools["default"]) == 1
        assert bench.cluster.nodes[away].state.pools["default"] == {}

    run(story)


def _has_arrived(bench: Bench) -> bool:
    moves = [relay.migration for relay in bench.cluster.fabric.relays.values()]
    return any(each is not None and each.switched for each in moves)


def test_a_source_that_cannot_delete_a_disk_keeps_no_guest_from_starting_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=LOCAL)
        home, away = await ends_of(bench)
        keep_volumes(monkeypatch, bench, home)
        ended = await bench.ended(await bench.migrate())
        assert ended.state is OperationState.SUCCEEDED, ended.error
        assert [left.empty for left in vm_of(bench).status.leftovers] == [True]
        guest(bench, away, vm_of(bench)).end(ObservedPower.CRASHED)
        await bench.until(lambda: vm_of(bench).status.crashes == 1)
        await bench.until(lambda: vm_phase(vm_of(bench)) is VmPhase.RUNNING, limit_s=30)
        monkeypatch.undo()
        await bench.settled()
        assert bench.cluster.nodes[home].state.pools["default"] == {}

    run(story)


def test_a_silent_source_that_returns_and_cannot_delete_a_disk_is_known_to_be_empty(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=LOCAL)
        home, away = await ends_of(bench)
        operation = await bench.migrate()
        await bench.until(lambda: stage_of(bench) is MigrationStage.FINALIZE, look_s=0.001)
        bench.cluster.nodes[home].crash_agent()
        assert (await bench.ended(operation)).state is OperationState.SUCCEEDED
        assert [left.empty for left in vm_of(bench).status.leftovers] == [False]
        keep_volumes(monkeypatch, bench, home)
        bench.cluster.nodes[home].start_agent()
        await bench.until(lambda: [left.empty for left in vm_of(bench).status.leftovers] == [True])
        monkeypatch.undo()
        await bench.settled()
        assert await bench.where() == away

    run(story)


@pytest.mark.parametrize("after_s", [0.01, 0.05, 0.3])
def test_time_in_which_nobody_led_ends_no_step(after_s: float) -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=LOCAL)
        operation = await bench.migrate()
        await asyncio.sleep(after_s)
        (replica,) = bench.cluster.replicas.values()
        replica.crash()
        await asyncio.sleep(200)
        replica.start()
        await bench.cluster.until_ready()
        ended = await bench.ended(operation)
        assert ended.state is OperationState.SUCCEEDED, ended.error
        await bench.settled()

    run(story)


async def start_in_ceph(bench: Bench, disks: tuple[DiskSpec, ...] = IN_CEPH) -> tuple[str, str]:
    await bench.cluster.start()
    await bench.cluster.until_ready()
    await add_ceph_pool(bench.cluster)
    await bench.make(disks=disks)
    return await ends_of(bench)


@pytest.mark.parametrize("disks", [IN_CEPH, LOCAL + IN_CEPH], ids=["ceph", "mixed"])
@pytest.mark.parametrize("has_arrived", [True, False])
def test_a_guest_in_ceph_never_runs_twice_without_agents_and_leader(
    has_arrived: bool, disks: tuple[DiskSpec, ...]
) -> None:
    async def story(bench: Bench) -> None:
        home, away = await start_in_ceph(bench, disks)
        nodes, (replica,) = bench.cluster.nodes.values(), bench.cluster.replicas.values()
        source = guest(bench, home, vm_of(bench))
        operation = await bench.migrate()
        await bench.until(lambda: source.migration is not None, look_s=0.01)
        replica.crash()
        for node in nodes:
            node.crash_agent()
        await bench.until(lambda: source.pause_reason is PauseReason.SWITCHOVER, look_s=0.001)
        await bench.until(lambda: _has_arrived(bench) or not has_arrived, look_s=0.001)
        for relay in bench.cluster.fabric.relays.values():
            relay.end()
        await asyncio.sleep(30)
        assert source.power is ObservedPower.PAUSED
        if has_arrived:
            assert guest(bench, away, vm_of(bench)).power is ObservedPower.RUNNING
        replica.start()
        for node in nodes:
            node.start_agent()
        await bench.cluster.until_ready()
        ended = await bench.ended(operation)
        assert (ended.state is OperationState.SUCCEEDED) == has_arrived
        await bench.settled()
        assert await bench.where() == (away if has_arrived else home)
        assert (vm_phase(vm_of(bench)), vm_of(bench).status.crashes) == (VmPhase.RUNNING, 0)

    run(story)


@pytest.mark.parametrize("disk_leases", [True, False])
@pytest.mark.parametrize("pool", ["default", SHARED_POOL])
def test_a_guest_partly_in_ceph_is_guarded_and_keeps_its_leases(
    pool: str, disk_leases: bool
) -> None:
    async def story(bench: Bench) -> None:
        home, _ = await start_in_ceph(bench, (replace(LOCAL[0], pool=pool), *IN_CEPH))
        node = bench.cluster.nodes[home]
        node.state.facts = replace(node.state.facts, disk_leases=disk_leases)
        operation = await bench.migrate()
        source, driver = guest(bench, home, vm_of(bench)), node.libvirtd._driver
        await bench.until(lambda: source.migration is not None, look_s=0.01)
        assert isinstance(source.migration, SimulatedMigration)
        has_shared_lease = disk_leases and pool == SHARED_POOL
        assert source.migration._outgoing.no_resume is not has_shared_lease
        with patch.object(driver, "retake_leases", wraps=driver.retake_leases) as takes_leases:
            for relay in bench.cluster.fabric.relays.values():
                relay.end()
            assert (await bench.ended(operation)).state is OperationState.FAILED
        assert takes_leases.call_count == (disk_leases and not has_shared_lease)
        assert source.power is ObservedPower.RUNNING

    run(story)


@pytest.mark.parametrize("disks", [LOCAL, IN_CEPH], ids=["local", "in Ceph"])
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_guest_continues_on_the_source_if_its_new_qemu_hangs(disks, is_cancelled) -> None:
    async def story(bench: Bench) -> None:
        home, away = await start_in_ceph(bench, disks)
        operation = await bench.migrate()
        source, there = guest(bench, home, vm_of(bench)), bench.cluster.nodes[away].state.domains
        await bench.until(lambda: source.name in there, look_s=0.01)
        there[source.name].hangs = True
        await bench.until(lambda: source.power is ObservedPower.PAUSED, look_s=0.01)
        if is_cancelled:
            await cancel_operation(bench.cluster.context(), ADMIN, operation.id)

        ended = await bench.ended(operation, wait_s=RESYNC_PERIOD_S + BLOCKED_LIMIT_S + 10)
        assert ended.state is (OperationState.CANCELLED if is_cancelled else OperationState.FAILED)
        assert (source.power, await bench.where()) == (ObservedPower.RUNNING, home)
        await bench.settled()
        assert (vm_of(bench).status.crashes, there) == (0, {})

    run(story)


@pytest.mark.parametrize("victim", ["guest", "node"])
@pytest.mark.parametrize("stage", [MigrationStage.PREPARE, MigrationStage.TRANSFER])
@pytest.mark.parametrize("snapshots", [0, 1])
def test_a_guest_that_ends_as_a_stage_begins_starts_again(snapshots, stage, victim) -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=LOCAL)
        home, _ = await ends_of(bench)
        if snapshots:
            context, new = bench.cluster.context(), NewSnapshot(name="first")
            await bench.ended(await take_snapshot(context, ADMIN, "web-1", new))
            # The source compares the backing files of a disk that no snapshot has.
            await create_volume(context, ADMIN, NewVolume(name="data", size_gib=1))
            await bench.ended(await attach_volume(context, ADMIN, "data", AttachOrder(vm="web-1")))
        migration, node = await bench.migrate(), bench.cluster.nodes[home]
        await bench.until(lambda: stage_of(bench) is stage, look_s=0.0005)
        if victim == "guest":
            guest(bench, home, vm_of(bench)).end(ObservedPower.CRASHED)
        else:
            node.lose_power()
            await asyncio.sleep(5)
            node.boot()
        ended = await bench.ended(migration, wait_s=30)
        assert ended.state is OperationState.FAILED
        await bench.until(lambda: bool(node.found().running), limit_s=30)
        await bench.settled()

    run(story)
