"""Updates of container VMs among faults, migrations, snapshots, clones, standbys and restores."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.commands.vm.vm_patch import SpecPatch, VmPatch
from controlplane.crypto.seeds import values_in
from controlplane.features.encryption.schemas import DestructionOrder, NewKey
from controlplane.features.encryption.services.keys import create_key, destroy_key
from controlplane.reconcilers.cluster import recovery
from controlplane.services.schemas.requests import NewSnapshot, VmOrder
from controlplane.services.spec.vm_defaults import whole_vm
from controlplane.services.vm.clones import CloneOrder, clone_vm
from controlplane.services.vm.disks import revert_vm, take_snapshot
from controlplane.services.vm.vms import act_on_vm, change_vm, create_vm, delete_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import all_files, program_of, settings_hold
from shared.errors import StateConflict, Unavailable
from shared.model import Power
from shared.parts.containers import ContainerPatch, Mount
from shared.parts.spec_parts import DiskSource, NewDisk
from shared.records.spec_patch import SpecParts
from tests.sim.bench import ADMIN
from tests.sim.components.images import add_container_image
from tests.sim.components.node import SHARED_POOL
from tests.sim.disaster import Disaster
from tests.sim.observers.events import DeleteAsked
from tests.sim.standby_bench import run
from tests.worlds.sim.node_loss import lose


async def begin(bench, pool="default"):
    """Run ``web-1`` with the image v1 and some data, and let v2 wait for its next start."""
    await bench.cluster.start()
    await bench.cluster.until_ready()
    for name in ("v1", "v2"):
        await add_container_image(bench.cluster, name)
    root = NewDisk(name="root", size_gib=1, pool=pool, source=DiskSource(image="v1"))
    container = ContainerPatch(env={"A": "a"}, mounts=(Mount(disk="data", path="/data"),))
    disks = (root, NewDisk(name="data", size_gib=1, pool=pool))
    spec = SpecParts(vcpus=1, memory_mib=256, disks=disks, container=container)
    context = bench.cluster.context()
    new = whole_vm(context.state, "default", VmOrder(name="web-1", spec=spec)).new
    bench.vm_id = (await bench.succeeds(create_vm(context, ADMIN, new))).target
    bench.witness.write()
    await change_vm(context, ADMIN, "web-1", VmPatch(next_image="v2"))


def act(bench, action):
    return act_on_vm(bench.cluster.context(), ADMIN, "web-1", action)


async def is_updated(bench):
    await bench.until(lambda: bench.vm.next_image is None and program_of(bench.vm), 400)
    await bench.settled()
    vm = bench.vm
    assert (vm.spec.disks[0].source.image, vm.disks_before) == ("v2", None)
    assert "+" in bench.vm.disks.files[0].files[0]
    assert not any(
        file.name.endswith("-root.qcow2") for file in all_files(vm.id, vm.spec, vm.disks)
    )


@pytest.mark.parametrize("pool", ["default", SHARED_POOL])
@pytest.mark.parametrize("fault", ["node", "replica", "stop"])
@pytest.mark.parametrize("after_s", [0.02, 0.1, 1.0])
def test_update_survives_a_fault_in_its_start(pool, fault, after_s):
    async def story(bench):
        await begin(bench, pool)
        data = bench.data()[-1]
        for node in bench.cluster.nodes.values():
            node.state.storage.copying_s = 2.0
        await bench.succeeds(act(bench, VmAction.STOP))
        await act(bench, VmAction.START)
        await asyncio.sleep(after_s)
        if fault == "node":
            bench.node.lose_power()
            bench.node.boot()
        elif fault == "replica":
            (replica,) = bench.cluster.replicas.values()
            replica.crash()
            replica.start()
        else:
            await bench.succeeds(act(bench, VmAction.STOP))
            await asyncio.sleep(20)
            await bench.succeeds(act(bench, VmAction.START))
        await is_updated(bench)
        assert bench.data()[-1] == data

    run(story, nodes=2)


def test_vm_whose_update_fails_for_a_lost_disk_can_be_deleted():
    async def story(bench):
        await begin(bench)
        context, storage = bench.cluster.context(), bench.node.state.storage
        await bench.succeeds(take_snapshot(context, ADMIN, "web-1", NewSnapshot(name="before")))
        await bench.succeeds(act(bench, VmAction.STOP))
        for name in reversed(bench.vm.disks.files[1].files):
            storage.delete_volume("default", name)
        await act(bench, VmAction.START)
        await asyncio.sleep(30)
        bench.cluster.observe(DeleteAsked(bench.vm_id))
        await bench.succeeds(delete_vm(context, ADMIN, "web-1"))
        await bench.purge(bench.vm_id)
        assert not [name for name in storage.pool("default") if bench.vm_id in name]

    run(story)


@pytest.mark.parametrize("is_leaving", [False, True])
def test_next_root_disk_is_never_in_clear_once_the_tenant_has_a_key(is_leaving):
    async def story(bench):
        await begin(bench)
        context, data = bench.cluster.context(), bench.data()[-1]
        key = await create_key(context, ADMIN, "default", NewKey(without_backup=True))
        if is_leaving:
            await destroy_key(context, ADMIN, "default", DestructionOrder(confirm="default"))
        for action in (VmAction.STOP, VmAction.START):
            await bench.succeeds(act(bench, action))
        if is_leaving:
            assert (bench.vm.spec.disks[0].source.image, bench.vm.disks.keys) == ("v1", ())
            return
        await is_updated(bench)
        assert (bench.vm.disks.key_of("root"), bench.data()[-1]) == (key.id, data)
        assert bench.vm.status.encrypted_disks == ("root",)

    run(story)


def test_ha_restart_applies_the_next_image():
    async def story(bench):
        await begin(bench, SHARED_POOL)
        data, lost = bench.data()[-1], bench.node
        await lose(bench, lost)
        await bench.until_running_beside(lost, 100)
        lost.boot()
        await is_updated(bench)
        assert bench.data()[-1] == data

    run(story)


def test_snapshot_from_before_an_update_reverts_the_data_and_moves_with_its_vm():
    async def story(bench):
        await begin(bench)
        context, data = bench.cluster.context(), bench.data()[-1]
        await bench.succeeds(take_snapshot(context, ADMIN, "web-1", NewSnapshot(name="before")))
        for action in (VmAction.STOP, VmAction.START):
            await bench.succeeds(act(bench, action))
        await is_updated(bench)
        bench.witness.write()
        await bench.succeeds(bench.migrate())
        assert bench.vm.origins[0].image in bench.node.state.storage.over.values()
        await bench.succeeds(act(bench, VmAction.STOP))
        await bench.succeeds(revert_vm(context, ADMIN, "web-1", "before"))
        await bench.succeeds(act(bench, VmAction.START))
        assert bench.data()[-1] == data
        await bench.settled()

    run(story)


def test_updated_vm_is_cloned_with_its_environment_and_starts_from_its_standby():
    async def story(bench):
        await begin(bench)
        await bench.add_standby()
        await bench.next_copy()
        await bench.succeeds(act(bench, VmAction.STOP))
        await act(bench, VmAction.START)
        await bench.until(lambda: bench.node.found().running)
        bench.witness.write()
        await is_updated(bench)
        context = bench.cluster.context()
        cloned = await bench.succeeds(clone_vm(context, ADMIN, "web-1", CloneOrder(name="twin")))
        seed = bench.replay.vms[cloned.target].seed
        assert values_in(context.state, context.encryptor, seed) == {"A": "a"}
        await bench.next_copy()
        copied = bench.data()
        await bench.lose_node()
        await bench.start_from()
        assert bench.data() == copied

    run(story)


@pytest.mark.parametrize("env", ["a", "changed"])
def test_old_image_of_a_standby_copy_never_runs_with_the_new_settings(env):
    async def story(bench):
        await begin(bench)
        await bench.add_standby(every_s=3600)
        await bench.until(lambda: bench.copies)
        old = bench.copies[0]
        moved = ContainerPatch(env={"A": env}, mounts=(Mount(disk="data", path="/new"),))
        patch = VmPatch(spec=SpecPatch(container=moved))
        await change_vm(bench.cluster.context(), ADMIN, "web-1", patch)
        for action in (VmAction.STOP, VmAction.START):
            await bench.succeeds(act(bench, action))
        await is_updated(bench)
        await bench.lose_node()

        await bench.start_from(old)

        await asyncio.sleep(30)
        assert [mount.path for mount in bench.vm.spec.container.mounts] == ["/data"]
        assert bool(bench.node.found().running) == (env == "a")
        if env != "a":
            await bench.succeeds(act(bench, VmAction.START))

    run(story)


NEW_MOUNTS = (Mount(disk="data", path="/new"),)


async def restore_to_before_an_update(bench, *, runs, image="v2"):
    """Restore a backup with v1 and its settings, while the node has another image."""
    await begin(bench)
    context, disaster = bench.cluster.context(), Disaster(bench)
    await change_vm(context, ADMIN, "web-1", VmPatch(next_image=None))
    await bench.succeeds(take_snapshot(context, ADMIN, "web-1", NewSnapshot(name="before")))
    backup = await disaster.back_up()
    if image != "v2":
        await add_container_image(bench.cluster, image)
    await update(bench, image)
    await bench.succeeds(take_snapshot(context, ADMIN, "web-1", NewSnapshot(name="after")))
    if not runs:
        await bench.succeeds(act(bench, VmAction.STOP))
    await asyncio.sleep(5)
    await disaster.strike(backup)
    await disaster.until_recovered()
    await asyncio.sleep(60)


async def update(bench, image):
    moved = ContainerPatch(env={"A": "new"}, mounts=NEW_MOUNTS)
    patch = VmPatch(next_image=image, spec=SpecPatch(container=moved))
    await change_vm(bench.cluster.context(), ADMIN, "web-1", patch)
    if bench.vm.spec.power is Power.RUNNING:
        await bench.succeeds(act(bench, VmAction.STOP))
    await bench.succeeds(act(bench, VmAction.START))
    await bench.settled()


def is_running_with_new_settings(bench):
    seed = bench.node.state.seeds[bench.vm.domain_name]
    return bool(bench.node.found().running) and b" /new\0" in seed and b"A=new\0" in seed


@pytest.mark.parametrize("image", ["v2", "newer-than-the-backup"])
@pytest.mark.parametrize("runs", [True, False])
def test_image_keeps_its_settings_after_a_restore_of_the_control_plane(runs, image):
    async def story(bench):
        await restore_to_before_an_update(bench, runs=runs, image=image)
        assert is_running_with_new_settings(bench)

        if image == "v2":  # No other node can get an image without a record.
            await bench.succeeds(bench.migrate())
        for action in (VmAction.STOP, VmAction.START):
            await bench.succeeds(act(bench, action))

        assert is_running_with_new_settings(bench)

    run(story)


@pytest.mark.parametrize("runs", [True, False])
def test_image_with_unknown_settings_starts_only_after_an_update(runs, monkeypatch):
    def unreadable(*_):
        raise Unavailable("the key is lost")

    monkeypatch.setattr(recovery, "open_copy", unreadable)

    async def story(bench):
        await restore_to_before_an_update(bench, runs=runs)
        assert bool(bench.node.found().running) == runs
        if runs:
            with pytest.raises(StateConflict, match="--image"):
                await bench.migrate()
            bench.node.lose_power()
            bench.node.boot()
            await asyncio.sleep(60)
            assert not bench.node.found().running
            await bench.succeeds(act(bench, VmAction.STOP))
        with pytest.raises(StateConflict, match="vm set web-1 --image"):
            await act(bench, VmAction.START)

        await update(bench, "v2")

        assert is_running_with_new_settings(bench)
        assert not settings_hold(bench.vm)

    run(story)
