"""Standbys in a calm cluster: where copies go, when they are made, and what they count for."""

from __future__ import annotations

import asyncio

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.identity.tenants import ChangeTenant
from controlplane.commands.transaction import Author, Transaction
from controlplane.features.standbys.services.standbys import STANDBYS
from controlplane.services.node.drains import drain_node
from controlplane.services.node.nodes import set_cordon
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.schemas.requests import (
    CordonOrder,
    DrainOrder,
    GrowOrder,
    MigrateOrder,
    NewSnapshot,
    NewVm,
)
from controlplane.services.vm.disks import grow_disk, remove_disk, revert_vm, take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm, create_vm, delete_vm
from shared.derived.states import VmAction
from shared.errors import QuotaExceeded
from shared.model import DEFAULT_TENANT, BootSpec, DiskSpec, Node, OperationState, VmSpec
from shared.parts.quota_limits import Quota
from shared.records.standbys import StandbySeries
from tests.sim.bench import ADMIN
from tests.sim.client import use, write
from tests.sim.components.node import SHARED_POOL
from tests.sim.observers.events import Committed, DeleteAsked
from tests.sim.standby_bench import EVERY_S, LOCAL, StandbyBench, run
from tests.worlds.sim.node_loss import lose


class PutInRacks(Struct, frozen=True):
    """Gives nodes, by name, the label ``rack``."""

    racks: dict[str, str]

    def decide(self, transaction: Transaction) -> None:
        for node in list(transaction.nodes()):
            transaction.put(replace(node, labels={"rack": self.racks.get(node.name, "a")}))


async def apply(bench: StandbyBench, command: PutInRacks | ChangeTenant) -> None:
    leading = bench.cluster.leading()
    assert leading is not None
    await leading.leader.apply(command, 5.0)


async def limit_disks(bench: StandbyBench, disk_gib: int | None) -> None:
    quota = Quota(disk_gib=disk_gib)
    await apply(bench, ChangeTenant(tenant_id=DEFAULT_TENANT, quota=quota, by=Author("ada")))


def new_vm(name: str, size_gib: int = 1, **labels: str) -> NewVm:
    disks = (DiskSpec(name="root", size_gib=size_gib),)
    spec = VmSpec(vcpus=1, memory_mib=256, boot=BootSpec(kernel="tiny-kernel"), disks=disks)
    return NewVm(name=name, labels=labels, spec=spec)


def test_later_copies_are_increments_and_cost_one_write_each() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(keep=2)
        assert bench.copies[0].why_whole
        await asyncio.sleep(5)
        bench.events.clear()
        for _ in range(4):
            bench.witness.write()
            assert not (await bench.next_copy()).why_whole
        commits = [each for each in bench.events if isinstance(each, Committed)]
        # Nodes report their free room, as they do while guests write.
        written = [kind for commit in commits for kind, _, _ in commit.records if kind is not Node]
        assert written == [StandbySeries] * 4
        assert not any(commit.history for commit in commits)
        await asyncio.sleep(EVERY_S / 2)
        assert len(bench.copies) == 2
        assert len(bench.files_of_standbys()) == 3, "older copies are merged into one file"

    run(story)


def test_copy_is_whole_after_the_guest_was_killed_and_after_a_revert() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        context = bench.cluster.context()
        await bench.succeeds(take_snapshot(context, ADMIN, "web-1", NewSnapshot(name="s")))
        bench.witness.write()
        assert not (await bench.next_copy()).why_whole
        bench.node.state.guest_crashes(bench.vm.domain_name)
        assert (await bench.next_copy()).why_whole
        await bench.succeeds(act_on_vm(context, ADMIN, "web-1", VmAction.STOP))
        await bench.next_copy()
        await bench.succeeds(revert_vm(context, ADMIN, "web-1", "s"))
        assert "contents were replaced" in (await bench.next_copy()).why_whole

    run(story)


def test_stopped_vm_gets_one_last_copy_at_once() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=300)
        bench.witness.write()
        await bench.succeeds(act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.STOP))
        last = await bench.next_copy()
        await asyncio.sleep(350)
        assert last.at_rest
        assert bench.copies[-1] == last

    run(story, nodes=2)


def test_standby_by_label_covers_a_later_vm_and_leaves_shared_disks_alone() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        await bench.add_standby(vm=None, labels={"app": "shop"})
        context, shared = bench.cluster.context(), new_vm("shared", app="shop")
        disks = (DiskSpec(name="root", size_gib=1, pool=SHARED_POOL),)
        shared = replace(shared, spec=replace(shared.spec, disks=disks))
        await bench.succeeds(create_vm(context, ADMIN, shared))
        made = await bench.succeeds(create_vm(context, ADMIN, new_vm("later", app="shop")))
        await bench.next_copy()
        assert [each.vm for each in bench.replay.series.values()] == [made.target]

    run(story)


def test_copies_go_to_another_rack_and_leave_the_one_that_the_vm_moves_into() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        home = bench.node.name
        first, second = sorted(set(bench.cluster.nodes) - {home})[-2:]
        await apply(bench, PutInRacks({first: "b", second: "b"}))
        await bench.add_standby()
        await bench.next_copy()
        (neighbour,) = {first, second} - {bench.keeper.name}
        order = MigrateOrder(destination=neighbour)
        await bench.succeeds(migrate_vm(bench.cluster.context(), ADMIN, "web-1", order))
        await bench.until(lambda: bench.keeper.name not in (first, second))

    run(story, nodes=4)


