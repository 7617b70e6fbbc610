"""A VM keeps its TPM and UEFI variables when an older cluster backup is restored."""

from __future__ import annotations

import asyncio
import zlib

import msgspec
import pytest

from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.services.vm.disks import revert_vm
from controlplane.services.vm.tpm import TpmResetOrder, get_tpm, reset_tpm
from controlplane.services.vm.vms import change_vm
from shared.derived.states import VmAction
from shared.firmware.secure_boot_keys import with_secure_boot
from shared.firmware.variable_store import secure_boot_is_on
from shared.model import DiskSpec, ObservedPower
from shared.parts.hardware import HardwareSpec
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.disaster import Disaster
from tests.worlds.sim.clones import DISKS, NAME, act, node, snapshot, start_uefi_vm, succeeds, vm
from tests.worlds.sim.node_loss import SHARED


@pytest.mark.parametrize("disks", [DISKS, SHARED], ids=["local", "shared"])
@pytest.mark.parametrize("was_running", [True, False])
def test_newest_state_survives(disks: tuple[DiskSpec, ...], was_running: bool) -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=disks, hardware=HardwareSpec(tpm=True))
        home, disaster = node(bench), Disaster(bench)
        home.state.tpms.store_secret(vm_id, b"old")
        await (asyncio.sleep(10) if was_running else act(bench, VmAction.STOP))
        backup = await disaster.back_up()
        if not was_running:
            await act(bench, VmAction.START)
        home.state.tpms.store_secret(vm_id, b"new")
        await act(bench, VmAction.STOP)
        await succeeds(bench, await bench.migrate())
        await asyncio.sleep(5)
        assert not home.state.tpms.files

        await disaster.strike(backup)
        await disaster.until_recovered()
        await asyncio.sleep(10)
        if not was_running:
            # Only an uploaded state survives another move.
            await succeeds(bench, await bench.migrate())
            await act(bench, VmAction.START)
        assert node(bench).state.tpms.read_secret(vm_id) == b"new"

    run(story)


async def change(bench: Bench, **spec: object) -> None:
    await change_vm(bench.cluster.context(), ADMIN, NAME, msgspec.convert({"spec": spec}, VmPatch))


async def restore(bench: Bench, backup: bytes) -> None:
    disaster = Disaster(bench)
    await disaster.strike(backup)
    await disaster.until_recovered()
    await asyncio.sleep(30)


@pytest.mark.parametrize("disks", [DISKS, SHARED], ids=["local", "shared"])
@pytest.mark.parametrize("is_stopped", [True, False], ids=["stopped", "running"])
@pytest.mark.parametrize("has_moved", [True, False], ids=["moved", "stayed"])
def test_a_tpm_that_was_added_since_comes_back(
    disks: tuple[DiskSpec, ...], is_stopped: bool, has_moved: bool
) -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=disks)
        backup = await Disaster(bench).back_up()
        await act(bench, VmAction.STOP)
        await change(bench, hardware={"tpm": True})
        await act(bench, VmAction.START)
        node(bench).state.tpms.store_secret(vm_id, b"key")
        await (act(bench, VmAction.STOP) if is_stopped else asyncio.sleep(10))
        if has_moved:
            await succeeds(bench, await bench.migrate())
            await asyncio.sleep(5)

        await restore(bench, backup)
        assert node(bench).state.tpms.read_secret(vm_id) == b"key"
        assert (await get_tpm(bench.cluster.context(), ADMIN, NAME)).state == "saved"
        await act(bench, VmAction.STOP)
        await succeeds(bench, await bench.migrate())
        await act(bench, VmAction.START)
        assert node(bench).state.tpms.read_secret(vm_id) == b"key"

    run(story)


@pytest.mark.parametrize("is_before_backup", [True, False])
def test_a_removed_tpm_is_as_in_the_backup(is_before_backup: bool) -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=DISKS, hardware=HardwareSpec(tpm=True))
        node(bench).state.tpms.store_secret(vm_id, b"key")
        await act(bench, VmAction.STOP)
        backup = await Disaster(bench).back_up()
        await change(bench, hardware={"tpm": False})
        if is_before_backup:
            backup = await Disaster(bench).back_up()
        else:
            await act(bench, VmAction.START)
            await act(bench, VmAction.STOP)

        await restore(bench, backup)
        await act(bench, VmAction.START)
        assert node(bench).state.tpms.read_secret(vm_id) == (None if is_before_backup else b"key")

    run(story)


