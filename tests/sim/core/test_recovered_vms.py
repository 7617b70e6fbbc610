"""VMs that are newer than a restored cluster backup come back from their nodes' record copies."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.commands.expiry import ExpiryOrder
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.security_groups.schemas import NewSecurityGroup
from controlplane.features.security_groups.services.groups import create_group
from controlplane.services.checks.findings import list_findings
from controlplane.services.cluster.cluster import finalize_upgrade
from controlplane.services.cluster.restore_review import confirm_restore
from controlplane.services.context import Scope
from controlplane.services.identity.tenants import NewTenant, create_tenant
from controlplane.services.resources.networks import NETWORKS
from controlplane.services.schemas.requests import AdoptOrder, CloudInit, MigrateOrder, VmOrder
from controlplane.services.schemas.restore_review import RestoreConfirmation
from controlplane.services.spec.vm_defaults import whole_vm
from controlplane.services.vm.adoption import adopt_domain
from controlplane.services.vm.clones import CloneOrder, clone_vm
from controlplane.services.vm.disks import NewSnapshot, revert_vm, take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vm_recovery import RecoveryOrder, recover_vms
from controlplane.services.vm.vms import act_on_vm, change_vm, create_vm, delete_vm
from controlplane.services.vm.volumes import (
    AttachOrder,
    NewVolume,
    attach_volume,
    create_volume,
    detach_volume,
)
from shared.derived.states import VmAction
from shared.errors import StateConflict, UpgradeUnfinished, ValidationFailed
from shared.model import NicSpec, Vm, VmPhase
from shared.parts.containers import ContainerPatch
from shared.parts.hardware import HardwareSpec
from shared.parts.quota_limits import Quota
from shared.parts.restores import NUMBERS_PER_S
from shared.parts.spec_parts import DiskSource, NewDisk
from shared.records.cloud_init import SealedSeed, owner_of
from shared.records.images import Image, ImageState
from shared.records.spec_patch import SpecParts
from shared.records.volumes import Volume
from tests.sim.bench import ADMIN
from tests.sim.components.ceph import CEPH_POOL, add_ceph_pool
from tests.sim.components.images import add_container_image, add_image, from_image
from tests.sim.observers.events import DeleteAsked
from tests.sim.recovery_bench import LAN, RecoveryBench, run
from tests.worlds.sim.node_loss import SHARED, confirm, lose
from tests.worlds.sim.undeletes import undelete

ENV = {"TOKEN": "secret"}
ON_LAN = (NicSpec(network="lan"),)


def settings_of(vm: Vm) -> Vm:
    """Return a record without the numbers and observations that a restore changes."""
    disks = replace(vm.disks, change=0)
    fields = {"updated_at": vm.created_at, "request_number": 0, "request": None, "disks": disks}
    return replace(vm, status=type(vm.status)(node=vm.status.node), **fields)


def test_vm_comes_back_whole_without_a_restart() -> None:
    async def story(bench: RecoveryBench) -> None:
        image_id = await add_image(bench.cluster)
        fields = {
            "cloud_init": CloudInit(user_data="#!/bin/sh\n"),
            "expiry": ExpiryOrder(for_s=900),
        }
        tpm = HardwareSpec(tpm=True)
        vm = await bench.create("db", fields, disks=(from_image(),), nics=ON_LAN, hardware=tpm)
        bench.node_of(vm).state.tpms.store_secret(vm.id, b"then")
        await bench.call(take_snapshot, "db", NewSnapshot(name="then"))
        bench.node_of(vm).state.tpms.store_secret(vm.id, b"now")
        await bench.call(create_volume, NewVolume(name="data", size_gib=1))
        await bench.call(attach_volume, "data", AttachOrder(vm="db"))
        await bench.call(migrate_vm, "db", MigrateOrder())
        await bench.call(change_vm, "db", VmPatch(protected=True, labels={"a": "b"}, expiry=None))
        await asyncio.sleep(5)
        before, guests = bench.vm("db"), bench.guests()
        home = bench.node_of(before)
        assert bench.holders(vm) == [home.name]
        home.crash_agent()
        home.start_agent()

        await bench.restore()
        assert bench.unrecorded() == ["db"]
        (planned,) = await bench.recover(dry_run=True)
        assert (planned.recovered, planned.phase) == (True, VmPhase.RUNNING)
        assert not bench.state.vms
        assert await bench.recover() == [planned]
        await asyncio.sleep(60)

        assert settings_of(bench.vm("db")) == settings_of(before)
        assert bench.vm("db").status.generation >= bench.state.cluster().epoch * NUMBERS_PER_S
        assert bench.vm("db").status.fault is None
        assert bench.vm("db").status.logs_on == before.status.logs_on != ()
        assert bench.guests() == guests
        assert (bench.unrecorded(), await bench.recover(), await bench.recover(vm.id)) == (
            [],
            [],
            [],
        )
        assert bench.state.find(Image, image_id).state is ImageState.READY
        assert bench.state.named(Volume, "data", "default").vm == vm.id
        await bench.call(migrate_vm, "db", MigrateOrder())
        await bench.call(act_on_vm, "db", VmAction.STOP)
        await bench.call(act_on_vm, "db", VmAction.START)
        node = bench.node_of(bench.vm("db"))
        assert node.state.tpms.read_secret(vm.id) == b"now"
        assert b"#!/bin/sh" in node.state.seeds[vm.id]
        await bench.call(detach_volume, "data")
        await bench.call(act_on_vm, "db", VmAction.STOP)
        await bench.call(revert_vm, "db", "then")
        await bench.call(act_on_vm, "db", VmAction.START)
        assert node.state.tpms.read_secret(vm.id) == b"then"

    run(story)


def test_stopped_vms_come_back_stopped_also_without_a_domain() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", hardware=HardwareSpec(tpm=True))
        bench.node_of(vm).state.tpms.store_secret(vm.id, b"key")
        await bench.call(act_on_vm, "db", VmAction.STOP)
        await bench.call(clone_vm, "db", CloneOrder(name="copy", start=False))
        await bench.call(migrate_vm, "db", MigrateOrder())

        await bench.restore()
        results = await bench.recover()
        await asyncio.sleep(30)

        assert [(r.name, r.phase, r.notes) for r in results] == [
            ("db", VmPhase.STOPPED, ()),
            ("copy", VmPhase.STOPPED, ()),
        ]
        assert not bench.guests()
        for name in ("db", "copy"):
            await bench.call(act_on_vm, name, VmAction.START)
            started = bench.vm(name)
            assert bench.node_of(started).state.tpms.read_secret(started.id) == b"key"

    run(story)


def test_addresses_macs_and_volumes_stay_reserved_until_the_recovery() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("old")
        await bench.call(create_volume, NewVolume(name="data", size_gib=1))
        await bench.back_up()
        vm = await bench.create("db", nics=ON_LAN)
        await bench.call(attach_volume, "data", AttachOrder(vm="db"))
        await asyncio.sleep(5)
        await bench.disaster.strike(bench.backup)
        await bench.until(bench.disaster.reports_recovery)
        with pytest.raises(ValidationFailed, match="until all nodes have reported"):
            await bench.create("early", nics=ON_LAN)
        with pytest.raises(StateConflict, match="not all nodes have reported"):
            await bench.recover()
        await bench.disaster.until_recovered()

        assert (await bench.create("next", nics=ON_LAN)).ports[0].address == "10.0.4.3/24"
        for same in ({"address": "10.0.4.2"}, {"mac": vm.ports[0].mac}):
            with pytest.raises(ValidationFailed, match="newer than the restored"):
                await bench.create("twin", nics=(NicSpec(network="lan", **same),))
        with pytest.raises(StateConflict, match="newer than the restored"):
            await bench.call(attach_volume, "data", AttachOrder(vm="old"))
        with pytest.raises(ValidationFailed, match="no node reports a VM 'dv'"):
            await bench.recover("db", "dv")
        await bench.recover("db")
        assert bench.vm("db").ports[0].address == "10.0.4.2/24"
        assert bench.state.named(Volume, "data", "default").vm == vm.id

    run(story)


def test_deleted_vm_of_the_backup_gives_up_its_name_and_address() -> None:
    async def story(bench: RecoveryBench) -> None:
        old = await bench.create("db", nics=ON_LAN)
        await bench.back_up()
        await bench.disaster.delete("db", purge=True)
        await asyncio.sleep(5)
        assert bench.holders(old) == []
        new = await bench.create("db", nics=ON_LAN)
        other = await bench.create("web")
        assert new.ports[0].address == old.ports[0].address

        await bench.restore()
        with pytest.raises(StateConflict, match="must not start"):
            await bench.call(act_on_vm, "db", VmAction.START)
        await bench.create("web")
        await bench.recover()

        assert (bench.vm("db").id, bench.vm("db").ports) == (new.id, new.ports)
        assert (bench.vm("db-old").id, bench.vm("db-old").ports[0].address) == (
            old.id,
            "10.0.4.3/24",
        )
        assert bench.vm("web-recovered").id == other.id

    run(story)


def test_missing_objects_are_named_and_can_be_created_again() -> None:
    async def create_tenant_and_network(bench: RecoveryBench, quota: Quota) -> None:
        bench.principal = ADMIN
        tenant = await bench.call(create_tenant, NewTenant(name="shop", quota=quota))
        await bench.call(NETWORKS.create, dmz)
        bench.principal = replace(ADMIN, scope=Scope(tenant.id))

    async def story(bench: RecoveryBench) -> None:
        await create_tenant_and_network(bench, Quota())
        await bench.call(create_group, NewSecurityGroup(name="web", allow=("tcp:80",)))
        nics = (NicSpec(network="dmz", groups=("web",)),)
        vm = await bench.create("db", {"cloud_init": CloudInit(user_data="#!/bin/sh\n")}, nics=nics)
        node = bench.node_of(vm)
        filters = node.state.firewalls_of(vm.id)

        await bench.restore()
        bench.principal = ADMIN
        (refused,) = await bench.recover()
        missing = [obstacle.partition(" is missing")[0] for obstacle in refused.obstacles]
        assert missing == ["its tenant 'shop'", "its security group 'web'", "its network 'dmz'"]
        assert "create web --allow tcp:80 --allow-out any)" in refused.obstacles[1]
        assert not refused.recovered
        assert not bench.state.vms
        await create_tenant_and_network(bench, Quota(memory_mib=128))
        assert len((await bench.recover())[0].obstacles) == 1
        await asyncio.sleep(60)
        assert node.state.firewalls_of(vm.id) == filters
        await bench.call(create_group, NewSecurityGroup(name="web", allow=("tcp:80",)))
        (result,) = await bench.recover()
        await asyncio.sleep(5)

        assert not result.obstacles
        assert result.notes == ("its tenant 'shop' exceeds its quota (novacron tenant quota)",)
        tenant = bench.principal.scope.tenant
        assert bench.vm("db").tenant == tenant != vm.tenant
        assert [f.inbound for f in node.state.firewalls_of(vm.id)] == [filters[0].inbound]
        seed = bench.state.find(SealedSeed, vm.seed)
        assert seed.sealed.startswith(owner_of(seed.id, tenant).encode())

    dmz = replace(LAN, name="dmz", subnet="10.0.5.0/24", gateway="10.0.5.1")
    run(story)


@pytest.mark.parametrize("is_new_node_lost", [False, True])
def test_stale_copy_after_an_ha_restart_starts_no_second_guest(is_new_node_lost: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        first = bench.node_of(await bench.create("db", disks=SHARED))
        await lose(bench, first)
        await bench.until(bench.guests)
        await bench.call(change_vm, "db", VmPatch(protected=True))
        await asyncio.sleep(5)
        second, guests = bench.node_of(bench.vm("db")), bench.guests()
        await bench.disaster.strike(bench.backup)
        first.boot()
        if is_new_node_lost:
            second.lose_power()
            await bench.until(bench.disaster.reports_recovery)
            await asyncio.sleep(30)
            await confirm(bench, second)
        await bench.disaster.until_recovered()

        (result,) = await bench.recover()
        await asyncio.sleep(60)

        if is_new_node_lost:
            assert "it stays stopped" in result.notes[0]
            assert not bench.guests()
        else:
            assert bench.guests() == guests
            assert bench.vm("db").protected
            assert bench.holders(bench.vm("db")) == [second.name]

    run(story, nodes=3)


def test_vm_that_was_migrating_is_recovered_where_it_runs() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db")
        await migrate_vm(bench.cluster.context(), ADMIN, "db", MigrateOrder())
        await bench.until(bench.on_the_move, look_s=0.001)
        await asyncio.sleep(0.2)
        assert len(bench.holders(vm)) == 2
        await bench.disaster.strike(bench.backup)
        await bench.disaster.until_recovered()
        ((_, node, _),) = guests = bench.guests()

        await bench.recover()
        await asyncio.sleep(60)

        assert bench.guests() == guests
        assert bench.holders(vm) == [bench.node_of(bench.vm("db")).name] == [node]

    run(story)


def test_deletion_that_had_begun_continues() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.call(NETWORKS.create, replace(LAN, name="dmz", subnet=None, gateway=None))
        vm = await bench.create("db", nics=(NicSpec(network="dmz"),))
        node = bench.node_of(vm)
        node.state.libvirtd_dies()
        bench.cluster.observe(DeleteAsked(vm.id))
        await delete_vm(bench.cluster.context(), ADMIN, "db", purge=True)
        await asyncio.sleep(5)
        node.crash_agent()
        await bench.disaster.strike(bench.backup)
        node.state.libvirtd_returns()
        node.start_agent()
        await bench.disaster.until_recovered()

        (result,) = await bench.recover()
        bench.cluster.observe(DeleteAsked(vm.id))
        await bench.until(lambda: not bench.state.vms and not bench.holders(vm))

        assert result.notes == ("it was being deleted, and the deletion continues",)
        assert not node.found().volumes

    run(story)


@pytest.mark.parametrize("network", ["lan", "dmz"])
def test_vm_that_was_being_deleted_keeps_its_nics_for_an_undelete(network: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.call(NETWORKS.create, replace(LAN, name="dmz", subnet=None, gateway=None))
        vm = await bench.create("db", nics=(NicSpec(network=network),))
        node = bench.node_of(vm)
        node.state.libvirtd_dies()
        bench.cluster.observe(DeleteAsked(vm.id))
        await delete_vm(bench.cluster.context(), ADMIN, "db")
        await asyncio.sleep(5)
        node.crash_agent()
        await bench.disaster.strike(bench.backup)
        node.state.libvirtd_returns()
        node.start_agent()
        await bench.disaster.until_recovered()

        (result,) = await bench.recover()
        bench.cluster.observe(DeleteAsked(vm.id))
        await bench.until(lambda: not bench.state.vms)
        await undelete(bench, vm)

        is_missing = network == "dmz"
        assert bench.vm("db").ports == (() if is_missing else vm.ports)
        assert any("without NICs" in note for note in result.notes) is is_missing

    run(story)


def test_second_restore_recovers_the_latest_record_with_higher_generations() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("db")
        await bench.create("waiting")
        await bench.restore()
        await bench.recover("db")
        await bench.call(change_vm, "db", VmPatch(name="orders"))
        await bench.call(migrate_vm, "orders", MigrateOrder())
        generation = bench.vm("orders").status.generation

        await bench.restore()

        assert [result.name for result in await bench.recover()] == ["orders", "waiting"]
        assert bench.vm("orders").status.generation > generation
        await bench.call(migrate_vm, "orders", MigrateOrder())

    run(story)


def test_copy_of_another_vm_is_not_accepted() -> None:
    async def story(bench: RecoveryBench) -> None:
        db, web = await bench.create("db"), await bench.create("web")
        await asyncio.sleep(5)
        bench.node_of(db).record_copies.files[db.id] = bench.node_of(web).record_copies.files[
            web.id
        ]

        await bench.restore()
        refused, recovered = await bench.recover()

        assert (refused.name, recovered.recovered) == (db.id, True)
        assert "no node has a readable copy" in refused.obstacles[0]

    run(story)


def test_adoption_of_an_own_domain_recovers_it() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", nics=ON_LAN)
        node = bench.node_of(vm)
        await bench.restore()

        await bench.call(adopt_domain, node.name, AdoptOrder(domain=vm.id, manage=True))

        assert settings_of(bench.vm("db")) == settings_of(vm)

    run(story)


@pytest.mark.parametrize("is_guarded", [True, False])
def test_address_of_a_domain_without_a_copy_is_not_assigned_again(is_guarded: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        dmz = replace(LAN, name="dmz", subnet="10.0.5.0/24", gateway="10.0.5.1", guarded=is_guarded)
        await bench.call(NETWORKS.create, dmz)
        await bench.back_up()
        nics = (NicSpec(network="dmz"),)
        vm = await bench.create("db", nics=nics)
        node = bench.node_of(vm)
        await bench.disaster.strike(bench.backup)
        node.crash_agent()
        node.record_copies.files.clear()
        node.start_agent()
        await bench.disaster.until_recovered()

        if not is_guarded:
            with pytest.raises(ValidationFailed, match="guest with an unknown address"):
                await bench.create("next", nics=nics)
            return
        assert (await bench.create("next", nics=nics)).ports[0].address == "10.0.5.3/24"
        assert (await bench.create("other", nics=ON_LAN)).ports[0].address == "10.0.4.2/24"
        await bench.call(adopt_domain, node.name, AdoptOrder(domain=vm.id, manage=True))
        await asyncio.sleep(60)
        assert not bench.unrecorded()
        assert (await bench.create("last", nics=nics)).ports[0].address == "10.0.5.4/24"

    run(story)


def test_vm_that_is_recovered_after_the_confirmation_expires_only_after_another() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("db", {"expiry": ExpiryOrder(for_s=60)})
        await bench.restore()
        await bench.call(confirm_restore, RestoreConfirmation())
        assert "vms_unrecorded" in [item.code for item in (await bench.call(list_findings)).items]

        await bench.recover()
        await asyncio.sleep(300)
        assert bench.guests()

        await bench.call(confirm_restore, RestoreConfirmation())
        await bench.until(lambda: not bench.guests())

    run(story)


def test_container_in_a_newer_ceph_pool_is_recovered_through_a_follower() -> None:
    async def story(bench: RecoveryBench) -> None:
        await add_ceph_pool(bench.cluster)
        for name in ("v1", "v2"):
            await add_container_image(bench.cluster, name)
        root = NewDisk(name="root", size_gib=1, pool=CEPH_POOL, source=DiskSource(image="v1"))
        spec = SpecParts(memory_mib=256, vcpus=1, disks=(root,), container=ContainerPatch(env=ENV))
        await bench.call(
            create_vm, whole_vm(bench.state, "default", VmOrder(name="c", spec=spec)).new
        )
        await bench.call(change_vm, "c", VmPatch(next_image="v2"))
        before, guests = bench.vm("c"), bench.guests()

        await bench.restore()
        assert f"pool {CEPH_POOL!r} is missing" in (await bench.recover())[0].obstacles[0]
        await add_ceph_pool(bench.cluster)
        await asyncio.sleep(5)
        replicas, leader = bench.cluster.replicas.values(), bench.cluster.leading()
        follower = next(replica for replica in replicas if replica.control_plane is not leader)
        request = recover_vms(follower.control_plane.context(), ADMIN, RecoveryOrder())
        await follower.process.spawn(request, "request")
        await asyncio.sleep(60)

        assert (settings_of(bench.vm("c")), bench.guests()) == (settings_of(before), guests)
        await bench.call(migrate_vm, "c", MigrateOrder())
        await bench.call(act_on_vm, "c", VmAction.STOP)
        await bench.call(act_on_vm, "c", VmAction.START)
        assert bench.vm("c").origins[0].image == before.next_image.id
        assert b"env=TOKEN=secret" in bench.node_of(bench.vm("c")).state.seeds[before.id]

    run(story, replicas=3)


def test_vm_from_before_an_upgrade_gets_a_copy_and_is_recovered_once_that_is_finalized() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("db", nics=ON_LAN)
        node = bench.node_of(vm)
        # As an agent of the previous release leaves its node.
        node.crash_agent()
        node.record_copies.files.clear()
        node.start_agent()

        await bench.restore()
        assert (await bench.create("next", nics=ON_LAN)).ports[0].address == "10.0.4.3/24"
        with pytest.raises(UpgradeUnfinished):
            await bench.recover()
        await bench.call(finalize_upgrade)
        await bench.recover()

        assert settings_of(bench.vm("db")) == settings_of(vm)

    run(story, schema_level=REVIEW_LEVEL - 1)
