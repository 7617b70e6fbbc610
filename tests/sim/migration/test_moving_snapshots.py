"""Tests migrations of VMs with snapshots while processes and nodes die."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import AttachedDisk
from agent.simulated.disks import SimulatedDisks
from controlplane.sagas.migrate import PREPARE_LIMIT
from controlplane.services.history.operations import cancel_operation
from controlplane.services.schemas.requests import NewSnapshot
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.disks import delete_snapshot, revert_vm, take_snapshot
from controlplane.services.vm.vms import act_on_vm
from shared.derived.states import VmAction
from shared.model import DiskSpec, OperationState
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.images import add_image, from_image
from tests.sim.components.node import SHARED_POOL, SimNode

# The same for every file, and long enough to be met by what a test does.
FETCH_S = 5.0
OWN = DiskSpec(name="own", size_gib=1)
SHARED = DiskSpec(name="shared", size_gib=1, pool=SHARED_POOL)


async def succeeded(bench: Bench, operation: OperationView) -> None:
    ended = await bench.ended(operation)
    assert ended.state is OperationState.SUCCEEDED, ended.error


async def snapshot(bench: Bench, name: str) -> None:
    await succeeded(
        bench, await take_snapshot(bench.cluster.context(), ADMIN, "web-1", NewSnapshot(name=name))
    )


async def ends(bench: Bench) -> tuple[SimNode, SimNode]:
    """Return where the VM is, and the other node."""
    home = bench.cluster.nodes[await bench.where() or ""]
    (away,) = (node for node in bench.cluster.nodes.values() if node is not home)
    return home, away


async def with_snapshots(bench: Bench) -> str:
    """Return the id of a VM with two snapshots, whose files take a while to fetch."""
    vm_id = await bench.start(disks=(OWN, SHARED))
    await snapshot(bench, "one")
    await snapshot(bench, "two")
    bench.cluster.fabric.times = replace(bench.cluster.fabric.times, fetch_s=FETCH_S)
    return vm_id


def test_a_vm_moves_with_its_snapshots_and_can_still_use_them() -> None:
    async def story(bench: Bench) -> None:
        vm_id = await with_snapshots(bench)
        home, away = await ends(bench)
        volumes = dict(home.state.pools["default"])
        assert len(volumes) == 3
        await succeeded(bench, await bench.migrate())
        assert away.state.pools["default"] == volumes
        await bench.settled()
        assert home.state.pools["default"] == {}

        context = bench.cluster.context()
        await succeeded(bench, await delete_snapshot(context, ADMIN, "web-1", "one"))
        await bench.settled()
        await succeeded(bench, await act_on_vm(context, ADMIN, "web-1", VmAction.STOP))
        await succeeded(bench, await revert_vm(context, ADMIN, "web-1", "two"))
        await succeeded(bench, await act_on_vm(context, ADMIN, "web-1", VmAction.START))
        await succeeded(bench, await bench.migrate())
        await bench.settled()
        assert [each.name for each in bench.judge.replay.vms[vm_id].disks.snapshots] == ["two"]
        assert (await ends(bench))[0] is home

    run(story)


def test_a_snapshot_over_an_image_finds_the_image_on_its_new_node() -> None:
    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        image = await add_image(bench.cluster)
        vm_id = await bench.make(disks=(from_image(),))
        await snapshot(bench, "one")
        await succeeded(bench, await bench.migrate())
        home, _ = await ends(bench)
        assert image in home.state.storage.copies
        assert image in home.state.storage.over.values()
        (origin,) = bench.judge.replay.vms[vm_id].origins
        assert not origin.copied
        await bench.settled()

    run(story)


def _crash_source(home: SimNode, _: SimNode) -> None:
    home.crash_agent()
    home.start_agent()


def _crash_destination(_: SimNode, away: SimNode) -> None:
    away.crash_agent()
    away.start_agent()


def _lose_libvirtd(_: SimNode, away: SimNode) -> None:
    away.libvirtd.go_away()
    away.libvirtd.come_back()


@pytest.mark.parametrize("fault", [_crash_source, _crash_destination, _lose_libvirtd])
def test_migration_with_snapshots_survives_a_short_fault(
    fault: Callable[[SimNode, SimNode], None],
) -> None:
    async def story(bench: Bench) -> None:
        await with_snapshots(bench)
        home, away = await ends(bench)
        moving = await bench.migrate()
        await bench.until(lambda: bool(away.state.storage.partial))
        fault(home, away)
        await succeeded(bench, moving)
        assert (await ends(bench))[0] is away
        await bench.settled()

    run(story)


def test_new_leader_continues_a_migration_with_snapshots() -> None:
    async def story(bench: Bench) -> None:
        await with_snapshots(bench)
        _, away = await ends(bench)
        await bench.migrate()
        await bench.until(lambda: bool(away.state.storage.partial))
        (replica,) = bench.cluster.replicas.values()
        replica.crash()
        await asyncio.sleep(1)
        replica.start()
        await bench.until(lambda: bench.cluster.leading() is not None)
        await bench.until(lambda: bench.places() == {"web-1": away.name})
        await bench.settled()

    run(story)


def test_a_move_that_is_cancelled_or_cut_off_leaves_nothing_behind() -> None:
    async def cancelled(bench: Bench) -> None:
        await with_snapshots(bench)
        home, away = await ends(bench)
        moving = await bench.migrate()
        await bench.until(lambda: bool(away.state.storage.partial))
        await cancel_operation(bench.cluster.context(), ADMIN, moving.id)
        assert (await bench.ended(moving)).state is OperationState.CANCELLED
        assert away.state.pools["default"] == {}
        assert len(home.state.pools["default"]) == 3
        await bench.settled()

    async def cut_off(bench: Bench) -> None:
        await with_snapshots(bench)
        home, away = await ends(bench)
        moving = await bench.migrate()
        await bench.until(lambda: bool(away.state.storage.partial))
        away.lose_power()
        away.boot()
        ended = await bench.ended(moving)
        assert ended.state is OperationState.FAILED
        assert (await ends(bench))[0] is home
        await bench.settled()
        assert away.state.pools["default"] == {}

    run(cancelled)
    run(cut_off)


def test_a_guest_that_ends_meanwhile_stays_where_its_files_are() -> None:
    async def story(bench: Bench) -> None:
        vm_id = await with_snapshots(bench)
        home, away = await ends(bench)
        moving = await bench.migrate()
        await bench.until(lambda: bool(away.state.storage.partial))
        home.state.guest_powers_off(bench.judge.replay.vms[vm_id].domain_name)
        ended = await bench.ended(moving)
        assert ended.error is not None
        assert ended.error.code == "guest_ended"
        await bench.settled()
        assert away.state.pools["default"] == {}

    run(story)


def test_a_vm_whose_last_snapshot_was_deleted_moves_once_its_files_are_merged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """However long that takes: libvirt would refuse to migrate its guest meanwhile."""
    look, merging = SimulatedDisks.attached, [True]

    async def attached(
        disks: SimulatedDisks, name: str, generation: int
    ) -> tuple[AttachedDisk, ...]:
        found = await look(disks, name, generation)
        return tuple(replace(disk, busy=bool(merging)) for disk in found)

    async def story(bench: Bench) -> None:
        await bench.start(disks=(OWN,))
        await snapshot(bench, "one")
        home, away = await ends(bench)
        context = bench.cluster.context()
        await succeeded(bench, await delete_snapshot(context, ADMIN, "web-1", "one"))
        with monkeypatch.context() as patch:
            patch.setattr(SimulatedDisks, "attached", attached)
            moving = await bench.migrate()
            await asyncio.sleep(3 * PREPARE_LIMIT.total_seconds())
            assert (await ends(bench))[0] is home
            merging.clear()
            await succeeded(bench, moving)
        assert (await ends(bench))[0] is away
        await bench.settled()

    run(story)
