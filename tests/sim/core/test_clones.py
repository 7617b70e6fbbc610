"""Tests clones in a whole cluster: real sagas, agents and scheduler.

Whatever happens in the middle, the original keeps its data, and the clone is whole or gone.
"""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from agent.simulated.disks import SimulatedDisks
from controlplane.features.undelete.services.node_checks import UndeleteOrder
from controlplane.features.undelete.services.requests import undelete_vm
from controlplane.services.history.operations import cancel_operation
from controlplane.services.schemas.requests import GrowOrder, NewVm
from controlplane.services.vm.disks import delete_snapshot, grow_disk
from controlplane.services.vm.vms import create_vm, delete_vm
from controlplane.services.vm.volumes import AttachOrder, NewVolume, attach_volume, create_volume
from shared.derived.disk_merges import has_mergeable_files
from shared.derived.states import VmAction, vm_phase
from shared.derived.vm_properties import disks_change
from shared.errors import StateConflict
from shared.model import BootSpec, OperationState, VmPhase, VmSpec
from shared.parts.spec_parts import Firmware
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.images import add_image, from_image
from tests.sim.disaster import Disaster
from tests.sim.observers.events import DeleteAsked
from tests.worlds.sim.clones import (
    BEFORE,
    DISKS,
    KERNEL,
    LATER,
    NAME,
    SLOW_S,
    act,
    clone,
    copy_slowly,
    end_of,
    guest_writes,
    has,
    node,
    original,
    other_node,
    snapshot,
    succeeds,
    until_step,
    vm,
)
from tests.worlds.sim.node_loss import lose


