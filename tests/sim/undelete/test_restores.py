"""Deleted VMs across restores of the control plane: nothing undeleted is purged."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.commands.cluster.record_copy import copy_of_deleted
from controlplane.commands.cluster.settings import SettingsPatch
from controlplane.commands.resources.images import DeleteImage
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.features.undelete.services import requests
from controlplane.features.undelete.services.node_checks import UndeleteOrder, checked_undelete
from controlplane.services.cluster.cluster import finalize_upgrade
from controlplane.services.cluster.restore_review import get_restore_review
from controlplane.services.cluster.settings import change_settings
from controlplane.services.node.lost_nodes import remove_lost_node
from controlplane.services.schemas.requests import (
    AdoptOrder,
    DryRunQuery,
    MigrateOrder,
)
from controlplane.services.vm.adoption import adopt_domain
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm, delete_vm
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.model import NicSpec, Vm
from shared.parts.cluster.settings import DeletedVmPatch
from shared.records.cloud_init import SealedSeed
from shared.records.deleted import Deleted
from shared.records.images import Image
from shared.records.tpm import TpmState
from tests.sim.bench import ADMIN
from tests.sim.components.images import add_image, from_image
from tests.sim.components.node import SimNode
from tests.sim.observers.events import DeleteAsked
from tests.sim.recovery_bench import RecoveryBench, run
from tests.worlds.sim.node_loss import SHARED, confirm, lose
from tests.worlds.sim.undeletes import (
    SEED,
    TPM,
    assert_whole,
    back_up_while_deleting,
    delete,
    files,
    findings,
    finish_deletion,
    restore,
    restore_without,
    standing,
    undelete,
    write,
)


@pytest.mark.parametrize("backed_up", ["deleted", "deleting"])
def test_vm_that_was_undeleted_since_keeps_running_and_is_recovered(backed_up: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", SEED, hardware=TPM)
        if backed_up == "deleted":
            await delete(bench, vm)
            await bench.back_up()
        else:
            await back_up_while_deleting(bench, vm)
            await finish_deletion(bench, vm)
        await undelete(bench, vm)
        await write(bench, vm, b"new")
        await bench.call(migrate_vm, "db", MigrateOrder())
        guests, before = bench.guests(), files(bench, vm)

        await restore(bench)
        await bench.disaster.confirm()
        assert (bench.unrecorded(), standing(bench, vm)) == (["db"], "doubted")
        with pytest.raises(StateConflict, match="was undeleted after"):
            await bench.call(requests.purge_vm, vm.id, DryRunQuery())
        with pytest.raises(StateConflict, match="was undeleted after"):
            await undelete(bench, vm)
        await bench.recover()
        await asyncio.sleep(10)

        assert (bench.guests(), files(bench, vm)) == (guests, before)
        assert_whole(bench, vm, "new")
        assert bench.state.find(SealedSeed, vm.seed) is not None

    run(story)


@pytest.mark.parametrize("backed_up", ["running", "deleting", "deleted"])
def test_undeleted_vm_that_has_not_started_is_recovered_stopped(backed_up: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=TPM)
        await bench.back_up()
        await write(bench, vm, b"new")
        if backed_up == "deleting":
            await back_up_while_deleting(bench, vm)
            await finish_deletion(bench, vm)
        else:
            await delete(bench, vm)
        if backed_up == "deleted":
            await bench.back_up()
        await undelete(bench, vm, start=False)

        await restore(bench)
        assert [result.recovered for result in await bench.recover()] == [True]
        await asyncio.sleep(10)
        assert not bench.guests()

        await bench.call(act_on_vm, "db", VmAction.START)
        assert_whole(bench, vm, "new")

    run(story)


def test_hidden_record_of_a_node_that_was_off_does_not_remove_the_undeleted_guest() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=TPM)
        await lose(bench, node := bench.node_of(vm))
        await delete(bench, vm)
        await bench.back_up()
        node.boot()
        await bench.until(lambda: vm.id not in bench.state.vms)
        await asyncio.sleep(3)
        await undelete(bench, vm)
        await write(bench, vm, b"new")
        guests = bench.guests()

        await restore(bench)
        await bench.recover()
        await asyncio.sleep(10)

        assert bench.guests() == guests
        assert_whole(bench, vm, "new")

    run(story)


def test_final_deletion_of_a_backup_spares_a_guest_that_was_started_later() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db")
        await bench.back_up()
        earlier = bench.backup
        node = await back_up_while_deleting(bench, vm, purge=True)
        await bench.disaster.strike(earlier)
        node.start_agent()
        await bench.disaster.until_recovered()
        await bench.call(act_on_vm, "db", VmAction.STOP)
        await bench.call(act_on_vm, "db", VmAction.START)
        guests = bench.guests()

        await restore(bench)

        assert (bench.guests(), bench.unrecorded()) == (guests, ["db"])

    run(story)


@pytest.mark.parametrize("has_ended", [False, True])
def test_deletion_in_progress_ends_as_a_deleted_vm(has_ended: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=TPM)
        await write(bench, vm, b"last")
        node = await back_up_while_deleting(bench, vm)
        if has_ended:
            await finish_deletion(bench, vm)
        await bench.disaster.strike(bench.backup)
        if not has_ended:
            node.start_agent()
        await bench.disaster.until_recovered()
        await bench.until(lambda: standing(bench, vm) == "confirmed")
        await asyncio.sleep(3)

        assert not bench.unrecorded()
        await undelete(bench, vm)
        assert_whole(bench, vm, "last")

    run(story)


@pytest.mark.parametrize("is_backed_up", [False, True])
def test_deleted_base_image_outlives_a_restore(is_backed_up: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        image_id = await add_image(bench.cluster)
        vm = await bench.create("db", SEED, disks=(from_image(),))
        await delete(bench, vm)
        await bench.cluster.context().execute(DeleteImage(image_id=image_id, by=ADMIN.author))
        copy = copy_of_deleted(bench.state, bench.state.find(Deleted, vm.id))
        assert [image.id for image in copy.images] == [image_id]
        if is_backed_up:
            await bench.back_up()

        await restore(bench)

        assert (bench.state.find(Image, image_id) is None) is is_backed_up
        await undelete(bench, vm)
        assert [origin.image for origin in bench.state.find(Vm, vm.id).origins] == [image_id]

    run(story)


@pytest.mark.parametrize("backed_up", ["nothing", "running", "deleted"])
def test_vm_that_was_deleted_since_comes_back_as_of_its_last_deletion(backed_up: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        image_id = await add_image(bench.cluster)
        nics = (NicSpec(network="lan"),)
        vm = await bench.create("db", SEED, hardware=TPM, nics=nics, disks=(from_image(),))
        if backed_up == "running":
            await bench.back_up()
        await delete(bench, vm)
        if backed_up == "deleted":
            await bench.back_up()
        await undelete(bench, vm)
        await write(bench, vm, b"new")
        await bench.call(migrate_vm, "db", MigrateOrder())
        await delete(bench, vm)

        await restore(bench)
        assert (bench.unrecorded(), standing(bench, vm)) == ([], "confirmed")
        assert not bench.state.vms
        assert bench.state.find(Image, image_id) is not None
        actions = (await bench.call(get_restore_review)).actions
        assert [(a.vm_name, a.action) for a in actions] == [("db", "purge the deleted VM")]
        assert (await bench.create("next", nics=nics)).ports[0].address == vm.ports[0].address
        await undelete(bench, vm)
        assert_whole(bench, vm, "new")
        assert b"#!/bin/sh" in bench.node_of(bench.vm("db")).state.seeds[vm.id]

    run(story)


def test_vm_that_was_deleted_after_an_upgrade_is_recorded_once_that_is_finalized_again() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=TPM)
        await bench.back_up()
        await bench.call(finalize_upgrade)
        await write(bench, vm, b"new")
        await delete(bench, vm)

        await restore(bench)
        assert (bench.unrecorded(), standing(bench, vm)) == ([], "none")
        await bench.call(finalize_upgrade)
        await bench.until(lambda: standing(bench, vm) == "confirmed")
        await asyncio.sleep(3)

        await undelete(bench, vm)
        assert_whole(bench, vm, "new")

    run(story, schema_level=REVIEW_LEVEL - 1)


def test_two_restores_keep_a_deleted_vm_and_a_purge_since_the_backup_ends_its_record() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", SEED, hardware=TPM)
        await delete(bench, vm)
        await bench.back_up()
        await restore(bench)
        await restore(bench)
        assert standing(bench, vm) == "confirmed"
        await bench.call(requests.purge_vm, vm.id, DryRunQuery())
        await bench.until(lambda: standing(bench, vm) == "none")

        await restore(bench)

        assert (standing(bench, vm), files(bench, vm), bench.holders(vm)) == ("none", set(), [])
        assert not bench.state.find(TpmState, vm.id)
        assert not bench.state.find(SealedSeed, vm.seed)

    run(story)


@pytest.mark.parametrize("ends_by", ["review", "space"])
def test_purging_by_age_waits_for_the_review_and_purging_for_space_does_not(ends_by: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db")
        node = bench.node_of(vm)
        await delete(bench, vm)
        await bench.back_up()
        await restore(bench)
        await bench.call(change_settings, SettingsPatch(deleted_vms=DeletedVmPatch(keep_s=0)))
        await asyncio.sleep(15)
        assert files(bench, vm)
        assert [action.at for action in (await bench.call(get_restore_review)).actions] == [None]

        if ends_by == "review":
            await bench.disaster.confirm()
        else:
            (pool, *_) = node.state.facts.pools
            # A simulated file takes a quarter of its size.
            node.state.pools[pool.name]["other"] = 4 * int(pool.capacity_gib * 0.97)
        await bench.until(lambda: not files(bench, vm), 120)

    run(story, nodes=1)


def test_purge_that_a_backup_has_begun_spares_a_vm_that_another_restore_has_undeleted() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db")
        await delete(bench, vm)
        await bench.back_up()
        earlier, node = bench.backup, bench.node_of(vm)
        node.crash_agent()
        await bench.call(requests.purge_vm, vm.id, DryRunQuery())
        await bench.back_up()
        await bench.disaster.strike(earlier)
        node.start_agent()
        await bench.disaster.until_recovered()
        await asyncio.sleep(8)
        await undelete(bench, vm, start=False)
        before = files(bench, vm)

        await restore(bench)

        assert (bench.unrecorded(), files(bench, vm)) == (["db"], before)

    run(story)


async def undelete_on_another_node(bench: RecoveryBench, vm: Vm) -> tuple[SimNode, SimNode]:
    """Leave a deleted VM's first node with an outdated mark and copy; return both nodes."""
    await lose(bench, first := bench.node_of(vm))
    await bench.until(lambda: bench.state.find(Deleted, vm.id).node != vm.status.node)
    await asyncio.sleep(3)
    await undelete(bench, vm)
    await write(bench, vm, b"new")
    await asyncio.sleep(3)
    return first, bench.node_of(bench.vm("db"))


