"""A tenant's key through the API: its creation, server and destruction, and what it refuses."""

from __future__ import annotations

import base64
from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.cluster import RecordBackup
from controlplane.commands.cluster.found_keys import RecoverKey
from controlplane.commands.cluster.recover_volume import RecoverVolume
from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.disk_keys import last_key_number
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.commands.vm.reports import ObserveVm
from controlplane.crypto.encryption import tenant_secret
from controlplane.features.encryption.commands.keys import DestroyKey
from controlplane.features.encryption.port import KeyServers
from shared.errors import StateConflict
from shared.journals.peers import Counterpart, Transit, TransitStage
from shared.messages.protocol import VmReport
from shared.model import DEFAULT_TENANT, ObservedPower, Record, Vm
from shared.parts.attachments import DiskState, VmSnapshot
from shared.parts.deletion import Deletion
from shared.parts.disk_moves import DiskMove
from shared.parts.encryption.disk_keys import DiskKey
from shared.parts.expiry import Retention
from shared.parts.restores import Restored, UnrecordedVm
from shared.records.deleted import Deleted, PurgeCause
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.identity import WHOLE_CLUSTER, Role
from shared.records.standbys import StandbyCopy, StandbyDisk, StandbySeries
from shared.records.volumes import Volume
from shared.runtime.codec import pack
from tests.worlds.api.key_server import TOKEN, URL, ModelKeyServers
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import BORN, SYSTEM, World

KEY = "tenants/default/key"
KMS = {"kms": URL, "token": f"{TOKEN}\n"}
AT_ONCE = {"without_backup": True}
WEEK = timedelta(days=7)


class KeyWorld(World):
    def __init__(self) -> None:
        super().__init__()
        self.limit_requests()
        self.context.ports[KeyServers] = self.servers = ModelKeyServers()
        self.node = self.join("n1")

    @property
    def stored(self) -> TenantKey:
        return max((stored.record for stored in self.state.all_of(TenantKey)), key=lambda k: k.id)

    def put(self, record: Record, **changes: Any) -> None:
        self.state.put(replace(record, **changes), self.state.revision)

    async def vm(self, name: str) -> Vm:
        disks = [{"name": "root", "size_gib": 1}]
        spec = {"vcpus": 1, "memory_mib": 64, "disks": disks, "boot": {"kernel": "tiny-kernel"}}
        vm_id = (await self.call("POST vms", {"name": name, "spec": spec}))["target"]
        self.run(vm_id, self.node)
        return self.state.vms[vm_id].record

    def report(self, vm: Vm, key: str) -> Vm:
        """Report a running VM, whose disk's headers name a key."""
        report = VmReport(
            vm_id=vm.id,
            generation=1,
            power=ObservedPower.RUNNING,
            permit_used=True,
            disk_keys=(DiskKey("root", key),),
        )
        self.apply(ObserveVm(node_id=self.node, report=report, by=SYSTEM))
        return self.state.vms[vm.id].record

    async def destroy(self, status: int = 0) -> Any:
        return await self.call(f"POST {KEY}/actions/destroy", {"confirm": "default"}, status)

    async def findings(self) -> dict[str, str]:
        self.clock.at += timedelta(minutes=1)
        found = (await self.call("GET findings"))["items"]
        return {
            f["code"]: f["verdict"] for f in found if f["code"].startswith(("key_", "disk_enc"))
        }

    def restore_cluster(self) -> None:
        restored = Restored(at=BORN, backup_at=BORN, recovering=False)
        self.put(self.state.cluster(), epoch=2, restored=restored)
        node = self.state.nodes[self.node].record
        self.put(node, recovery=replace(node.recovery, told=2))


@pytest.fixture
def world() -> KeyWorld:
    return KeyWorld()


async def test_new_disks_get_the_key_and_older_ones_are_listed(world: KeyWorld) -> None:
    old = await world.vm("old")
    await world.call(f"GET {KEY}", status=404)
    key = (await world.call(f"POST {KEY}", AT_ONCE, 201))["id"]
    new, volume = (
        await world.vm("new"),
        await world.call("POST volumes", {"name": "v", "size_gib": 1}),
    )

    assert (old.disks.key_of("root"), new.disks.key_of("root")) == ("", key)
    assert (world.state.find(Volume, volume["id"]).key, volume["encrypted"]) == (key, True)
    view = await world.call(f"GET {KEY}")
    assert [(item["name"], item["disks"]) for item in view["in_clear"]] == [("old", ["root"])]
    assert (view["encrypted_vms"], view["encrypted_volumes"], view["running_vms"]) == (
        1,
        1,
        ["new"],
    )
    assert "never replaced" in (await world.call(f"POST {KEY}", AT_ONCE, 409))["detail"]