@pytest.mark.parametrize("what", ["drained", "lost", "runs the VM"])
def test_standby_is_made_elsewhere_and_keeps_its_old_copies_until_then(what: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        old, context = bench.keeper, bench.cluster.context()
        if what == "drained":
            await bench.succeeds(drain_node(context, ADMIN, old.name, DrainOrder()))
        elif what == "lost":
            await lose(bench, old)
        else:
            await bench.succeeds(
                migrate_vm(context, ADMIN, "web-1", MigrateOrder(destination=old.name))
            )
        while bench.keeper is old or not (bench.series and bench.series.copies):
            assert bench.copies
            await asyncio.sleep(0.1)
        if what == "lost":
            old.boot()
        await bench.settled()
        assert len(bench.replay.series) == 1
        promised = {n.name: n.standby_gib for n in bench.replay.nodes.values() if n.standby_gib}
        assert promised == {bench.keeper.name: {"default": 1}}

    run(story)


def test_copies_stay_on_a_cordoned_node_that_runs_guests() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        keeper, context = bench.keeper, bench.cluster.context()
        await bench.create_on(keeper.name, "other", (), bench.vm.spec.power)
        keeper = bench.keeper
        await set_cordon(context, ADMIN, keeper.name, CordonOrder(), cordoned=True)
        await bench.next_copy()
        await bench.next_copy()
        assert bench.keeper is keeper

    run(story)


def test_standby_takes_room_that_no_vm_gets_and_says_when_it_finds_none() -> None:
    async def story(bench: StandbyBench) -> None:
        (pool,) = (each for each in bench.cluster.facts().pools if each.name == "default")
        large_gib = int(pool.capacity_gib * 0.4)
        await bench.protect((DiskSpec(name="root", size_gib=large_gib),))
        context = bench.cluster.context()
        too_large = await create_vm(context, ADMIN, new_vm("too-large", 2 * large_gib))
        assert (await bench.ended(too_large, 30)).state is OperationState.RUNNING
        await bench.create_on(bench.keeper.name, "other", ("default",), bench.vm.spec.power)
        grown = GrowOrder(size_gib=int(pool.capacity_gib))
        await bench.succeeds(grow_disk(context, ADMIN, "web-1", "root", grown))
        await bench.until(lambda: bool(bench.series and "has space" in bench.series.problem))

    run(story, nodes=2)


def test_standby_counts_for_the_quota_and_waits_where_that_is_used_up() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        context = bench.cluster.context()
        await bench.add_standby(vm=None, labels={"app": "shop"})
        await limit_disks(bench, 2)
        await bench.succeeds(create_vm(context, ADMIN, new_vm("shop", app="shop")))
        await bench.until(lambda: bool(bench.series and "quota" in bench.series.problem))
        await limit_disks(bench, 3)
        await bench.next_copy()
        with pytest.raises(QuotaExceeded):
            await write("", use(create_vm, new_vm("third")))(context, ADMIN)

    run(story)


def test_copies_follow_a_disk_that_grows() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        grown = GrowOrder(size_gib=3)
        await bench.succeeds(grow_disk(bench.cluster.context(), ADMIN, "web-1", "root", grown))
        assert [disk.size_gib for disk in (await bench.next_copy()).disks] == [3]
        assert {"default": 3} in [node.standby_gib for node in bench.replay.nodes.values()]

    run(story)


def test_next_copy_is_whole_when_the_node_has_lost_the_earlier_ones() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        await asyncio.sleep(5)
        for name in bench.files_of_standbys():
            bench.keeper.state.storage.delete_volume("default", name)
        copy = await bench.next_copy()
        assert "lacks the last copy" in copy.why_whole
        assert bench.copies == [copy]

    run(story)


@pytest.mark.parametrize("deleted", ["VM", "standby"])
def test_deletion_removes_the_copies_also_from_a_node_that_was_away(deleted: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(LOCAL)
        keeper, context = bench.keeper, bench.cluster.context()
        keeper.lose_power()
        if deleted == "VM":
            bench.cluster.observe(DeleteAsked(bench.vm_id))
            ended = await bench.succeeds(delete_vm(context, ADMIN, "web-1"))
            assert "its standby copies are deleted with it" in ended.notes
        else:
            await delete_item(context, ADMIN, STANDBYS, "shops")
        await asyncio.sleep(60)
        keeper.boot()
        await bench.until(lambda: not bench.replay.series)
        assert not bench.files_of_standbys()
        assert not any(node.standby_gib for node in bench.replay.nodes.values())

    run(story)


@pytest.mark.parametrize("is_copied_again", [False, True])
def test_vm_starts_from_its_copy_without_a_removed_disk(is_copied_again: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(tuple(DiskSpec(name=name, size_gib=1) for name in ("root", "a", "b")))
        context = bench.cluster.context()
        await bench.succeeds(act_on_vm(context, ADMIN, "web-1", VmAction.STOP))
        await bench.until(lambda: bench.copies[-1].at_rest)
        await bench.succeeds(remove_disk(context, ADMIN, "web-1", "a"))
        if is_copied_again:
            await bench.succeeds(act_on_vm(context, ADMIN, "web-1", VmAction.START))
            bench.witness.write()
            assert [disk.name for disk in (await bench.next_copy()).disks] == ["root", "b"]
        data = bench.data()

        await bench.lose_node()
        await bench.start_from()

        assert [disk.name for disk in bench.vm.spec.disks] == ["root", "b"]
        assert bench.data() == data

    run(story)
