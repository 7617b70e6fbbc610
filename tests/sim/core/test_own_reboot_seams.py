"""A guest that reboots at the moment when other work on its VM begins runs afterwards."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.services.node.drains import drain_node
from controlplane.services.schemas.requests import DrainOrder
from shared.derived.states import vm_phase
from shared.model import Power, VmPhase
from tests.sim.bench import ADMIN
from tests.worlds.sim.own_reboot import Guest, play


@pytest.mark.long
@pytest.mark.parametrize("work", ["migration", "drain"])
@pytest.mark.parametrize("moment", ["asked", "claimed", "moving"])
def test_a_guest_that_reboots_as_it_is_to_move_runs_afterwards(work: str, moment: str) -> None:
    async def story(guest: Guest) -> None:
        bench, node, domain = guest.bench, guest.node, guest.domain
        if work == "drain":
            begins = drain_node(bench.cluster.context(), ADMIN, node.name, DrainOrder())
        else:
            begins = bench.migrate()
        begun = asyncio.ensure_future(begins)
        if moment == "asked":
            await asyncio.sleep(0)
        elif moment == "claimed":
            await bench.until(lambda: guest.vm.status.migration is not None, look_s=0.0001)
        else:
            await bench.until(lambda: domain.migration is not None, look_s=0.005)
        node.state.guest_reboots(guest.id)
        await bench.ended(await begun, 600)
        await asyncio.sleep(30)
        assert (guest.vm.spec.power, vm_phase(guest.vm)) == (Power.RUNNING, VmPhase.RUNNING)
        assert guest.domain.spec is not None
        assert guest.domain.spec.memory_mib == guest.vm.spec.memory_mib
        assert not {"vm.crashed", "vm.shut_off"} & set(guest.events)

    play(story)
