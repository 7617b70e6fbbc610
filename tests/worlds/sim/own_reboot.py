"""Shares the fixtures of ``tests/sim/core/test_own_reboot.py``."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from agent.simulated.guest import SimulatedDomain
from controlplane.commands.vm.next_size import NextSizePatch
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.services.vm.vms import act_on_vm, change_vm
from shared.derived.states import VmAction, vm_phase
from shared.model import DiskSpec, OperationState, Vm, VmPhase
from shared.parts.spec_parts import HaSpec
from shared.records.history_entries import Event
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.observers.events import Committed, SimEvent

OLD_MIB, NEW_MIB = 512, 768
SOON_S = 5.0


class Guest:
    """The VM of a story. It has ``ha.restart`` off, so that an end taken for a crash shows."""

    def __init__(self, bench: Bench, vm_id: str) -> None:
        self.bench, self.id = bench, vm_id
        self.events: list[str] = []
        take = bench.judge.take

        def note(event: SimEvent) -> None:
            if isinstance(event, Committed):
                self.events += [each.kind for each in event.history if isinstance(each, Event)]
            take(event)

        bench.judge.take = note  # type: ignore[method-assign]

    @property
    def vm(self) -> Vm:
        return self.bench.judge.replay.vms[self.id]

    @property
    def node(self) -> SimNode:
        return self.bench.cluster.nodes[self.bench.places()["web-1"]]

    @property
    def domain(self) -> SimulatedDomain:
        return self.node.state.domains[self.id]

    async def change(self, memory_mib: int | None) -> None:
        size = None if memory_mib is None else NextSizePatch(memory_mib=memory_mib)
        await change_vm(self.bench.cluster.context(), ADMIN, "web-1", VmPatch(next_size=size))

    async def act(self, action: VmAction) -> OperationState:
        operation = await act_on_vm(self.bench.cluster.context(), ADMIN, "web-1", action)
        return (await self.bench.ended(operation)).state

    async def until_armed(self, armed: bool, limit_s: float = SOON_S) -> None:
        await self.bench.until(lambda: self.domain.armed is armed, limit_s)

    def reboots(self) -> None:
        self.node.state.guest_reboots(self.id)

    def reboots_as_it_was(self) -> None:
        self.reboots()
        assert self.domain.is_active()
        assert self.domain.spec is not None
        assert self.domain.spec.memory_mib == OLD_MIB

    async def until_resized(self, limit_s: float = SOON_S) -> None:
        def runs_anew() -> bool:
            return self.vm.spec.memory_mib == NEW_MIB and vm_phase(self.vm) is VmPhase.RUNNING

        await self.bench.until(runs_anew, limit_s)
        assert self.domain.spec is not None
        assert (self.domain.spec.memory_mib, self.domain.armed) == (NEW_MIB, False)
        assert (self.vm.status.crashes, self.vm.status.not_before) == (0, None)
        assert self.events.count("vm.restarting") == 1
        assert not {"vm.crashed", "vm.shut_off"} & set(self.events)


def play(story: Callable[[Guest], Awaitable[None]], *, armed: bool = True) -> None:
    async def whole(bench: Bench) -> None:
        disks = (DiskSpec(name="root", size_gib=1, pool=SHARED_POOL),)
        guest = Guest(bench, await bench.start(disks=disks, ha=HaSpec(restart=False)))
        await asyncio.sleep(SOON_S)
        assert not guest.domain.armed
        if armed:
            await guest.change(NEW_MIB)
            await guest.until_armed(True)
        await story(guest)
        await bench.settled()

    run(whole)
