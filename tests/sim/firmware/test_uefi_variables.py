"""Guests start with their recorded UEFI variables when their node has no file of them."""

from __future__ import annotations

import asyncio
import zlib

from controlplane.commands.vm.vm_patch import BootChange, SpecPatch, VmPatch
from controlplane.services.vm.vms import change_vm
from shared.derived.states import VmAction
from shared.firmware.variable_store import secure_boot_is_on
from tests.sim.bench import ADMIN, Bench, run
from tests.worlds.sim.clones import act, clone, node, start_uefi_vm, succeeds, vm
from tests.worlds.sim.free_vms import cut_off
from tests.worlds.sim.own_reboot import NEW_MIB, SOON_S, Guest


def test_secure_boot_is_enabled_in_a_clone_that_never_started() -> None:
    async def story(bench: Bench) -> None:
        await start_uefi_vm(bench)
        files = node(bench).state.uefi_variables
        files.clear()
        await succeeds(bench, await clone(bench, start=False, destination=node(bench).name))
        copy = vm(bench, "copy")
        assert copy.status.has_run
        assert not copy.uefi_variables
        patch = VmPatch(spec=SpecPatch(boot=BootChange(secure_boot=True)))
        await change_vm(bench.cluster.context(), ADMIN, "copy", patch)
        await act(bench, VmAction.START, "copy")
        assert secure_boot_is_on(zlib.compress(files[copy.id]))

    run(story)


def test_restart_without_a_leader_waits_if_the_nvram_file_is_lost() -> None:
    async def story(bench: Bench) -> None:
        await start_uefi_vm(bench)
        guest, files = Guest(bench, vm(bench).id), node(bench).state.uefi_variables
        files[guest.id] = b"entry "
        await bench.until(lambda: guest.vm.uefi_variables == zlib.compress(b"entry "), 120)
        await guest.change(NEW_MIB)
        await guest.until_armed(True)
        cut_off(bench, guest.node)
        files.clear()
        guest.reboots()
        await asyncio.sleep(SOON_S)
        assert not guest.domain.is_active()
        bench.cluster.network.heal_all()
        await guest.until_resized(120)
        assert files[guest.id] == b"entry boot "

    run(story)