@pytest.mark.parametrize("backed_up", ["running", "deleted"])
def test_outdated_deletion_on_another_node_does_not_win(backed_up: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=TPM, disks=SHARED)
        await bench.back_up()
        await delete(bench, vm)
        if backed_up == "deleted":
            await bench.back_up()
        first, _ = await undelete_on_another_node(bench, vm)
        guests = bench.guests()
        await bench.disaster.strike(bench.backup)
        first.boot()
        await bench.disaster.until_recovered()
        await asyncio.sleep(8)
        await bench.recover()
        await asyncio.sleep(10)

        assert (bench.guests(), standing(bench, vm)) == (guests, "none")
        assert bench.vm("db").status.attempt.generation == guests[0][2]

    run(story)


def test_node_that_is_off_or_removed_may_have_undeleted_it_so_it_is_never_purged() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=TPM, disks=SHARED)
        await delete(bench, vm)
        await bench.back_up()
        first, second = await undelete_on_another_node(bench, vm)
        second.lose_power()
        await bench.disaster.strike(bench.backup)
        first.boot()
        await bench.until(bench.disaster.reports_recovery)
        await asyncio.sleep(25)
        await confirm(bench, second)
        await bench.disaster.until_recovered()
        await asyncio.sleep(8)
        assert standing(bench, vm) == "waiting"
        with pytest.raises(StateConflict, match="have not confirmed"):
            await bench.call(requests.purge_vm, vm.id, DryRunQuery())
        before = files(bench, vm)

        await bench.call(remove_lost_node, second.name)
        await bench.until(lambda: standing(bench, vm) == "doubted")
        await bench.back_up()
        await restore(bench)
        assert standing(bench, vm) == "doubted"
        assert "deletion_unconfirmed" in await findings(bench)
        assert not (await bench.call(get_restore_review)).actions
        await bench.call(requests.purge_vm, vm.id, DryRunQuery())
        await asyncio.sleep(10)

        assert (standing(bench, vm), files(bench, vm)) == ("none", before)
        assert first.name not in bench.holders(vm)

    run(story)


