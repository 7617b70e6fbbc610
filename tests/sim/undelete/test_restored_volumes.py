"""Deleted volumes, and those of deleted VMs, across restores of the control plane."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.features.undelete.services import requests
from controlplane.features.undelete.services.node_checks import UndeleteOrder
from controlplane.services.schemas.requests import (
    DeletionQuery,
    MigrateOrder,
)
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.volumes import (
    AttachOrder,
    NewVolume,
    attach_volume,
    create_volume,
    delete_volume,
    detach_volume,
)
from shared.records.deleted import Deleted
from shared.records.volumes import Volume
from tests.sim.recovery_bench import RecoveryBench, run
from tests.worlds.sim.node_loss import SHARED, lose
from tests.worlds.sim.undeletes import (
    TPM,
    delete,
    restore,
    restore_without,
    standing,
    undelete,
    write,
)


async def used_volume(bench: RecoveryBench, name: str) -> Volume:
    await bench.call(create_volume, NewVolume(name=name, size_gib=1))
    await bench.call(attach_volume, name, AttachOrder(vm="old"))
    await bench.call(detach_volume, name)
    return bench.state.named(Volume, name, "default")


def test_volumes_follow_their_deletions_and_undeletes() -> None:
    async def story(bench: RecoveryBench) -> None:
        old = await bench.create("old", disks=SHARED)
        names = ("stays", "idle", "of-old", "of-new", "later")
        volumes = {name: await used_volume(bench, name) for name in names}
        for name in names[:-1]:
            await bench.call(delete_volume, name, DeletionQuery())
        await asyncio.sleep(3)
        await bench.back_up()
        for name in ("idle", "of-old", "of-new"):
            await bench.call(requests.undelete_volume, name, UndeleteOrder())
        await bench.call(delete_volume, "later", DeletionQuery())
        new = await bench.create("new")
        await bench.call(attach_volume, "of-old", AttachOrder(vm="old"))
        await bench.call(attach_volume, "of-new", AttachOrder(vm="new"))

        await restore(bench)
        await bench.recover()

        found = {name: standing(bench, volume) for name, volume in volumes.items()}
        assert found == dict.fromkeys(names, "none") | {"stays": "confirmed", "idle": "doubted"}
        holders = [bench.state.find(Volume, volumes[name].id).vm for name in ("of-old", "of-new")]
        assert holders == [old.id, new.id]
        await bench.call(requests.undelete_volume, "idle", UndeleteOrder())
        for name in ("idle", "later"):
            await bench.call(attach_volume, name, AttachOrder(vm="old"))

    run(story, nodes=1)


def test_volume_that_an_earlier_restore_has_had_in_use_is_not_purged() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("old")
        volume = await used_volume(bench, "data")
        await bench.back_up()
        earlier = bench.backup
        await bench.call(delete_volume, "data", DeletionQuery())
        await asyncio.sleep(3)
        await bench.back_up()
        await bench.disaster.strike(earlier)
        await bench.disaster.until_recovered()
        await bench.call(attach_volume, "data", AttachOrder(vm="old"))
        await bench.call(detach_volume, "data")

        await restore(bench)

        assert standing(bench, volume) == "doubted"

    run(story, nodes=1)


@pytest.mark.parametrize("is_undeleted", [False, True])
def test_volume_of_a_vm_that_was_deleted_since_comes_back_with_it(is_undeleted: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("old", hardware=TPM)
        volume = await used_volume(bench, "data")
        await bench.call(attach_volume, "data", AttachOrder(vm="old"))
        await bench.back_up()
        await write(bench, vm, b"new")
        await delete(bench, vm)
        chain = bench.state.find(Volume, volume.id).files
        if is_undeleted:
            await undelete(bench, vm, start=False)

        await restore(bench)
        await (bench.recover() if is_undeleted else undelete(bench, vm, start=False))

        found = bench.state.find(Volume, volume.id)
        assert (found.vm, found.files) == (vm.id, chain)

    run(story, nodes=1)


@pytest.mark.parametrize("has_migrated", [False, True])
def test_local_volume_stays_on_its_node_when_another_has_taken_the_deleted_vm(
    has_migrated: bool,
) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("old", disks=SHARED)
        volume = await used_volume(bench, "data")
        await bench.call(attach_volume, "data", AttachOrder(vm="old"))
        await bench.back_up()
        if has_migrated:
            await bench.call(migrate_vm, "old", MigrateOrder())
        await delete(bench, vm)
        node_id = bench.state.find(Volume, volume.id).node
        await lose(bench, node := bench.cluster.nodes[bench.state.nodes[node_id].record.name])
        await bench.until(lambda: bench.state.find(Deleted, vm.id).node != node_id)
        await asyncio.sleep(3)

        await restore_without(bench, node)

        found = bench.state.find(Volume, volume.id)
        assert (found.vm, found.node) == (None, node_id)

    run(story)
