"""Standbys keep protecting their VMs through moves, drains, full nodes and changes of disks."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.commands.expiry import ExpiryPatch
from controlplane.commands.identity.tenants import CreateTenant
from controlplane.commands.node.nodes import RemoveNode
from controlplane.commands.resources.shares import SetShare
from controlplane.commands.transaction import Author
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.expiry.checks import check_expiries
from controlplane.features.policies.schemas import NewAdmissionRule
from controlplane.features.policies.services.admission_rules import create_admission_rule
from controlplane.features.standbys.services.standbys import STANDBYS
from controlplane.features.standbys.services.starts import StandbyStartOrder, start_from_standby
from controlplane.services.cluster.restore_review import confirm_restore
from controlplane.services.context import Permission
from controlplane.services.node.drains import drain_node, plan_drain
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.schemas.requests import DrainOrder, MigrateOrder, NewSnapshot, NewVm
from controlplane.services.schemas.restore_review import RestoreConfirmation
from controlplane.services.vm.adoption import release_vm
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.disks import remove_disk, revert_vm, take_snapshot
from controlplane.services.vm.migrations import migrate_vm, plan_migration
from controlplane.services.vm.vms import act_on_vm, change_vm, create_vm, delete_vm
from controlplane.services.vm.volumes import AttachOrder, attach_volume
from shared.derived.states import VmAction
from shared.errors import Forbidden, StateConflict
from shared.model import BootSpec, DiskSpec, Power, VmSpec
from shared.parts.attachments import PoolFile
from shared.records.identity import Tenant
from shared.records.policies import Mode
from tests.sim.bench import ADMIN
from tests.sim.components.images import add_image, from_image
from tests.sim.components.node import SHARED_POOL
from tests.sim.disaster import Disaster
from tests.sim.observers.events import DeleteAsked
from tests.sim.standby_bench import StandbyBench, run
from tests.worlds.sim.fencing import cut_off
from tests.worlds.sim.node_loss import confirm, until_silent
from tests.worlds.sim.standby_seams import unmounted
from tests.worlds.sim.standby_starts import MIXED, attach_new_volume

HOUR_S = 3600
# A simulated node has 8 GiB.
MOST_MIB = 7200


def third_node(bench: StandbyBench) -> str:
    (name,) = set(bench.cluster.nodes) - {bench.node.name, bench.keeper.name}
    return name


async def fill(bench: StandbyBench, node_name: str, memory_mib: int = MOST_MIB) -> None:
    spec = VmSpec(vcpus=1, memory_mib=memory_mib, boot=BootSpec(kernel="tiny-kernel"))
    context, name = bench.cluster.context(), f"large-{node_name}"
    made = await bench.succeeds(create_vm(context, ADMIN, NewVm(name=name, spec=spec)))
    if bench.replay.names[bench.replay.vms[made.target].status.node or ""] != node_name:
        await bench.succeeds(migrate_vm(context, ADMIN, name, MigrateOrder(destination=node_name)))


async def reserve_node_of_copies(bench: StandbyBench) -> None:
    context, by = bench.cluster.context(), Author("ada")
    now, series = context.clock.now(), bench.series
    assert series is not None
    shop = Tenant(id="", name="shop", created_at=now, updated_at=now)
    tenants = (await context.execute(CreateTenant(tenant=shop, by=by)),)
    await context.execute(SetShare(kind="node", object_id=series.node, tenants=tenants, by=by))


async def stop(bench: StandbyBench) -> None:
    await bench.succeeds(act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.STOP))


@pytest.mark.parametrize("is_stopped", [False, True], ids=["live", "stopped"])
def test_migration_prefers_a_third_node_to_that_of_the_copies(is_stopped: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        third, context = third_node(bench), bench.cluster.context()
        await fill(bench, third, 1024)
        if is_stopped:
            await stop(bench)
        (planned,) = (await plan_migration(context, ADMIN, "web-1", MigrateOrder())).vms
        moved = await bench.succeeds(migrate_vm(context, ADMIN, "web-1", MigrateOrder()))
        assert (planned.target_name, bench.node.name, moved.notes) == (third, third, ())

    run(story)


def test_drain_says_that_it_moves_a_vm_to_its_copies() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        own, context = bench.node.name, bench.cluster.context()
        (planned,) = (await plan_drain(context, ADMIN, own, DrainOrder())).vms
        drained = await bench.succeeds(drain_node(context, ADMIN, own, DrainOrder()))
        for notes in (planned.notes, drained.notes):
            assert any("its only standby copies are also on" in note for note in notes)
        shown = await bench.shown()
        assert (shown.state, shown.copies, shown.copies_on) == ("same_node", 0, (bench.node.name,))

    run(story, nodes=2)


def test_drain_of_the_copies_node_ends_once_another_node_has_a_copy() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        keeper, third, context = bench.keeper.name, third_node(bench), bench.cluster.context()
        (planned,) = (await plan_drain(context, ADMIN, keeper, DrainOrder())).vms
        assert (planned.action, planned.target_name) == ("move copies", third)
        await bench.succeeds(drain_node(context, ADMIN, keeper, DrainOrder()))
        assert (await bench.shown()).copies_on == (third,)

    run(story)


def test_drain_names_a_vm_whose_copies_cannot_leave_unless_it_is_skipped() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        keeper, context = bench.keeper.name, bench.cluster.context()
        assert (await plan_drain(context, ADMIN, keeper, DrainOrder())).blocked == 1
        failed = await bench.ended(await drain_node(context, ADMIN, keeper, DrainOrder()))
        assert failed.error is not None
        assert [each.pointer for each in failed.error.errors] == ["/vms/web-1"]
        await bench.succeeds(drain_node(context, ADMIN, keeper, DrainOrder(skip=("web-1",))))
        assert bench.copies

    run(story, nodes=2)


@pytest.mark.parametrize("change", ["disk-moved", "label-changed"])
def test_drain_names_needless_copies_that_an_unreviewed_restore_keeps(change: str) -> None:
    async def label(bench: StandbyBench, tier: str) -> None:
        await change_vm(bench.cluster.context(), ADMIN, "web-1", VmPatch(labels={"tier": tier}))

    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        await label(bench, "gold")
        await bench.add_standby(every_s=HOUR_S, vm=None, labels={"tier": "gold"})
        await bench.next_copy()
        keeper, disaster = bench.keeper.name, Disaster(bench)
        backup, order = await disaster.back_up(), DiskMoveOrder(pool=SHARED_POOL)
        if change == "disk-moved":
            await bench.succeeds(move_disk(bench.cluster.context(), ADMIN, "web-1", "root", order))
        await disaster.strike(backup)
        await disaster.until_recovered()
        if change == "disk-moved":
            await bench.until(lambda: bench.vm.spec.disks[0].pool == SHARED_POOL)
        else:
            await label(bench, "bronze")
        context = bench.cluster.context()

        assert (await plan_drain(context, ADMIN, keeper, DrainOrder())).blocked == 1
        failed = await bench.ended(await drain_node(context, ADMIN, keeper, DrainOrder()))
        assert failed.error is not None
        assert "restore is not reviewed" in failed.error.errors[0].message
        assert bench.copies

        await confirm_restore(context, ADMIN, RestoreConfirmation())
        await bench.succeeds(drain_node(context, ADMIN, keeper, DrainOrder()))

    run(story)


def test_copies_leave_a_full_node_for_one_that_fits_and_stay_there() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        wished = max(set(bench.cluster.nodes) - {bench.node.name})
        await bench.add_standby(every_s=HOUR_S, node=wished)
        await bench.next_copy()
        third = third_node(bench)
        await fill(bench, wished)
        assert (await bench.shown()).state == "cannot_start"
        while bench.keeper.name != third or not (bench.series and bench.series.copies):
            assert bench.copies
            await asyncio.sleep(0.1)
        series = bench.series
        await asyncio.sleep(60)
        assert (bench.series, (await bench.shown()).state) == (series, "current")

    run(story)


def test_copies_stay_on_a_full_node_while_no_other_one_fits() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        series = bench.series
        await fill(bench, third_node(bench))
        await fill(bench, bench.keeper.name)
        await asyncio.sleep(60)
        assert (bench.series, (await bench.shown()).state) == (series, "cannot_start")

    run(story)


def test_copies_leave_a_node_that_is_reserved_for_another_tenant() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        third = third_node(bench)
        await reserve_node_of_copies(bench)
        await bench.next_copy()
        assert (await bench.shown()).copies_on == (third,)

    run(story)


def test_vm_neither_starts_on_a_reserved_node_nor_has_its_own_fenced_for_that() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S, on_node_loss="restart")
        await bench.until(lambda: bool(bench.vm.status.standby_on))
        await reserve_node_of_copies(bench)
        await bench.until(lambda: not bench.vm.status.standby_on, 30)
        await bench.lose_node()
        start = start_from_standby(bench.cluster.context(), ADMIN, "web-1", StandbyStartOrder())
        refused = await bench.ended(await start)
        assert refused.error is not None
        assert "reserved for other tenants" in refused.error.detail

    run(story, nodes=2)


def test_copies_of_a_stopped_vm_are_made_again_after_their_node_has_lost_them() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        await stop(bench)
        await bench.until(lambda: bench.copies[-1].at_rest)
        await asyncio.sleep(10)
        bench.keeper.lose_power()
        bench.keeper.state.storage.pools["default"].clear()
        bench.keeper.boot()
        assert (await bench.next_copy()).why_whole

    run(story)


@pytest.mark.parametrize("change", ["revert", "volume"])
def test_change_of_disks_makes_a_copy_due_at_once(change: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        context = bench.cluster.context()
        if change == "revert":
            await bench.succeeds(take_snapshot(context, ADMIN, "web-1", NewSnapshot(name="s")))
            await stop(bench)
            await bench.until(lambda: bench.copies[-1].at_rest)
            await bench.succeeds(revert_vm(context, ADMIN, "web-1", "s"))
        else:
            await attach_new_volume(bench, "orders")
            bench.witness.write()
        await bench.until(lambda: bench.copies[-1].change == bench.vm.disks.change, 30)
        await asyncio.sleep(1)  # The judge sees a commit before the replica does.
        assert (await bench.shown()).state == "current"

    run(story)


@pytest.mark.parametrize("while_off", [False, True])
def test_copies_of_a_vm_without_its_disk_outlast_their_standby(while_off: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        await asyncio.sleep(1)  # until the captured files are deleted
        old, copied = bench.node, bench.data()
        old.lose_power()
        await until_silent(bench, old)
        with unmounted(old):
            if not while_off:
                old.boot()
                await asyncio.sleep(60)
            await delete_item(bench.cluster.context(), ADMIN, STANDBYS, "shops")
            if while_off:
                old.boot()
            await asyncio.sleep(300)
            await stop(bench)
            await asyncio.sleep(60)
            with pytest.raises(StateConflict, match="only data"):
                await delete_vm(bench.cluster.context(), ADMIN, "web-1")
            with pytest.raises(StateConflict, match="only data"):
                await release_vm(bench.cluster.context(), ADMIN, "web-1")
            await bench.start_from()
            assert bench.data() == copied

    run(story)


def test_expired_vm_stays_stopped_on_its_copy_if_a_rule_requires_an_expiry() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        context, keeper = bench.cluster.context(), bench.keeper
        await change_vm(context, ADMIN, "web-1", VmPatch(expiry=ExpiryPatch(for_s=60)))
        rule = NewAdmissionRule(name="ends", expression="vm.expires", message="no", mode=Mode.DENY)
        await create_admission_rule(context, ADMIN, rule)
        await asyncio.sleep(900)

        started = await bench.succeeds(
            start_from_standby(context, ADMIN, "web-1", StandbyStartOrder())
        )

        assert any("requires a new date" in note for note in started.notes)
        assert (bench.node, bench.vm.spec.power) == (keeper, Power.STOPPED)
        assert bench.vm.expiry is not None

    run(story)


@pytest.mark.parametrize("returns", [False, True])
def test_copies_stay_when_a_stopped_vm_loses_its_disk_unnoticed(returns: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        await stop(bench)
        await bench.until(lambda: bench.copies[-1].at_rest)
        await asyncio.sleep(5)  # until the captured files are deleted
        context, copied = bench.cluster.context(), bench.data()
        with unmounted(bench.node):
            with pytest.raises(StateConflict, match=r"does not find .*only data"):
                await delete_vm(context, ADMIN, "web-1")
            await delete_item(context, ADMIN, STANDBYS, "shops")
            await asyncio.sleep(100)
            assert bench.vm.status.fault is None
            assert bench.copies
            if not returns:
                await bench.start_from()
                assert bench.data() == copied
        await bench.until(lambda: not context.state.standby_series_of(bench.vm.id), 100)

    run(story)


def test_copies_outlast_an_expiry_and_a_deletion_until_the_node_has_found_the_disk() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        await stop(bench)
        await bench.until(lambda: bench.copies[-1].at_rest)
        await asyncio.sleep(5)  # until the captured files are deleted
        context = bench.cluster.context()
        bench.node.crash_agent()
        operator = replace(ADMIN, permissions=ADMIN.permissions - {Permission.VMS_PURGE})
        refusal = r"cannot be checked .*only data.*an administrator.*--purge"
        with pytest.raises(StateConflict, match=refusal):
            await delete_vm(context, operator, "web-1")
        with pytest.raises(Forbidden, match=r"an administrator must purge .* finds its disks"):
            await delete_vm(context, operator, "web-1", purge=True)
        bench.node.start_agent()
        with unmounted(bench.node):
            expiry = ExpiryPatch(for_s=60, keep_s=60)
            await change_vm(context, ADMIN, "web-1", VmPatch(expiry=expiry))
            await asyncio.sleep(300)
            assert bench.copies
            (issue,) = await check_expiries(context, ADMIN, True)
            assert "the deletion waits: its node has not found its disks" in issue.own
            assert "novacron vm rm web-1 --purge" in issue.own
        bench.cluster.observe(DeleteAsked(bench.vm_id))
        await bench.until(lambda: not context.state.standby_series_of(bench.vm_id), 100)

    run(story)


def test_stopped_vm_starts_from_its_copy_when_its_node_is_back_without_the_disk() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S, on_node_loss="restart")
        await asyncio.sleep(1)  # until the captured files are deleted
        old, keeper, copied = bench.node, bench.keeper, bench.data()
        bench.witness.write()
        newest = bench.data()
        old.lose_power()
        with unmounted(old):
            old.boot()
            await asyncio.sleep(60)
            fault = bench.vm.status.fault
            assert bench.node is old
            assert fault is not None
            assert f"{keeper.name} has a standby copy" in fault.detail
            with pytest.raises(StateConflict, match="stop it first"):
                await bench.start_from()
            await stop(bench)
            await bench.start_from()
            assert (bench.node, bench.data()) == (keeper, copied)
        await bench.settled()
        assert bench.salvaged_data() == newest

    run(story)


def test_stopped_vm_starts_from_no_copy_before_its_node_has_removed_the_domain() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        await stop(bench)
        await bench.until(lambda: bench.copies[-1].at_rest)
        old, keeper, context = bench.node, bench.keeper, bench.cluster.context()
        cut_off(bench, [old.name], list(bench.cluster.replicas))
        await start_from_standby(context, ADMIN, "web-1", StandbyStartOrder())
        await until_silent(bench, old)
        await asyncio.sleep(60)
        assert (bench.node, keeper.found().running) == (keeper, {})
        old.lose_power()
        await confirm(bench, old)
        await bench.until_running_beside(old, 60)

    run(story)


def test_original_in_a_shared_pool_can_be_attached_while_its_node_is_off() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(MIXED, every_s=HOUR_S)
        third = third_node(bench)
        await bench.create_on(third, "rescue", ("default",), Power.RUNNING)
        bench.witness.write()
        newest = bench.data()
        old = await bench.lose_node()
        await bench.start_from()
        (original,) = (each for each in bench.replay.volumes.values() if each.pool == SHARED_POOL)
        context, order = bench.cluster.context(), AttachOrder(vm="rescue")
        await bench.succeeds(attach_volume(context, ADMIN, original.id, order))
        file = PoolFile(pool=SHARED_POOL, name=original.files[-1])
        assert bench.witness.moment(third, [file]) == newest[1:]
        old.boot()
        await bench.settled()
        assert bench.salvaged_data() == newest

    run(story)


def test_the_node_with_the_copies_is_not_removed_while_the_own_disks_are_missing() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(every_s=HOUR_S)
        own, removal = bench.node, RemoveNode(node_id=bench.series.node, by=Author("ada"))
        own.lose_power()
        with unmounted(own):
            own.boot()
            await asyncio.sleep(60)
            await stop(bench)
            with pytest.raises(StateConflict, match="may be the only remaining data of 1 VM "):
                await bench.cluster.context().execute(removal)

    run(story)


def test_a_vm_starts_after_the_removal_of_a_disk_that_was_made_from_an_image() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        await add_image(bench.cluster)
        disks = (DiskSpec(name="root", size_gib=1), from_image("data", "default", copy=False))
        bench.vm_id, context = await bench.make(disks=disks), bench.cluster.context()
        await stop(bench)
        await bench.succeeds(remove_disk(context, ADMIN, "web-1", "data"))
        assert bench.vm.origins == ()
        await bench.succeeds(act_on_vm(context, ADMIN, "web-1", VmAction.START))

    run(story)
