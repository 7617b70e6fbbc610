"""Tests deleted VMs in a whole cluster: they return with all that they had, whatever fails."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from controlplane.commands.cluster.settings import SettingsPatch
from controlplane.commands.expiry import ExpiryOrder
from controlplane.commands.resources.images import DeleteImage
from controlplane.features.backups.schemas import BackupQuery, NewBackup
from controlplane.features.backups.services.backup_list import list_backups
from controlplane.features.backups.services.backup_requests import back_up_vm
from controlplane.features.undelete import rules
from controlplane.features.undelete.services.node_checks import UndeleteOrder
from controlplane.features.undelete.services.requests import purge_vm, undelete_vm
from controlplane.services.cluster.settings import change_settings
from controlplane.services.identity.shares import ShareOrder, set_share
from controlplane.services.schemas.requests import CloudInit, DryRunQuery, NewVm
from controlplane.services.vm.vms import create_vm
from shared.derived.states import VmAction, vm_phase
from shared.errors import NovacronError
from shared.model import BootSpec, DiskSpec, Firmware, VmPhase, VmSpec
from shared.parts.attachments import PoolFile
from shared.parts.cluster.settings import DeletedVmPatch
from shared.parts.hardware import HardwareSpec
from shared.records.deleted import Deleted, KeptImage
from shared.records.identity import Share
from shared.records.images import Image
from tests.sim.bench import ADMIN
from tests.sim.client import Client, use
from tests.sim.components.images import add_image, from_image
from tests.sim.components.process import adopt_by_context
from tests.sim.group_bench import GroupBench
from tests.sim.kept_backups import write
from tests.sim.observers.events import DeleteAsked, SimEvent
from tests.sim.observers.undelete_witness import UndeleteWitness
from tests.sim.virtual_loop import run_virtual, true_time_s
from tests.sim.workloads.backups import TARGETS, add_vault
from tests.sim.workloads.people import call
from tests.worlds.sim.clones import BEFORE, DISKS, LATER, act, has, snapshot, succeeds
from tests.worlds.sim.node_loss import SHARED, lose

NAME = "web-1"
KEEP_S, DAY_S = 200, 86_400
ORDER = UndeleteOrder()


class Story(GroupBench):
    """At the first start after an undelete, a witness compares disks, TPM and UEFI variables."""

    def __init__(self, **settings: Any) -> None:
        self.outcomes = Counter[str]()
        self.witness: UndeleteWitness | None = None
        super().__init__(**settings)
        replay = self.judge.replay
        self.witness = UndeleteWitness(self.cluster, replay, self.outcomes, reads_firmware=True)
        self.client = Client(self.cluster, replay, random.Random(1))
        self.kept = replay.kept.records

    def observe(self, event: SimEvent) -> None:
        super().observe(event)
        if self.witness is not None:
            self.witness.take(event)

    async def create(
        self, name: str = NAME, disks: tuple[DiskSpec, ...] = DISKS, **fields: Any
    ) -> str:
        """Return the id of a VM whose guest has written to its disks, its TPM and its NVRAM."""
        boot, tpm = BootSpec(firmware=Firmware.UEFI, kernel="tiny-kernel"), HardwareSpec(tpm=True)
        spec = VmSpec(vcpus=1, memory_mib=256, boot=boot, disks=disks, hardware=tpm)
        new = NewVm(name=name, spec=spec, cloud_init=CloudInit(user_data="#cloud-config"), **fields)
        await succeeds(self, await create_vm(self.cluster.context(), ADMIN, new))
        node, vm = self.node_of(name), self.vm(name)
        write(node, vm, BEFORE)
        node.state.tpms.store_secret(vm.domain_name, b"secret")
        node.state.uefi_variables[vm.domain_name] += b"entry "
        return vm.id

    async def delete(self, vm_id: str) -> Deleted:
        await self.client.delete(vm_id)
        await self.until(lambda: vm_id in self.kept)
        return self.kept[vm_id]

    async def undelete(self, vm_id: str) -> None:
        await succeeds(self, await undelete_vm(self.cluster.context(), ADMIN, vm_id, ORDER))

    async def starts_as_it_was(self, name: str = NAME) -> None:
        compared = self.outcomes["undeleted VM compared"]
        await asyncio.sleep(5)
        assert vm_phase(self.vm(name)) is VmPhase.STOPPED
        await act(self, VmAction.START, name)
        assert self.outcomes["undeleted VM compared"] == compared + 1

    def files(self) -> set[str]:
        found = [node.found() for node in self.cluster.nodes.values()]
        return {name for node in found for name in (*node.volumes, *node.shared_volumes)}

    async def is_empty(self) -> None:
        await self.until(lambda: not (self.kept or self.judge.replay.vms))
        assert not self.files()
        assert not self.judge.replay.kept.secrets


def play(story: Callable[[Story], Awaitable[None]], begins: bool = True, **settings: Any) -> None:
    async def main() -> None:
        bench = Story(**{"nodes": 2, **settings})
        try:
            if begins:
                await bench.cluster.start()
                await bench.cluster.until_ready()
            await story(bench)
            await bench.settled()
        finally:
            await bench.cluster.stop()

    run_virtual(main(), adopt_by_context)


def test_a_deleted_image_stays_for_a_deleted_vm_and_goes_with_its_purge() -> None:
    async def story(bench: Story) -> None:
        context, replicas = bench.cluster.context(), bench.cluster.replicas.values()
        image_id = await add_image(bench.cluster)
        vm_id = await bench.create(disks=(from_image(),))

        async def delete_both() -> None:
            await bench.delete(vm_id)
            await bench.until(lambda: vm_id not in context.state.vms)
            await context.execute(DeleteImage(image_id=image_id, by=ADMIN.author))
            await asyncio.sleep(20)
            assert not context.state.images
            assert all(image_id in replica.images.ids() for replica in replicas)

        await delete_both()
        await add_image(bench.cluster)  # It takes the name.
        await bench.undelete(vm_id)
        await bench.starts_as_it_was()
        assert [origin.image for origin in bench.vm(NAME).origins] == [image_id]
        assert context.state.find(Image, image_id).superseded
        assert context.state.find(Share, image_id).tenants == ()

        (newer,) = context.state.images.keys() - {image_id}
        await context.execute(DeleteImage(image_id=newer, by=ADMIN.author))
        await delete_both()
        await bench.purge(vm_id)
        await bench.until(lambda: not any(replica.images.ids() for replica in replicas))
        assert not context.state.count(KeptImage)

    play(story)


def test_a_vm_that_a_person_deleted_returns_with_its_snapshot_and_its_last_writes() -> None:
    async def story(bench: Story) -> None:
        vm_id = await bench.create()
        await snapshot(bench, "before")
        write(bench.node_of(NAME), bench.vm(NAME), LATER)
        assert not (await bench.delete(vm_id)).deletion.is_automatic
        await bench.undelete(vm_id)
        await bench.starts_as_it_was()
        assert has(bench, NAME, BEFORE | LATER)
        await act(bench, VmAction.STOP)
        await bench.client.revert(vm_id, "before")
        await act(bench, VmAction.START)
        assert has(bench, NAME, BEFORE)
        assert bench.node_of(NAME).state.tpms.read_secret(vm_id) == b"secret"

    play(story)


def test_a_member_that_its_group_deleted_returns_outside_the_group() -> None:
    async def story(bench: Story) -> None:
        await bench.begin_ready(count=2)
        for member in bench.members():
            write(bench.node_of(member.name), member, BEFORE)
        await bench.change(count=1)
        await bench.until(lambda: bench.kept and len(bench.members()) == 1)
        (deleted,) = bench.kept.values()
        assert (deleted.deletion.by, deleted.deletion.is_automatic) == ("group web", True)
        await bench.undelete(deleted.id)
        await bench.starts_as_it_was(deleted.name)
        await asyncio.sleep(60)
        assert has(bench, deleted.name, BEFORE)
        assert deleted.name not in bench.names()

    play(story, begins=False)


def test_a_vm_that_has_expired_returns_and_does_not_expire_again() -> None:
    async def story(bench: Story) -> None:
        vm_id = await bench.create(expiry=ExpiryOrder(for_s=60, keep_s=60))
        bench.observe(DeleteAsked(vm_id))
        await bench.until(lambda: vm_id in bench.kept)
        assert bench.kept[vm_id].deletion.by == "expiry"
        await bench.undelete(vm_id)
        await bench.starts_as_it_was()
        await asyncio.sleep(150)
        assert vm_phase(bench.vm(NAME)) is VmPhase.RUNNING

    play(story)


def test_local_disks_on_a_node_that_is_off_return_with_that_node() -> None:
    async def story(bench: Story) -> None:
        vm_id, node = await bench.create(), bench.node_of(NAME)
        await lose(bench, node)
        await bench.delete(vm_id)
        with pytest.raises(NovacronError, match="cannot be undeleted until"):
            await bench.undelete(vm_id)
        node.boot()
        await bench.settled()
        await bench.undelete(vm_id)
        await bench.starts_as_it_was()
        assert has(bench, NAME, BEFORE)
        assert node.state.tpms.read_secret(vm_id) == b"secret"
        assert b"entry" in node.state.uefi_variables[vm_id]

    play(story)


def test_another_node_purges_the_shared_disk_of_a_vm_whose_node_is_off() -> None:
    async def story(bench: Story) -> None:
        vm_id, node = await bench.create(), bench.node_of(NAME)
        (other,) = (other for other in bench.cluster.nodes.values() if other is not node)
        await lose(bench, node)
        await bench.delete(vm_id)
        await bench.until(lambda: other.state.space.reclaimable)
        assert other.found().shared_volumes
        await purge_vm(bench.cluster.context(), ADMIN, vm_id, DryRunQuery())
        await bench.until(
            lambda: not (other.found().shared_volumes or other.state.space.reclaimable)
        )
        assert vm_id in bench.kept
        node.boot()
        await bench.is_empty()

    play(story)


def test_shared_disks_of_a_node_that_is_off_return_on_another_node() -> None:
    async def story(bench: Story) -> None:
        vm_id, node = await bench.create(disks=SHARED), bench.node_of(NAME)
        # The other node remembers a migration that was cancelled.
        migration = await bench.migrate()
        await bench.until(bench.on_the_move, look_s=0.001)
        await bench.client.cancel(migration.id)
        await asyncio.sleep(20)  # The leader gets the TPM state.
        assert bench.node_of(NAME) is node
        node.lose_power()
        await bench.client.delete(vm_id)
        assert vm_id not in bench.kept  # Nothing has proven that its guest has ended.
        await lose(bench, node)
        await bench.until(lambda: vm_id in bench.kept and bench.kept[vm_id].used_bytes)
        await bench.undelete(vm_id)
        await bench.starts_as_it_was()
        node.boot()
        await bench.settled()
        assert bench.node_of(NAME) is not node
        assert has(bench, NAME, BEFORE)
        assert bench.node_of(NAME).state.tpms.read_secret(vm_id) == b"secret"

    play(story)


def test_shared_disks_pass_to_a_node_that_their_tenant_may_use() -> None:
    async def story(bench: Story) -> None:
        vm_id, node = await bench.create(disks=SHARED), bench.node_of(NAME)
        *reserved, free = sorted(bench.cluster.nodes.keys() - {node.name})
        for name in reserved:
            await set_share(bench.cluster.context(), ADMIN, "node", name, ShareOrder(tenants=()))
        await bench.delete(vm_id)
        await lose(bench, node)
        await asyncio.sleep(10)
        await bench.undelete(vm_id)
        assert bench.places()[NAME] == free
        node.boot()

    play(story, nodes=5)


def test_shared_disks_stay_with_the_node_that_knows_another_tools_file() -> None:
    async def story(bench: Story) -> None:
        vm_id, node = await bench.create(disks=SHARED), bench.node_of(NAME)
        node.state.storage.pool("default")["theirs"] = 1
        node.state.domains[vm_id].disks["vda"] = PoolFile(pool="default", name="theirs")
        own = (await bench.delete(vm_id)).node
        await lose(bench, node)
        await asyncio.sleep(10)
        assert bench.kept[vm_id].node == own

        await purge_vm(bench.cluster.context(), ADMIN, vm_id, DryRunQuery())
        await bench.until(lambda: vm_id not in bench.kept)
        del node.state.storage.pool("default")["theirs"]
        node.boot()

    play(story)


@pytest.mark.parametrize(
    "effects", [(1, 3, 6), pytest.param((2, 4, 5, *range(7, 16)), marks=pytest.mark.long)]
)
@pytest.mark.parametrize("victim", ["leader", "agent"])
def test_a_deletion_an_undelete_and_a_purge_survive_a_kill(
    victim: str, effects: tuple[int, ...]
) -> None:
    async def story(bench: Story) -> None:
        (replica,), (node,) = bench.cluster.replicas.values(), bench.cluster.nodes.values()
        part = replica if victim == "leader" else node

        async def kill_in(step: Callable[[], Awaitable[Any]], count: int) -> None:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(step())
                with suppress(TimeoutError):
                    await asyncio.wait_for(part.process.alive_until(count), 5)
                replica.crash() if victim == "leader" else node.crash_agent()
                replica.start() if victim == "leader" else node.start_agent()
            await bench.cluster.until_ready()

        for count in effects:
            vm_id = await bench.create()
            await kill_in(partial(bench.client.delete, vm_id), count)
            await bench.delete(vm_id)
            undelete = use(undelete_vm, vm_id, ORDER)
            await kill_in(partial(bench.client.request, "undelete", undelete), count)
            if vm_id in bench.kept:
                await bench.undelete(vm_id)
            await bench.starts_as_it_was()
            await bench.delete(vm_id)
            purge = partial(bench.client.attempt, "purge", call(purge_vm, vm_id, DryRunQuery()))
            await kill_in(purge, count)
            await purge()
            await bench.is_empty()

    play(story, nodes=1)


def test_neither_changes_of_leader_nor_a_jump_of_all_clocks_shorten_the_retention() -> None:
    async def story(bench: Story) -> None:
        patch = SettingsPatch(deleted_vms=DeletedVmPatch(keep_s=KEEP_S))
        await change_settings(bench.cluster.context(), ADMIN, patch)
        await bench.delete(await bench.create())
        end_s = true_time_s() + KEEP_S
        bench.cluster.skip(30 * DAY_S)
        # No leader lasts for the whole retention.
        while true_time_s() < end_s - 70:
            await asyncio.sleep(70)
            await bench.change_leader()
        await asyncio.sleep(end_s - 2 - true_time_s())
        assert len(bench.files()) == len(DISKS)
        await bench.is_empty()

    play(story, nodes=1)


def test_the_oldest_is_purged_beyond_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(bench: Story) -> None:
        ids = [(await bench.delete(await bench.create())).id for _ in range(3)]
        await bench.until(lambda: len(bench.kept) == 2)
        assert {name.rpartition("-")[0] for name in bench.files()} == {*bench.kept} == {*ids[1:]}

    monkeypatch.setattr(rules, "KEPT_MAX", 2)
    play(story, nodes=1)


def test_its_backups_belong_to_it_again_and_the_next_one_is_right() -> None:
    async def story(bench: Story) -> None:
        async def back_up() -> None:
            order = NewBackup(target=TARGETS[0])
            await succeeds(bench, await back_up_vm(bench.cluster.context(), ADMIN, vm_id, order))

        vault, vm_id = await add_vault(bench.cluster), await bench.create()
        await back_up()
        write(bench.node_of(NAME), bench.vm(NAME), LATER)
        await bench.delete(vm_id)
        await bench.undelete(vm_id)
        await bench.starts_as_it_was()
        write(bench.node_of(NAME), bench.vm(NAME), {3: 30})
        await back_up()
        listed = await list_backups(bench.cluster.context(), ADMIN, BackupQuery(vm=NAME))
        assert [backup.vm for backup in listed.items] == [vm_id, vm_id]
        assert not vault.wrong

    play(story, nodes=1, backups=True)