@pytest.mark.parametrize("body", [{}, KMS], ids=["local", "wrapped"])
async def test_no_secret_is_in_a_record_or_an_answer(world: KeyWorld, body: dict[str, str]) -> None:
    answer = await world.call(f"POST {KEY}", body, **{"Idempotency-Key": "once"})
    assert await world.call(f"POST {KEY}", body, **{"Idempotency-Key": "once"}) == answer
    secrets = [tenant_secret(world.context.encryptor, world.stored)]
    secrets += (
        base64.b64decode(text).decode() for text in world.servers.keys.get(URL, {}).values()
    )
    records = [world.state.find(kind, record_id) for kind, record_id in world.state.record_ids()]
    everything = pack([answer, records, list(world.state.history.values())])
    assert len(secrets[-1]) == 64
    assert not any(secret.encode() in everything for secret in secrets)


async def test_key_needs_a_finalized_upgrade_and_sealing_keys(world: KeyWorld) -> None:
    sealing, world.context = world.context, replace(world.context, encryptor=None)
    assert "sealing.keys" in (await world.call(f"POST {KEY}", AT_ONCE, 503))["detail"]
    world.context = sealing
    world.put(world.state.cluster(), schema_level=TOPOLOGY_LEVEL)
    assert (await world.call(f"POST {KEY}", AT_ONCE, 409))["code"] == "upgrade_unfinished"


async def test_bad_settings_of_a_server_are_named_at_once(world: KeyWorld) -> None:
    body = {"kms": URL.replace("https", "http"), "token": "two\nlines", "kms_ca": "junk"}
    assert set(await world.errors(f"POST {KEY}", body)) == {"/kms", "/token", "/kms_ca"}
    assert await world.errors(f"POST {KEY}", {"token": TOKEN}) == {"/kms": "missing"}
    await world.call(f"POST {KEY}?dry_run=true", KMS)
    assert not world.servers.requests
    await world.call(f"POST {KEY}", AT_ONCE | KMS | {"token": "other"}, 409)
    world.servers.is_sealed = True
    await world.call(f"POST {KEY}", AT_ONCE | KMS, 502)
    assert not world.state.count(TenantKey)


async def test_key_moves_to_a_server_and_to_another_and_stays_the_same(world: KeyWorld) -> None:
    await world.call(f"POST {KEY}", AT_ONCE)
    passphrase, other = tenant_secret(world.context.encryptor, world.stored), f"{URL}-2"
    await world.call(f"PATCH {KEY}", KMS)
    assert await world.errors(f"PATCH {KEY}", {"kms": other}) == {"/token": "missing"}
    world.servers.tokens.add("second")
    await world.call(f"PATCH {KEY}", {"kms": other, "token": "second"})
    world.servers.tokens = {"third"}
    await world.call(f"PATCH {KEY}", {}, 409)
    await world.call(f"PATCH {KEY}", {"token": "third"})

    wrapped = world.servers.keys[other][world.stored.server.ciphertext]
    assert (base64.b64decode(wrapped).decode(), world.stored.version) == (passphrase, 4)
    assert tenant_secret(world.context.encryptor, world.stored) == "third"
    sent = [
        entry.data["url"]
        for entry in world.state.history.values()
        if "url" in getattr(entry, "data", ())
    ]
    assert sent == [URL, other]
    assert all(access.token != TOKEN for access, _ in world.servers.requests if access.url == other)


async def test_administrator_of_one_tenant_has_no_right_to_another_key(world: KeyWorld) -> None:
    red = (await world.call("POST tenants", {"name": "red"}))["id"]
    await world.call(f"POST {KEY}", AT_ONCE)
    user = make_user(world, "ann", {red: Role.TENANT_ADMIN, WHOLE_CLUSTER: Role.VIEWER})
    ann = {"Authorization": f"Bearer {token_of(world, user)}", "X-Novacron-Tenant": "red"}
    await world.call("POST tenants/red/key", AT_ONCE, 201, **ann)
    await world.call(f"GET {KEY}", None, 200, **ann)
    await world.call(f"PATCH {KEY}", KMS, 403, **ann)
    await world.call(f"POST {KEY}/actions/destroy", {"confirm": "default"}, 403, **ann)


