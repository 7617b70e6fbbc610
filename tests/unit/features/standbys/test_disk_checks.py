"""Tests how loops learn whether a stopped VM with standby copies has its disks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from controlplane.features.standbys.reconcilers import placement
from controlplane.reconcilers.disk_checks import ASKING, FRESH_S, DiskChecks
from shared.derived.vm_properties import files_of
from shared.errors import NodeUnreachable
from shared.messages.pools import ListedVolume, PoolListing
from shared.messages.queries import Query
from shared.model import Power
from shared.records.standbys import StandbyCopy, StandbyDisk, StandbySeries
from shared.runtime.codec import pack
from tests.sim.virtual_loop import run_virtual, true_time_s
from tests.worlds.core.tables import NOW, a_cluster, a_node, a_vm, world_of
from tests.worlds.core.term_parts import term_parts

ANSWER_S = 9
VMS = [a_vm(Power.STOPPED, id=f"vm-{number}", name=f"web-{number}") for number in range(3)]
FIRST = VMS[0].id


class Bench:
    """Stopped VMs with copies and no standby, on a node that is slow to list their pool."""

    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        disks = tuple(StandbyDisk(name=d.name, pool=d.pool, size_gib=1) for d in VMS[0].spec.disks)
        copies = (StandbyCopy(id="a", at=NOW, disks=disks, generation=1, change=0),)
        series = (
            StandbySeries(
                id=f"of-{vm.id}", vm=vm.id, standby="gone", node="n2", copies=copies, created_at=NOW
            )
            for vm in VMS
        )
        world = world_of(a_cluster(), a_node("n1"), a_node("n2"), *VMS, *series)
        self.state, self.applier, self.tasks = world.state, AsyncMock(), tasks
        self.term = term_parts(
            state=world.state, sessions=self, ids=world.ids, clock=world.clock, applier=self.applier
        )
        self.checks = DiskChecks(self.term, tasks)
        self.files = [files_of(vm.id, vm.spec, vm.disks)[0].files[0] for vm in VMS]
        self.queries, self.hangs = 0, False

    async def ask(self, node_id: str, query: Query) -> bytes:
        self.queries += 1
        volumes = tuple(ListedVolume(name=name, size_bytes=1, used_bytes=1) for name in self.files)
        await asyncio.sleep(ANSWER_S)
        if self.hangs:
            raise NodeUnreachable("n1 did not respond")
        return pack(PoolListing(volumes=volumes))

    def change_first_vm(self) -> None:
        self.state.revision += 1
        self.state.put(replace(VMS[0], labels={"a": "b"}), self.state.revision)

    async def answered(self) -> str:
        self.checks.obstacle(FIRST)
        await asyncio.sleep(ANSWER_S + 1)
        return self.checks.obstacle(FIRST)


def run(story: Callable[[Bench], Awaitable[None]]) -> None:
    async def main() -> None:
        async with asyncio.TaskGroup() as tasks:
            await story(Bench(tasks))

    run_virtual(main())


def test_one_listing_serves_all_vms_of_a_pool_while_it_is_fresh() -> None:
    async def story(bench: Bench) -> None:
        del bench.files[2]
        assert [bench.checks.obstacle(vm.id) for vm in VMS] == [ASKING] * 3
        await asyncio.sleep(ANSWER_S + 1)
        first, second, lost = (bench.checks.obstacle(vm.id) for vm in VMS)
        assert (first, second, bench.queries) == ("", "", 1)
        assert "does not find" in lost
        await asyncio.sleep(FRESH_S)
        assert [bench.checks.obstacle(vm.id) for vm in VMS] == [ASKING, ASKING, lost]

    run(story)


def test_listing_that_began_before_a_change_of_the_vm_proves_nothing() -> None:
    async def story(bench: Bench) -> None:
        bench.checks.obstacle(FIRST)
        await asyncio.sleep(1)
        bench.change_first_vm()
        assert await bench.answered() == ASKING
        assert await bench.answered() == ""

    run(story)


def test_answer_after_a_timeout_may_be_as_old_as_that_query() -> None:
    async def story(bench: Bench) -> None:
        bench.hangs = True
        assert "cannot be checked" in await bench.answered()
        bench.hangs = False
        bench.change_first_vm()
        assert "cannot be checked" in await bench.answered()
        await asyncio.sleep(FRESH_S)
        assert await bench.answered() == ASKING
        assert await bench.answered() == ""

    run(story)


@pytest.mark.parametrize("hangs", [False, True])
def test_standbys_wait_neither_for_a_node_nor_for_their_next_round(
    hangs: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: Bench) -> None:
        bench.hangs = hangs
        monkeypatch.setattr(placement.StartRefusals, "check_next", AsyncMock())
        loop = placement.PlaceStandbys(bench.term, Mock(), bench.tasks)
        began_s = true_time_s()
        await loop.reconcile()
        assert true_time_s() - began_s < 1
        assert not bench.applier.submit.called
        await asyncio.sleep(ANSWER_S + 1)
        monkeypatch.setattr(placement, "CHECKS_MAX", 0)
        await loop.reconcile()
        assert bench.applier.submit.call_count == (0 if hangs else len(VMS))

    run(story)
