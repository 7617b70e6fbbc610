"""Shares the fixtures of ``tests/unit/core/commands/vm/test_next_size.py``."""

from __future__ import annotations

from typing import Any

import pytest

from controlplane.commands.vm.attempts import PermitStart
from controlplane.commands.vm.next_size import NextSizePatch
from controlplane.commands.vm.reports import ObserveVm
from controlplane.commands.vm.vm_patch import ChangeVm, VmPatch
from controlplane.commands.vm.vms import ActOnVm
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.scheduler.request import SchedulerSettings
from shared.derived.quotas import MEASURES
from shared.derived.states import VmAction
from shared.messages.protocol import VmReport
from shared.model import DEFAULT_TENANT, ObservedPower
from tests.worlds.api.world import SYSTEM, new_vm
from tests.worlds.commands.vm_changes import VMS, ResizeWorld
from tests.worlds.features.balancer_world import EveryNode

RUNNING, FAILED, STOPPED = ObservedPower.RUNNING, ObservedPower.FAILED, ObservedPower.STOPPED


class SizeWorld(ResizeWorld):
    """web-1 runs with 1 vCPU and 1024 MiB on n1, which has 4 CPUs and 3584 MiB for VMs."""

    def __init__(self) -> None:
        super().__init__()
        self.capacity = Capacity(self.state, EveryNode(), SchedulerSettings())

    def ask_for(self, **size: Any) -> None:
        patch = VmPatch(next_size=NextSizePatch(**size))
        self.apply(ChangeVm(vm_id=self.vm.id, patch=patch, by=SYSTEM))

    def act(self, action: VmAction) -> None:
        self.apply(ActOnVm(vm_id=self.vm.id, action=action, by=SYSTEM))

    def permit(self) -> None:
        self.apply(PermitStart(vm_id=self.vm.id, by=SYSTEM, check=self.capacity.check))

    def report(self, power: ObservedPower, **fields: Any) -> None:
        generation = self.vm.status.generation
        fields = {"generation": generation, "highest_used": generation, **fields}
        report = VmReport(vm_id=self.vm.id, power=power, permit_used=True, **fields)
        self.apply(ObserveVm(node_id=self.node, report=report, by=SYSTEM))

    def restart(self) -> None:
        """Have the guest crash, and permit its next start: it has kept its reservation."""
        self.report(ObservedPower.CRASHED)
        self.permit()

    async def add_neighbour(self, memory_mib: int) -> None:
        async with self.client() as client:
            made = await client.post(VMS, json=new_vm("other", memory_mib=memory_mib))
        self.run(made.json()["target"], self.node)

    def sizes(self) -> tuple[int, int | None]:
        """Return the memory that web-1 has, and that which waits."""
        waits = self.vm.next_size
        return self.vm.spec.memory_mib, None if waits is None else waits.memory_mib

    def used_mib(self) -> int:
        return self.state.usage(DEFAULT_TENANT)[MEASURES.index("memory_mib")]

    async def events(self, kind: str) -> list[dict[str, Any]]:
        async with self.client() as client:
            found = (await client.get(f"/api/v1/events?kind={kind}")).json()["items"]
        return [each["data"] for each in found]


@pytest.fixture
async def world() -> SizeWorld:
    world = SizeWorld()
    async with world.client() as client:
        assert (await client.post(VMS, json=new_vm(memory_mib=1024))).is_success
    world.run(world.vm.id, world.node)
    return world