def merge_slowly(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have merges take their time, as libvirt's do."""
    commit = SimulatedDisks.commit_live

    async def slowly(*arguments: Any) -> None:
        await asyncio.sleep(SLOW_S / 2)
        await commit(*arguments)

    monkeypatch.setattr(SimulatedDisks, "commit_live", slowly)


def test_clone_has_the_disks_of_its_moment_while_the_original_writes_on() -> None:
    async def story(bench: Bench) -> None:
        await original(bench)
        cloning = await clone(bench, destination=other_node(bench).name)
        await until_step(bench, cloning, "copy")
        guest_writes(bench, LATER)
        await succeeds(bench, cloning)
        assert node(bench, "copy") is other_node(bench)
        assert vm_phase(vm(bench, "copy")) is VmPhase.RUNNING
        assert has(bench, "copy", BEFORE)
        assert has(bench, NAME, BEFORE | LATER)
        assert vm(bench).disks.snapshots == ()
        await bench.settled()

    run(story)


@pytest.mark.parametrize("stopped", [True, False])
def test_clones_of_one_vm_take_turns_and_leave_it_no_more_files(stopped: bool) -> None:
    async def story(bench: Bench) -> None:
        await original(bench, stopped=stopped)
        names = ("a", "b", "c")
        for cloning in [await clone(bench, name, start=False) for name in names]:
            await succeeds(bench, cloning)
        assert all(has(bench, name, BEFORE) for name in (NAME, *names))
        assert vm_phase(vm(bench, "a")) is VmPhase.STOPPED
        count = 1 if stopped else 2
        await bench.until(lambda: all(len(each.files) == count for each in vm(bench).disks.files))
        await bench.settled()
        await act(bench, VmAction.START, "a")
        if stopped:
            await act(bench, VmAction.START)

    run(story)


def test_original_that_starts_meanwhile_keeps_its_writes_and_merges_nothing_that_is_read() -> None:
    async def story(bench: Bench) -> None:
        await original(bench)
        for name in ("one", "two"):
            await snapshot(bench, name)
        await act(bench, VmAction.STOP)
        for name in ("one", "two"):
            await succeeds(bench, await delete_snapshot(bench.cluster.context(), ADMIN, NAME, name))
        copy_slowly(bench)
        cloning = await clone(bench)
        await until_step(bench, cloning, "copy")
        await act(bench, VmAction.START)
        guest_writes(bench, LATER)
        await succeeds(bench, cloning)
        assert has(bench, "copy", BEFORE)
        assert has(bench, NAME, BEFORE | LATER)
        await bench.settled()

    run(story)


def test_clone_interrupts_a_merge_that_is_under_way(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(bench: Bench) -> None:
        await original(bench)
        for name in ("one", "two"):
            await snapshot(bench, name)
        copy_slowly(bench)
        merge_slowly(monkeypatch)
        await succeeds(bench, await delete_snapshot(bench.cluster.context(), ADMIN, NAME, "one"))
        await asyncio.sleep(1)
        await succeeds(bench, await clone(bench, snapshot="two"))
        assert has(bench, "copy", BEFORE)

    run(story)


def test_clone_of_a_snapshot_has_its_data_in_disks_of_the_present_size() -> None:
    async def story(bench: Bench) -> None:
        await original(bench)
        await snapshot(bench, "one")
        guest_writes(bench, LATER)
        growing = grow_disk(bench.cluster.context(), ADMIN, NAME, "root", GrowOrder(size_gib=2))
        await succeeds(bench, await growing)
        await succeeds(bench, await clone(bench, snapshot="one", pool="default"))
        copy = vm(bench, "copy")
        assert vm_phase(copy) is VmPhase.RUNNING
        assert has(bench, "copy", BEFORE)
        assert node(bench, "copy").state.storage.pool("default")[f"{copy.id}-root.qcow2"] == 2
        assert [each.name for each in vm(bench).disks.snapshots] == ["one"]
        await bench.settled()

    run(story)


def test_clone_lies_over_the_image_of_its_original_on_a_node_that_lacked_it() -> None:
    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        image = await add_image(bench.cluster)
        await bench.make(disks=(from_image(),))
        await succeeds(bench, await clone(bench, destination=other_node(bench).name))
        copy = vm(bench, "copy")
        assert other_node(bench).state.storage.over["default", f"{copy.id}-root.qcow2"] == image
        assert vm_phase(copy) is VmPhase.RUNNING

    run(story)


@pytest.mark.parametrize("step", ["snapshot", "copy"])
@pytest.mark.parametrize("whose", ["original", "clone"])
def test_cancelled_clone_leaves_nothing_although_a_node_was_away(whose: str, step: str) -> None:
    async def story(bench: Bench) -> None:
        await original(bench)
        away = node(bench) if whose == "original" else other_node(bench)
        copy_slowly(bench)
        cloning = await clone(bench, destination=other_node(bench).name)
        await until_step(bench, cloning, step)
        if step == "copy":
            await asyncio.sleep(30)
        away.crash_agent()
        await bench.until(lambda: vm(bench).status.backup is not None, look_s=0.001)
        await cancel_operation(bench.cluster.context(), ADMIN, cloning.id)
        await bench.until(lambda: vm(bench).status.backup is None, limit_s=10)
        await asyncio.sleep(120)
        away.start_agent()
        assert await end_of(bench, cloning) is OperationState.CANCELLED
        await bench.settled()
        await bench.until(lambda: not disks_change(vm(bench)), limit_s=10)
        assert list(bench.places()) == [NAME]
        assert has(bench, NAME, BEFORE)

    run(story)


@pytest.mark.parametrize("whose", ["original", "clone"])
def test_clone_arrives_whole_after_an_agent_died_while_it_was_copied(whose: str) -> None:
    async def story(bench: Bench) -> None:
        await original(bench)
        dies = node(bench) if whose == "original" else other_node(bench)
        copy_slowly(bench)
        cloning = await clone(bench, destination=other_node(bench).name)
        await asyncio.sleep(30)
        dies.crash_agent()
        dies.start_agent()
        await succeeds(bench, cloning)
        assert has(bench, "copy", BEFORE)
        await bench.settled()

    run(story)


@pytest.mark.parametrize("whose", ["original", "clone"])
def test_clone_fails_with_a_lost_node_which_deletes_its_files_when_it_returns(whose: str) -> None:
    async def story(bench: Bench) -> None:
        await original(bench)
        lost = node(bench) if whose == "original" else other_node(bench)
        copy_slowly(bench)
        cloning = await clone(bench, destination=other_node(bench).name)
        await asyncio.sleep(SLOW_S / 2)
        await lose(bench, lost)
        assert await end_of(bench, cloning) is OperationState.FAILED
        assert vm(bench).status.backup is None
        await asyncio.sleep(60)
        lost.boot()
        await bench.settled()
        await bench.until(lambda: not disks_change(vm(bench)), limit_s=10)
        assert list(bench.places()) == [NAME]
        assert has(bench, NAME, BEFORE)

    run(story)


@pytest.mark.parametrize("stopped", [True, False])
def test_restored_cluster_drops_the_snapshot_and_never_starts_half_a_clone(stopped: bool) -> None:
    async def story(bench: Bench) -> None:
        disaster = Disaster(bench)
        await original(bench, stopped=stopped)
        copy_slowly(bench)
        cloning = await clone(bench, start=False)
        await until_step(bench, cloning, "copy")
        backup = await disaster.back_up()
        await succeeds(bench, cloning)
        await asyncio.sleep(10)
        await bench.until(lambda: not has_mergeable_files(vm(bench).disks), limit_s=300)
        # It would show that the clone was completed.
        node(bench, "copy").record_copies.write(vm(bench, "copy").id, b"damaged")
        await disaster.strike(backup)
        await disaster.until_recovered()
        await bench.until(lambda: not vm(bench).disks.snapshots and not disks_change(vm(bench)))
        with pytest.raises(StateConflict, match="may be incomplete"):
            await act(bench, VmAction.START, "copy")
        context = bench.cluster.context()
        await succeeds(bench, await delete_vm(context, ADMIN, "copy"))
        await succeeds(bench, await undelete_vm(context, ADMIN, "copy", UndeleteOrder()))
        with pytest.raises(StateConflict, match="may be incomplete"):
            await act(bench, VmAction.START, "copy")
        bench.observe(DeleteAsked(vm(bench, "copy").id))
        await succeeds(bench, await delete_vm(context, ADMIN, "copy"))
        if stopped:
            await act(bench, VmAction.START)
        await bench.settled()
        assert has(bench, NAME, BEFORE)

    run(story)


def test_clone_has_the_uefi_variables_and_a_disk_of_its_own_for_a_volume() -> None:
    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        context, boot = bench.cluster.context(), BootSpec(firmware=Firmware.UEFI, kernel=KERNEL)
        spec = VmSpec(vcpus=1, memory_mib=512, boot=boot, disks=DISKS)
        await succeeds(bench, await create_vm(context, ADMIN, NewVm(name=NAME, spec=spec)))
        await create_volume(context, ADMIN, NewVolume(name="orders", size_gib=1))
        await succeeds(bench, await attach_volume(context, ADMIN, "orders", AttachOrder(vm=NAME)))
        guest_writes(bench, BEFORE)
        await act(bench, VmAction.STOP)
        node(bench).state.uefi_variables[vm(bench).id] = b"a boot entry"
        await succeeds(bench, await clone(bench, destination=other_node(bench).name))
        copy = vm(bench, "copy")
        assert [disk.volume for disk in copy.spec.disks] == [None] * 3
        assert has(bench, "copy", BEFORE)
        assert other_node(bench).state.uefi_variables[copy.id].startswith(b"a boot entry")

    run(story)