async def test_destruction_waits_a_week_and_can_be_cancelled(world: KeyWorld) -> None:
    key = (await world.call(f"POST {KEY}", AT_ONCE))["id"]
    assert await world.errors(f"POST {KEY}/actions/destroy", {}) == {"/confirm": "mismatch"}
    plan = await world.call(f"POST {KEY}/actions/destroy?dry_run=true", {})
    assert (plan["blockers"], world.stored.destruction) == ([], None)
    assert "earlier backups of the control plane" in plan["stays_readable"][0]
    at = (await world.destroy())["destroy_at"]
    assert (await world.destroy())["destroy_at"] == at
    await world.call("POST volumes", {"name": "v", "size_gib": 1}, 409)
    await world.call(f"POST {KEY}/actions/restore")
    world.clock.at += WEEK
    with pytest.raises(StateConflict, match="not due"):
        world.apply(DestroyKey(key_id=key))

    await world.destroy()
    before = world.stored
    world.clock.at += WEEK - timedelta(minutes=1)
    with pytest.raises(StateConflict, match="not due"):
        world.apply(DestroyKey(key_id=key))
    world.clock.at += timedelta(minutes=1)
    world.apply(DestroyKey(key_id=key))
    world.apply(RecoverKey(key=replace(before, version=9), by=SYSTEM))
    assert (world.stored.secret, world.stored.server) == (b"", None)
    assert (await world.call(f"POST {KEY}", AT_ONCE))["id"] != key


def users(vm: Vm, key: str) -> dict[str, Record]:
    """Return records that name a key, made of a VM in clear."""
    encrypted = replace(vm, disks=DiskState(keys=(DiskKey("root", key),)))
    move = DiskMove(operation="op-1", disk="root", source="", pool="", files=(), change=1, key=key)
    volume = Volume(id="volume-1", name="v", created_at=BORN, updated_at=BORN, size_gib=1, key=key)
    disk = StandbyDisk(name="root", pool="default", size_gib=1, key=key)
    copy = StandbyCopy(id="copy-1", at=BORN, disks=(disk,), generation=1, change=0)
    series = StandbySeries(id="standby-series-1", vm=vm.id, standby="", created_at=BORN)
    deleted = Deleted(
        id="vm-gone",
        tenant=vm.tenant,
        name="gone",
        deleted_at=BORN,
        deletion=Deletion(by="admin", number=1),
        number=1,
        epoch=1,
        retention=Retention(at=BORN, epoch=1),
        vm=encrypted,
    )
    return {
        "VM db": encrypted,
        "VM db (being encrypted)": replace(vm, disks=DiskState(move=move)),
        "volume v": volume,
        "the standby copies of db": replace(series, copies=(copy,)),
        "the deleted VM gone": deleted,
        "the deleted volume gone": replace(deleted, vm=None, volume=volume),
        "": replace(deleted, purge=PurgeCause.REQUEST),
    }


@pytest.mark.parametrize("index", range(7))
async def test_key_in_use_is_neither_scheduled_nor_destroyed(world: KeyWorld, index: int) -> None:
    vm, key = await world.vm("db"), (await world.call(f"POST {KEY}", AT_ONCE))["id"]
    await world.destroy()
    world.clock.at += WEEK + timedelta(hours=1)
    words, record = list(users(vm, key).items())[index]
    world.put(record)
    if not words:
        world.apply(DestroyKey(key_id=key))
        return
    assert f"used by {words.partition(' (')[0]}:" in (await world.destroy(409))["detail"]
    with pytest.raises(StateConflict, match="used by"):
        world.apply(DestroyKey(key_id=key))
    assert "key_destruction_waits" in await world.findings()


async def test_restore_of_the_cluster_suspends_a_destruction(world: KeyWorld) -> None:
    key = (await world.call(f"POST {KEY}", AT_ONCE))["id"]
    await world.destroy()
    world.clock.at += WEEK
    world.restore_cluster()
    with pytest.raises(StateConflict, match="nobody has confirmed"):
        world.apply(DestroyKey(key_id=key))
    assert (await world.call(f"GET {KEY}"))["awaits_confirmation"]
    assert "key_destruction_waits" in await world.findings()
    node = world.state.nodes[world.node].record
    for change in ({"told": 1}, {"vms": (UnrecordedVm(id="vm-1"),)}):
        world.put(node, recovery=replace(node.recovery, **change))
        assert "restore-review" in (await world.destroy(409))["detail"]
    world.put(node)

    await world.destroy()
    with pytest.raises(StateConflict, match="not due"):
        world.apply(DestroyKey(key_id=key))


