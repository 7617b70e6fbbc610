"""A stopped VM that has changed node keeps its TPM when an older cluster backup is restored."""

from __future__ import annotations

import asyncio

import pytest

from shared.derived.states import VmAction
from shared.model import DiskSpec
from shared.parts.hardware import HardwareSpec
from tests.sim.bench import Bench, run
from tests.sim.disaster import Disaster
from tests.worlds.sim.clones import DISKS, act, node, succeeds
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
