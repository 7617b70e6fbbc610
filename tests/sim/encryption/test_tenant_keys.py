"""Keys on their way to nodes: with a key server that fails, and across restores."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.features.encryption.port import KeyServers
from controlplane.features.encryption.reconcilers import CACHE_S, POLL_S
from controlplane.features.encryption.schemas import EncryptionOrder, KeyRequest, NewKey
from controlplane.features.encryption.services import keys as services
from controlplane.features.encryption.services.conversion import encrypt_vm
from controlplane.services.cluster.backups import back_up
from controlplane.services.context import Scope
from controlplane.services.history.operations import cancel_operation
from controlplane.services.identity.tenants import TENANTS, NewTenant
from controlplane.services.schemas.requests import MigrateOrder
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.disks import NewSnapshot, delete_snapshot, take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm
from controlplane.services.vm.volumes import AttachOrder, NewVolume, attach_volume, create_volume
from shared.derived.states import VmAction
from shared.derived.vm_properties import PLACED, condition, files_of
from shared.errors import StateConflict
from shared.model import DiskSpec, OperationState
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.volumes import Volume
from tests.sim.bench import ADMIN
from tests.sim.components.node import SHARED_POOL
from tests.sim.kept_backups import contents, write
from tests.sim.recovery_bench import RecoveryBench, run
from tests.worlds.api.key_server import TOKEN, URL, ModelKeyServers
from tests.worlds.sim.undeletes import delete, findings

LOCAL = NewKey(without_backup=True)
KMS = NewKey(kms=URL, token=TOKEN, without_backup=True)
TWO_DISKS = (DiskSpec(name="root", size_gib=1), DiskSpec(name="data", size_gib=1))


@pytest.fixture
def servers(monkeypatch: pytest.MonkeyPatch) -> ModelKeyServers:
    model = ModelKeyServers()
    monkeypatch.setattr(KeyServers, "post", lambda _, *request: model.post(*request))
    return model


async def holders(bench: RecoveryBench) -> list[str]:
    await asyncio.sleep(5)
    return [name for name, n in bench.cluster.nodes.items() if await n.state.storage.keys.held()]


async def start_waits(bench: RecoveryBench, name: str, why: str) -> None:
    await act_on_vm(bench.cluster.context(), ADMIN, name, VmAction.START)
    await asyncio.sleep(20)
    assert why in condition(bench.vm(name), PLACED).message
    assert not runs(bench, name)


def runs(bench: RecoveryBench, name: str) -> bool:
    return any(vm_id == bench.vm(name).id for vm_id, _, _ in bench.guests())


def test_only_the_node_of_a_disk_has_its_key() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.call(services.create_key, "default", LOCAL)
        assert await holders(bench) == []
        home = bench.node_of(await bench.create("db"))
        assert await holders(bench) == [home.name]
        await bench.call(migrate_vm, "db", MigrateOrder())
        assert await holders(bench) == [bench.node_of(bench.vm("db")).name] != [home.name]
        await delete(bench, bench.vm("db"))
        assert await holders(bench) == []

    run(story, nodes=3)


def test_unreachable_server_holds_starts_once_the_cache_has_expired(
    servers: ModelKeyServers,
) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.call(services.create_key, "default", KMS)
        for name in ("db", "web"):
            await bench.create(name)
        servers.is_sealed = True
        await asyncio.sleep(2 * POLL_S)
        assert "key_server_unreachable" in await findings(bench)
        for action in (VmAction.STOP, VmAction.START, VmAction.STOP):
            await bench.call(act_on_vm, "web", action)
        await asyncio.sleep(CACHE_S - 2 * POLL_S)
        await start_waits(bench, "web", "Vault is sealed")
        assert runs(bench, "db")
        assert await holders(bench)

        servers.is_sealed = False
        await bench.until(lambda: runs(bench, "web"), 30)

    run(story)


def test_refusal_makes_nodes_forget_the_key_and_stops_no_guest(servers: ModelKeyServers) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.call(services.create_key, "default", KMS)
        for name in ("db", "web"):
            await bench.create(name)
        await bench.call(act_on_vm, "web", VmAction.STOP)
        servers.tokens.clear()
        await asyncio.sleep(POLL_S + 5)
        assert await holders(bench) == []
        servers.is_down = True  # which takes no refusal back
        await start_waits(bench, "web", "permission denied")
        assert "key_refused" in await findings(bench)
        assert (await bench.call(services.get_key, "default")).running_vms == ("db",)
        assert runs(bench, "db")

        servers.is_down, servers.tokens = False, {"new"}
        await bench.call(services.set_key, "default", KeyRequest(token="new"))
        await bench.until(lambda: runs(bench, "web"), 30)

    run(story)


@pytest.mark.parametrize("request_", [LOCAL, KMS], ids=["local", "wrapped"])
def test_restored_control_plane_gets_a_later_key_back_from_a_node(
    servers: ModelKeyServers, request_: NewKey
) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("old", disks=TWO_DISKS)
        await bench.back_up()
        key = (await bench.call(services.create_key, "default", request_)).id
        await bench.call(encrypt_vm, "old", EncryptionOrder())
        await bench.create("new")

        await bench.restore()

        await bench.recover("new")
        await asyncio.sleep(10)
        assert bench.state.find(TenantKey, key) is not None
        assert "key_not_backed_up" in await findings(bench)
        for name in ("old", "new"):
            bench.node_of(bench.vm(name)).crash_agent()
            bench.node_of(bench.vm(name)).start_agent()
            for action in (VmAction.STOP, VmAction.START):
                await bench.call(act_on_vm, name, action)
        assert bench.vm("old").status.encrypted_disks == ("root", "data")

    run(story)


@pytest.mark.parametrize("is_restored", [False, True])
def test_new_disk_waits_for_a_backup_that_has_its_key(is_restored: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        earlier = await bench.call(back_up)
        await bench.call(services.create_key, "default", NewKey())
        assert [piece async for piece in earlier]
        with pytest.raises(StateConflict, match="no backup"):
            await bench.create("db")

        if is_restored:
            await bench.back_up()
            await bench.restore()
        else:
            assert [piece async for piece in await bench.call(back_up)]

        assert (await bench.create("db")).disks.keys

    run(story)


def test_restore_takes_the_newer_wrapping_from_a_node(servers: ModelKeyServers) -> None:
    async def story(bench: RecoveryBench) -> None:
        key = (await bench.call(services.create_key, "default", KMS)).id
        await bench.create("db")
        await bench.back_up()
        servers.tokens.add("new")
        await bench.call(services.set_key, "default", KeyRequest(kms=f"{URL}-2", token="new"))
        del servers.keys[URL]

        await bench.restore()

        await asyncio.sleep(POLL_S)
        assert bench.state.find(TenantKey, key).server.url == f"{URL}-2"
        for action in (VmAction.STOP, VmAction.START):
            await bench.call(act_on_vm, "db", action)

    run(story)


def test_cancelled_encryption_keeps_the_finished_disks_and_is_continued() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("db", disks=TWO_DISKS)
        await bench.call(services.create_key, "default", LOCAL)
        context = bench.cluster.context()
        asked = await encrypt_vm(context, ADMIN, "db", EncryptionOrder(mib_per_s=200))
        await bench.until(lambda: getattr(bench.vm("db").disks.move, "disk", "") == "data", 60)
        await cancel_operation(context, ADMIN, asked.id)
        assert (await bench.ended(asked)).state is OperationState.CANCELLED
        assert [entry.disk for entry in bench.vm("db").disks.keys] == ["root"]

        await bench.call(encrypt_vm, "db", EncryptionOrder())
        await bench.settled()
        assert not (await bench.call(services.get_key, "default")).in_clear

    run(story)


def test_key_follows_the_recovered_vm_of_a_tenant_that_the_backup_lacks() -> None:
    async def new_tenant(bench: RecoveryBench) -> None:
        bench.principal = ADMIN
        tenant = await bench.call(TENANTS.create, NewTenant(name="web"))
        bench.principal = replace(ADMIN, scope=Scope(tenant=tenant.id))

    async def story(bench: RecoveryBench) -> None:
        await new_tenant(bench)
        key = (await bench.call(services.create_key, "web", LOCAL)).id
        await bench.create("db")

        await bench.restore()

        await new_tenant(bench)
        with pytest.raises(StateConflict, match="recover its VMs first"):
            await bench.call(services.create_key, "web", LOCAL)
        await bench.recover("db")
        assert (await bench.create("new")).disks.key_of("root") == key

    run(story)


@pytest.mark.parametrize("is_stopped", [False, True], ids=["running", "stopped"])
@pytest.mark.parametrize("is_key_newer", [False, True], ids=["recorded key", "newer key"])
def test_restored_record_follows_an_encryption_and_a_migration(is_key_newer, is_stopped) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("db")
        await bench.back_up()
        key = (await bench.call(services.create_key, "default", LOCAL)).id
        if not is_key_newer:
            await bench.back_up()
        await bench.call(encrypt_vm, "db", EncryptionOrder())
        await bench.call(migrate_vm, "db", MigrateOrder())
        if is_stopped:
            await bench.call(act_on_vm, "db", VmAction.STOP)
        await asyncio.sleep(5)
        expected = bench.vm("db").disks.files

        await bench.restore()

        assert (bench.vm("db").disks.files, bench.vm("db").disks.key_of("root")) == (expected, key)
        await bench.call(act_on_vm, "db", VmAction.STOP)
        await bench.call(act_on_vm, "db", VmAction.START)

    run(story)


def test_restored_record_follows_an_encryption_and_a_later_move() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("db")
        await bench.call(take_snapshot, "db", NewSnapshot(name="s"))
        await bench.call(delete_snapshot, "db", "s")
        key = (await bench.call(services.create_key, "default", LOCAL)).id
        await bench.call(act_on_vm, "db", VmAction.STOP)
        await bench.back_up()
        await bench.call(encrypt_vm, "db", EncryptionOrder())
        await bench.call(move_disk, "db", "root", DiskMoveOrder(pool=SHARED_POOL))
        expected = bench.vm("db").disks.files

        await bench.restore()

        await bench.call(act_on_vm, "db", VmAction.START)
        assert (bench.vm("db").disks.files, bench.vm("db").disks.key_of("root")) == (expected, key)

    run(story)


@pytest.mark.parametrize("is_stopped", [False, True], ids=["running", "stopped"])
@pytest.mark.parametrize("is_recorded", [False, True], ids=["created", "attached"])
def test_newer_volume_keeps_its_key_after_a_restore(is_stopped: bool, is_recorded: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        node = bench.node_of(await bench.create("db"))
        await bench.back_up()
        volume = await bench.call(create_volume, NewVolume(name="data", size_gib=1))
        if is_recorded:
            await bench.back_up()
        key = (await bench.call(services.create_key, "default", LOCAL)).id
        await bench.call(attach_volume, "data", AttachOrder(vm="db"))
        write(node, bench.vm("db"), {1: 11})
        if is_stopped:
            await bench.call(act_on_vm, "db", VmAction.STOP)

        await bench.restore()

        await bench.until(lambda: runs(bench, "db"))
        for action in (VmAction.STOP, VmAction.START):
            await bench.call(act_on_vm, "db", action)
        vm = bench.vm("db")
        assert (vm.disks.key_of("data"), bench.state.find(Volume, volume.id).key) == (key, key)
        assert (vm.status.encrypted_disks, contents(node, vm)["data"]) == (("data",), {1: 11})

    run(story, nodes=1)


def test_own_file_in_clear_starts_no_guest_until_it_is_encrypted() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.call(services.create_key, "default", LOCAL)
        vm = await bench.create("db")
        await bench.call(act_on_vm, "db", VmAction.STOP)
        storage, (name,) = (
            bench.node_of(vm).state.storage,
            files_of(vm.id, vm.spec, vm.disks)[0].files,
        )
        storage.contents["default", name] = replace(storage.content("default", name), key="")
        await act_on_vm(bench.cluster.context(), ADMIN, "db", VmAction.START)
        await asyncio.sleep(10)
        assert (bench.vm("db").status.fault.code, runs(bench, "db")) == ("disk_in_clear", False)
        assert "disk_encryption_differs" in await findings(bench)

        await bench.call(act_on_vm, "db", VmAction.STOP)
        await bench.call(encrypt_vm, "db", EncryptionOrder())
        await bench.call(act_on_vm, "db", VmAction.START)
        await asyncio.sleep(10)
        assert "disk_encryption_differs" not in await findings(bench)

    run(story)