async def test_deleting_a_tenant_schedules_its_key_which_its_id_still_finds(
    world: KeyWorld,
) -> None:
    red = (await world.call("POST tenants", {"name": "red"}))["id"]
    await world.call("POST tenants/red/key", AT_ONCE)
    await world.call("DELETE tenants/red")
    assert (await world.call(f"GET tenants/{red}/key"))["destroy_at"]
    world.restore_cluster()
    await world.call(f"POST tenants/{red}/key/actions/destroy", {"confirm": red})
    world.clock.at += WEEK
    world.apply(DestroyKey(key_id=world.stored.id))
    await world.call(f"GET tenants/{red}/key", status=404)


@pytest.mark.parametrize("clock_off_s", [-3600, 0, 3600])
@pytest.mark.parametrize(
    ("events", "status"),
    [
        ("create", 409),
        ("back_up create", 409),
        ("create back_up", 201),
        ("begin_backup create end_backup", 409),
        ("begin_backup create back_up end_backup", 201),
        ("other back_up create", 409),
        ("other back_up recover", 409),
        ("other back_up recover back_up", 201),
        ("create back_up recover", 201),
        ("other back_up damage create", 409),
    ],
)
async def test_new_disks_wait_for_a_backup_of_their_key_whatever_the_clock_says(
    world: KeyWorld, events: str, status: int, clock_off_s: int
) -> None:
    for event in events.split():
        if event in ("begin_backup", "back_up"):
            keys = last_key_number(RecordView(world.state))
            made = RecordBackup(at=world.clock.now(), keys=keys, by=SYSTEM)
        if event == "begin_backup":
            begun = made
        elif event in ("back_up", "end_backup"):
            world.apply(made if event == "back_up" else begun)
        elif event == "create":
            await world.call(f"POST {KEY}", {})
        elif event == "damage":
            world.state.remove(TenantKey, world.stored.id)
        elif event == "other":
            await world.call("POST tenants", {"name": "red"})
            await world.call("POST tenants/red/key", {})
        else:
            key = replace(world.stored, version=2)
            if key.tenant != DEFAULT_TENANT:
                key = replace(key, id="disk-key-z", tenant=DEFAULT_TENANT)
            world.apply(RecoverKey(key=key, by=SYSTEM))
        world.clock.at += timedelta(seconds=clock_off_s)

    await world.call("POST volumes", {"name": "v", "size_gib": 1}, status)


async def test_doctor_fails_while_disks_depend_on_a_key_without_a_backup(world: KeyWorld) -> None:
    world.put(world.state.cluster(), backed_up_at=world.clock.now())
    await world.call(f"POST {KEY}", AT_ONCE)
    assert await world.findings() == {"key_not_backed_up": "warning"}
    await world.vm("db")
    assert await world.findings() == {"key_not_backed_up": "failed"}
    world.apply(RecordBackup(at=world.clock.now(), keys=1, by=SYSTEM))
    assert await world.findings() == {}
    world.clock.at -= WEEK
    await world.call(f"PATCH {KEY}", KMS)
    assert (await world.call(f"GET {KEY}"))["backed_up"] is False
    world.clock.at += WEEK
    assert await world.findings() == {"key_not_backed_up": "failed"}
    world.apply(RecordBackup(at=BORN, keys=2, by=SYSTEM))
    assert await world.findings() == {}


async def test_key_that_a_server_takes_and_refuses_is_audited(world: KeyWorld) -> None:
    await world.call(f"POST {KEY}", AT_ONCE)
    await world.call(f"PATCH {KEY}", KMS | {"token": "refused"}, 409)
    entry = (await world.call("GET audit-records?action=tenant.send_key"))["items"][0]
    assert (URL in str(entry["changes"]), world.stored.server) == (True, None)
    assert URL in (await world.destroy())["stays_readable"][-1]


async def test_recovered_volume_has_the_key_of_its_headers(world: KeyWorld) -> None:
    red = (await world.call("POST tenants", {"name": "red"}))["id"]
    other = (await world.call("POST tenants/red/key", AT_ONCE))["id"]
    await world.call(f"POST {KEY}", AT_ONCE)
    world.restore_cluster()
    recover = RecoverVolume(
        volume_id="volume-1",
        name="v",
        tenant="default",
        pool="default",
        node_id=world.node,
        files=("volume-1.qcow2",),
        size_gib=1,
        by=SYSTEM,
    )
    for key, why in ((other, "key of tenant 'red'"), ("disk-key-lost", "the control plane lacks")):
        with pytest.raises(StateConflict, match=why):
            world.apply(replace(recover, key=key))
    volume_id = world.apply(replace(recover, key=other, tenant=red))
    assert world.state.find(Volume, volume_id).key == other


