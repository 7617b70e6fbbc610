"""Tests in a whole cluster that deleted VMs cost no space, and go with their pool or node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest
from msgspec.structs import replace

from controlplane.services.context import Scope
from controlplane.services.history.operations import get_operation
from controlplane.services.identity.tenants import TENANTS, NewTenant, create_tenant
from controlplane.services.node.drains import drain_node
from controlplane.services.node.lost_nodes import remove_lost_node
from controlplane.services.node.nodes import remove_node
from controlplane.services.pools.changes import change_pool, create_pool, delete_pool
from controlplane.services.pools.contents import get_contents
from controlplane.services.pools.views import get_pool
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.schemas.pools import NewPool, PoolPatch
from controlplane.services.schemas.requests import DrainOrder, NewVm, WaitQuery
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.vms import create_vm, delete_vm
from shared.errors import InUse, StateConflict
from shared.model import BootSpec, DiskSpec, OperationState, VmSpec
from shared.records.deleted import Deleted
from shared.text.units import GIB
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.components.process import adopt_by_context
from tests.sim.observers.events import DeleteAsked
from tests.sim.virtual_loop import run_virtual
from tests.worlds.sim.node_loss import lose, until_silent

# Until every loop has acted on a change.
SOON_S = 12


class Story(Bench):
    """Its pools have 1024 GiB, so purging begins below 104.4."""

    user = ADMIN

    @property
    def node(self) -> SimNode:
        return next(iter(self.cluster.nodes.values()))

    async def ended(self, operation: OperationView, wait_s: float = 120) -> OperationView:
        return await get_operation(
            self.cluster.context(), self.user, operation.id, WaitQuery(wait=wait_s)
        )

    async def create(self, name: str, **sizes_gib: int) -> None:
        disks = tuple(DiskSpec(name=p, size_gib=size, pool=p) for p, size in sizes_gib.items())
        spec = VmSpec(vcpus=1, memory_mib=256, boot=BootSpec(kernel="tiny-kernel"), disks=disks)
        new = await create_vm(self.cluster.context(), self.user, NewVm(name=name, spec=spec))
        assert (await self.ended(new)).state is OperationState.SUCCEEDED

    async def keep(self, name: str, **sizes_gib: int) -> None:
        await self.create(name, **sizes_gib)
        await self.delete(name)

    async def delete(self, name: str) -> None:
        context = self.cluster.context()
        self.cluster.observe(DeleteAsked(context.state.vm_id_by_name(self.user.scope.tenant, name)))
        await self.ended(await delete_vm(context, self.user, name))
        await asyncio.sleep(5)

    async def add_pool(self) -> None:
        await create_pool(self.cluster.context(), ADMIN, NewPool(name="fast", directory="/srv/f"))
        await asyncio.sleep(2)

    async def add_node(self) -> None:
        self.cluster.add_node().start_agent()
        await self.cluster.until_ready()

    def kept(self) -> dict[str, Deleted]:
        return {s.record.name: s.record for s in self.cluster.context().state.all_of(Deleted)}

    def fill(self, size_gib: int) -> None:
        self.node.state.pools["default"]["foreign.img"] = size_gib


def play(story: Callable[[Story], Awaitable[None]]) -> None:
    async def main() -> None:
        bench = Story(1)
        try:
            await bench.cluster.start()
            await bench.cluster.until_ready()
            await story(bench)
        finally:
            await bench.cluster.stop()

    run_virtual(main(), adopt_by_context)


def test_new_vm_gets_the_space_of_the_oldest_deleted_one() -> None:
    async def story(it: Story) -> None:
        await it.keep("old", default=400)
        await it.keep("new", default=400)
        space = (await get_pool(it.cluster.context(), ADMIN, "default")).status.space
        assert (space.used_gib, space.deleted_gib) == (0, 800)
        contents = await get_contents(it.cluster.context(), ADMIN, "default")
        assert {(c.name, c.deleted) for c in contents.consumers} == {("old", True), ("new", True)}
        assert not contents.orphans

        await it.create("big", default=300)
        await asyncio.sleep(90)

        assert set(it.kept()) == {"new"}

    play(story)


def test_fast_writer_never_reaches_the_reserve() -> None:
    async def story(it: Story) -> None:
        for name in "abc":
            await it.keep(name, default=50)
        it.fill(700)
        await asyncio.sleep(61)
        for written_gib in range(700, 916, 2):
            it.fill(written_gib)
            assert it.node.state.free_bytes("default") > 50 * GIB
            await asyncio.sleep(1)
        await asyncio.sleep(30)
        assert not it.kept()

    play(story)


def test_pool_with_a_fault_is_purged_only_if_it_is_full() -> None:
    async def story(it: Story) -> None:
        await it.keep("old", default=200)
        state, free_gib = it.node.state, it.node.state.storage.free_gib
        state.facts = replace(state.facts, pool_faults={"default": "it accepts no new disks"})
        # As the real driver does, the node reports no free space, but can measure it.
        state.free_bytes = lambda _: int(free_gib(state.facts.pools[0]) * GIB)
        state.storage.free_gib = lambda _: 0.0
        await asyncio.sleep(90)
        assert set(it.kept()) == {"old"}

        it.fill(824)
        await it.until(lambda: not it.kept(), 30)

    play(story)


def test_copy_has_space_purged_also_in_another_pool_of_its_file_system() -> None:
    async def story(it: Story) -> None:
        await it.add_pool()
        state = it.node.state
        pools = tuple(replace(pool, filesystem="8:1") for pool in state.facts.pools)
        state.facts = replace(state.facts, pools=pools)
        local = state.pools["default"], state.pools["fast"]
        state.storage.free_gib = lambda _: 1024.0 - sum(sum(pool.values()) for pool in local)
        await it.keep("old", default=300)
        await it.keep("new", default=300)

        async def measure() -> int:
            return state.free_bytes("fast")

        await state.space.make_space("fast", 1100 * GIB, measure)
        assert len(it.kept()) == 2
        await state.space.make_space("fast", 500 * GIB, measure)
        assert await measure() == 724 * GIB
        await asyncio.sleep(SOON_S)
        assert set(it.kept()) == {"new"}

    play(story)


def test_pool_is_emptied_before_it_is_deleted_unless_that_is_refused() -> None:
    async def story(it: Story) -> None:
        context = it.cluster.context()
        await it.add_pool()
        await it.keep("old", fast=1, default=1)
        await it.keep("elsewhere", default=1)
        await it.create("web", fast=1)
        with pytest.raises(InUse):
            await delete_pool(context, ADMIN, "fast")
        assert it.kept()["old"].purge is None

        await it.delete("web")
        await change_pool(context, ADMIN, "fast", PoolPatch(node_labels={"on": "no-node"}))
        await asyncio.sleep(SOON_S)
        assert "fast" in it.node.state.recorded_pools
        await delete_pool(context, ADMIN, "fast")

        assert set(it.kept()) == {"elsewhere"}
        assert len(it.node.found().volumes) == 1

    play(story)


def test_offline_node_keeps_the_files_of_a_deleted_pool_and_purges_the_others() -> None:
    async def story(it: Story) -> None:
        await it.add_pool()
        await it.keep("old", fast=1, default=1)
        it.node.crash_agent()
        await until_silent(it, it.node)

        await delete_pool(it.cluster.context(), ADMIN, "fast")
        await it.add_pool()
        it.node.start_agent()
        await it.until(lambda: not it.kept(), 60)

        assert (len(it.node.state.pools["fast"]), len(it.node.state.pools["default"])) == (1, 0)

    play(story)


@pytest.mark.parametrize("is_lost", [False, True])
def test_only_deleted_vms_with_local_disks_go_with_their_node(is_lost: bool) -> None:
    async def story(it: Story) -> None:
        context, node = it.cluster.context(), it.node
        await it.keep("mixed", default=1, **{SHARED_POOL: 1})
        await it.keep("diskless")
        shared = [f"shared-{number}" for number in range(6)]
        for name in shared:
            await it.keep(name, **{SHARED_POOL: 1})
        await it.create("web", **{SHARED_POOL: 1})
        with pytest.raises(StateConflict):
            await remove_node(context, ADMIN, node.name)
        await it.add_node()
        await it.add_node()
        drain = await it.ended(await drain_node(context, ADMIN, node.name, DrainOrder()))
        assert (drain.state, it.kept()["mixed"].purge) == (OperationState.SUCCEEDED, None)

        if is_lost:
            await lose(it, node)
        await (remove_lost_node if is_lost else remove_node)(context, ADMIN, node.name)
        assert len(node.found().volumes) == is_lost
        await asyncio.sleep(3 * SOON_S)

        kept = it.kept()
        assert (set(kept), kept["diskless"].node) == ({*shared, "diskless"}, "")
        assert {kept[name].node for name in shared} == set(context.state.nodes)
        assert len(node.found().shared_volumes) == len(shared) + 1

    play(story)


def test_deleted_vm_is_purged_with_its_tenant() -> None:
    async def story(it: Story) -> None:
        context = it.cluster.context()
        tenant = await create_tenant(context, ADMIN, NewTenant(name="acme"))
        it.user = replace(ADMIN, scope=Scope(tenant=tenant.id))
        await it.keep("old", default=1)
        assert len(it.node.found().volumes) == 1

        await delete_item(context, ADMIN, TENANTS, "acme")
        await it.until(lambda: not it.kept(), SOON_S)

        assert not it.node.found().volumes

    play(story)