def test_doubted_vm_of_a_removed_node_is_undeleted_on_another_one() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=TPM, disks=SHARED)
        await write(bench, vm, b"last")
        await delete(bench, vm)
        await bench.back_up()
        await restore_without(bench, node := bench.node_of(vm))
        await bench.call(remove_lost_node, node.name)
        await asyncio.sleep(20)
        assert standing(bench, vm) == "doubted"

        await undelete(bench, vm)
        assert_whole(bench, vm, "last")

    run(story)


def test_undelete_that_was_not_committed_can_be_repeated() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=TPM)
        await write(bench, vm, b"last")
        await delete(bench, vm)
        deleted = bench.state.find(Deleted, vm.id)
        await checked_undelete(bench.cluster.context(), ADMIN, deleted, UndeleteOrder())

        await restore(bench)

        assert (bench.unrecorded(), standing(bench, vm)) == ([], "doubted")
        await undelete(bench, vm)
        assert_whole(bench, vm, "last")

    run(story)


def test_old_domain_on_a_node_that_was_off_does_not_bring_a_deleted_vm_back() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=TPM, disks=SHARED)
        await lose(bench, first := bench.node_of(vm))
        await bench.until(bench.guests)
        await asyncio.sleep(3)
        await write(bench, vm, b"new")
        bench.cluster.observe(DeleteAsked(vm.id))
        await delete_vm(bench.cluster.context(), ADMIN, vm.id)
        await asyncio.sleep(10)
        await bench.disaster.strike(bench.backup)
        first.boot()
        await bench.disaster.until_recovered()

        (result,) = await bench.recover()
        await bench.until(lambda: not bench.state.vms)
        assert "stays a deleted VM" in result.notes[0]
        assert not first.found().defined
        await asyncio.sleep(8)
        await undelete(bench, vm)
        assert_whole(bench, vm, "new")

    run(story)