async def test_second_key_from_a_node_is_managed_by_its_id(world: KeyWorld) -> None:
    await world.call(f"POST {KEY}", AT_ONCE)
    world.apply(RecoverKey(key=replace(world.stored, id="disk-key-z"), by=SYSTEM))
    await world.call("POST tenants/disk-key-z/key/actions/destroy", {"confirm": "default"})
    assert world.stored.destruction is not None
    assert (await world.call(f"GET {KEY}"))["destroy_at"] is None


@pytest.mark.parametrize(
    ("stage", "status"),
    [("standby", 409), ("arriving", 409), ("received", 409), ("copying", 0), ("migrated", 0)],
)
async def test_no_key_while_a_peer_sends_copies_in_clear(world: KeyWorld, stage, status) -> None:
    other = Counterpart(operation="op-1", peer="rome", cell="r00002", vm="vm-2")
    transit = Transit(stage=TransitStage(stage), other=other, since=BORN)
    world.put(await world.vm("db"), transit=transit)
    await world.call("POST tenants", {"name": "red"})
    await world.call("POST tenants/red/key", AT_ONCE)
    answer = await world.call(f"POST {KEY}", AT_ONCE, status)
    assert ("copies db here in clear" in answer.get("detail", "")) == bool(status)


async def test_replicated_vm_gets_no_encrypted_volume(world: KeyWorld) -> None:
    mark = Counterpart(operation="op-1", peer="rome", cell="r00002", vm="vm-2")
    world.put(await world.vm("db"), replicated_to=mark)
    await world.call("POST volumes", {"name": "v", "size_gib": 1})
    await world.call(f"POST {KEY}", AT_ONCE)
    assert (
        "rome" in (await world.call("POST volumes/v/actions/attach", {"vm": "db"}, 409))["detail"]
    )
    assert "rome" in str(await world.call("POST vms/db/actions/encrypt", {}, 409))


async def test_headers_decide_what_is_shown_and_never_switch_encryption_off(
    world: KeyWorld,
) -> None:
    old, key = await world.vm("old"), (await world.call(f"POST {KEY}", AT_ONCE))["id"]
    new = await world.vm("new")
    assert (await world.call("GET vms/new"))["status"]["encrypted_disks"] == []
    assert world.report(new, key).status.encrypted_disks == ("root",)

    found = world.report(new, "")
    assert (found.disks.key_of("root"), found.status.encrypted_disks) == (key, ())
    assert (await world.findings())["disk_encryption_differs"] == "failed"
    assert (await world.call(f"GET {KEY}"))["in_clear_total"] == 2
    world.report(new, key)
    assert "disk_encryption_differs" not in await world.findings()

    await world.call("POST tenants", {"name": "red"})
    foreign = (await world.call("POST tenants/red/key", AT_ONCE))["id"]
    assert world.report(old, foreign).disks.keys == ()
    assert world.report(old, key).disks.key_of("root") == key


@pytest.mark.parametrize(
    ("name", "action", "body", "remedy"),
    [
        ("new", "snapshots", {"name": "s", "memory": True}, "leave the memory out"),
        ("new", "actions/release", {}, "export them instead"),
        ("new", "actions/export", {}, "--allow-clear"),
        ("new", "actions/create-image", {"name": "gold"}, "--allow-clear"),
        ("new", "actions/create-template", {"name": "gold"}, "--allow-clear"),
        ("new", "actions/encrypt", {}, "no disk in clear"),
        ("old", "actions/clone", {"name": "copy"}, "novacron vm encrypt old"),
        ("snapped", "actions/encrypt", {}, "delete 's' first"),
    ],
)
async def test_refusals_have_a_remedy(
    world: KeyWorld, name: str, action: str, body: dict[str, Any], remedy: str
) -> None:
    await world.vm("old")
    snapshot = VmSnapshot(id="snapshot-1", name="s", created_at=BORN, files=())
    world.put(await world.vm("snapped"), disks=DiskState(snapshots=(snapshot,)))
    await world.call(f"POST {KEY}", AT_ONCE)
    await world.vm("new")
    async with world.client() as client:
        answer = await client.post(f"/api/v1/vms/{name}/{action}", json=body)
    assert answer.is_client_error
    assert remedy in answer.text