def test_a_reset_since_stays_and_can_be_undone() -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=DISKS, hardware=HardwareSpec(tpm=True))
        tpms = node(bench).state.tpms
        tpms.store_secret(vm_id, b"old")
        await asyncio.sleep(10)
        backup = await Disaster(bench).back_up()
        await act(bench, VmAction.STOP)
        await reset_tpm(bench.cluster.context(), ADMIN, NAME, TpmResetOrder())
        await act(bench, VmAction.START)
        tpms.store_secret(vm_id, b"new")
        await act(bench, VmAction.STOP)

        await restore(bench, backup)
        assert tpms.read_secret(vm_id) == b"new"
        await act(bench, VmAction.STOP)
        (earlier,) = (await get_tpm(bench.cluster.context(), ADMIN, NAME)).retained
        await reset_tpm(bench.cluster.context(), ADMIN, NAME, TpmResetOrder(to=earlier.id))
        await act(bench, VmAction.START)
        assert tpms.read_secret(vm_id) == b"old"

    run(story)


def test_variables_that_awaited_a_start_do_not_replace_the_guests_newer_ones() -> None:
    async def story(bench: Bench) -> None:
        await start_uefi_vm(bench)
        files, vm_id = node(bench).state.uefi_variables, vm(bench).id
        await act(bench, VmAction.STOP)
        files[vm_id] = zlib.decompress(with_secure_boot(with_secure_boot(b"", True), False))
        await asyncio.sleep(130)
        await change(bench, boot={"secure_boot": True})
        assert vm(bench).uefi_restored
        backup = await Disaster(bench).back_up()
        await act(bench, VmAction.START)
        files[vm_id] += b"new entry "
        await act(bench, VmAction.STOP)

        await restore(bench, backup)
        await act(bench, VmAction.START)
        assert b"new entry " in files[vm_id]

    run(story)


@pytest.mark.parametrize("has_started", [True, False])
def test_variables_of_a_revert_since_the_backup_reach_one_start(has_started: bool) -> None:
    async def story(bench: Bench) -> None:
        await start_uefi_vm(bench)
        files, vm_id = node(bench).state.uefi_variables, vm(bench).id

        async def stop_with(entry: bytes) -> None:
            files[vm_id] += entry
            await act(bench, VmAction.STOP)
            await asyncio.sleep(130)

        await stop_with(b"saved ")
        await change(bench, hardware={"tpm": True})  # Only then does a snapshot have variables.
        await snapshot(bench, "old")
        await act(bench, VmAction.START)
        await stop_with(b"reverted ")
        backup = await Disaster(bench).back_up()
        await succeeds(bench, await revert_vm(bench.cluster.context(), ADMIN, NAME, "old"))
        if has_started:
            await act(bench, VmAction.START)
            await stop_with(b"later ")
        await asyncio.sleep(5)

        await restore(bench, backup)
        await act(bench, VmAction.START)
        found = [entry in files[vm_id] for entry in (b"saved ", b"reverted ", b"later ")]
        assert found == [True, False, has_started]

    run(story)


@pytest.mark.parametrize("has_started", [True, False])
def test_secure_boot_that_was_switched_on_since_the_backup_stays_on(has_started: bool) -> None:
    async def story(bench: Bench) -> None:
        await start_uefi_vm(bench)
        files, vm_id = node(bench).state.uefi_variables, vm(bench).id
        backup = await Disaster(bench).back_up()
        await act(bench, VmAction.STOP)
        await act(bench, VmAction.START)
        files[vm_id] = zlib.decompress(with_secure_boot(with_secure_boot(b"", True), False))
        await act(bench, VmAction.STOP)
        await asyncio.sleep(130)
        await change(bench, boot={"secure_boot": True})
        if has_started:
            await act(bench, VmAction.START)
        await asyncio.sleep(10)

        await restore(bench, backup)
        assert vm(bench).spec.boot.secure_boot
        assert vm(bench).status.power_seen is ObservedPower.RUNNING
        assert secure_boot_is_on(zlib.compress(files[vm_id]))

    run(story)