def test_late_node_reveals_that_a_vm_which_was_not_found_is_deleted() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=TPM)
        await bench.back_up()
        await bench.call(migrate_vm, "db", MigrateOrder())
        await write(bench, vm, b"new")
        second = bench.node_of(bench.vm("db"))
        await delete(bench, vm)
        await restore_without(bench, second)
        assert vm.id in bench.state.vms

        second.boot()
        await bench.until(lambda: standing(bench, vm) == "confirmed")
        await asyncio.sleep(3)

        await undelete(bench, vm)
        assert_whole(bench, vm, "new")

    run(story)


def test_vm_that_was_undeleted_and_released_is_neither_purged_nor_undeleted() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", disks=SHARED)
        await back_up_while_deleting(bench, vm)
        await finish_deletion(bench, vm)
        await undelete(bench, vm)
        await bench.call(migrate_vm, "db", MigrateOrder())
        await asyncio.sleep(3)
        node = bench.node_of(bench.vm("db"))
        await bench.disaster.strike(bench.backup)
        # As a release leaves it; the simulated libvirt has none.
        node.crash_agent()
        node.state.domains[vm.domain_name].vm_id = None
        node.record_copies.files.clear()
        node.start_agent()
        await bench.disaster.until_recovered()
        await asyncio.sleep(8)

        assert standing(bench, vm) == "doubted"
        with pytest.raises(StateConflict, match="undeleted and released"):
            await undelete(bench, vm)

    run(story)


def test_adoption_of_an_undeleted_guest_without_a_copy_ends_its_deletion() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db")
        await delete(bench, vm)
        await bench.back_up()
        await undelete(bench, vm)
        node = bench.node_of(vm)
        await bench.disaster.strike(bench.backup)
        node.crash_agent()
        node.record_copies.files.clear()
        node.start_agent()
        await bench.disaster.until_recovered()

        await bench.call(adopt_domain, node.name, AdoptOrder(domain=vm.id, manage=True))

        assert (list(bench.state.vms), standing(bench, vm)) == ([vm.id], "none")

    run(story)
