"""Tests the API of storage pools: refusals, Ceph keys, figures, orphans, and what tenants see."""

from __future__ import annotations

from typing import Any, cast

import pytest
from msgspec.structs import replace

from agent.hypervisor.standbys import CAPTURE_PREFIX
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.crypto.encryption import KEY_BYTES, KeyRing, pool_key
from controlplane.reconcilers.identity.reencryption import ReencryptSecrets
from controlplane.registry import SECRETS
from controlplane.services.pools.ceph_settings import parse_key
from sdk.objects.kinds import KINDS
from shared.derived.vm_properties import AS_RECORDED
from shared.journals.migration import Leftover
from shared.messages.pools import ListedVolume
from shared.model import Condition, Vm
from shared.parts.adoption import Adoption
from shared.parts.attachments import DiskState, PoolFile
from shared.parts.disk_moves import DiskMove
from shared.records.identity import Role
from shared.records.pools import Pool
from shared.records.standbys import StandbyDisk, StandbySeries
from shared.runtime.codec import pack
from tests.worlds.api.pools import KEY, MANAGING, OTHER_KEY, report
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import BORN, World, new_vm
from tests.worlds.core.term_parts import term_parts

FAST = {"name": "fast", "directory": "/tank/vms"}
SOURCE = {"monitors": ["mon1", "[fd00::1]:3300"], "pool": "vms"}
CEPH = {"name": "ceph", "ceph": SOURCE, "key": KEY}


class Pools(World):
    def __init__(self) -> None:
        super().__init__()
        self.n1, self.n2 = (self.join(name, **MANAGING) for name in ("n1", "n2"))
        self.api = self.client()

    async def call(self, request: str, body: Any = None, **headers: str) -> Any:
        method, path = request.split()
        return (
            await self.api.request(method, f"/api/v1/{path}", json=body, headers=headers)
        ).json()

    async def create(self, body: dict[str, Any]) -> None:
        view = await self.call("POST pools", body)
        for node_id in (self.n1, self.n2):
            report(self, node_id, view["name"], view["shared"])

    async def vm(self, pool: str, node_id: str = "", name: str = "web") -> Vm:
        body = new_vm(name, disks=[{"name": "root", "size_gib": 10, "pool": pool}])
        vm_id = (await self.call("POST vms", body))["target"]
        if node_id:
            self.run(vm_id, node_id)
        return self.state.vms[vm_id].record

    def put(self, record: Any) -> None:
        self.state.put(record, self.state.revision)

    def stored_key(self) -> str:
        return pool_key(self.context.encryptor, self.state.named(Pool, "ceph"))


@pytest.fixture
def world() -> Pools:
    return Pools()


def errors(problem: Any) -> list[str]:
    return [f"{error['pointer']} {error['code']}" for error in problem["errors"]]


def file(name: str, backing: str = "") -> ListedVolume:
    return ListedVolume(name=name, size_bytes=10, used_bytes=1, backing=backing)


async def test_overlapping_and_forbidden_directories_are_refused(world: Pools) -> None:
    await world.create(FAST)
    for code, directories in {
        "in_use": ["/tank/vms", "//tank/./vms/", "/tank/vms/a", "/tank/libvirt"],
        "not_allowed": ["/etc", "/tanks"],
        "bad_format": ["tank/a", "/tank/../etc", "/", "/tank/a ", "/tank/a\n"],
        "missing": [""],
    }.items():
        for directory in directories:
            problem = await world.call("POST pools", {"name": "new", "directory": directory})
            assert errors(problem) == [f"/directory {code}"], directory
    for name in ("default", "fast"):
        problem = await world.call("POST pools", {"name": name, "directory": "/tank/b"})
        assert problem["code"] == "name_taken"
    await world.create({"name": "new", "directory": "/tank/vms2"})


async def test_shared_directory_needs_disk_leases(world: Pools) -> None:
    shared = FAST | {"shared": True}
    report(world, world.n1, "other", disk_leases=False)
    (warning,) = (await world.call("POST pools?dry_run=true", shared))["warnings"]
    assert "needs disk leases, which n1 lacks" in warning
    report(world, world.n2, "other", disk_leases=False)
    assert errors(await world.call("POST pools", shared)) == ["/shared not_allowed"]


async def test_pool_that_holds_anything_is_neither_deleted_nor_shared(world: Pools) -> None:
    async def refused() -> bool:
        answers = [await world.call("PATCH pools/fast", {"shared": True})]
        answers += [await world.call("DELETE pools/fast")]
        return all(answer.get("code") == "in_use" for answer in answers)

    await world.create(FAST)
    pending = await world.vm("fast")
    assert await refused()
    vm = replace(pending, spec=replace(pending.spec, disks=()))
    files = (PoolFile(pool="fast", name="old.qcow2"),)
    move = DiskMove(operation="", disk="root", source="default", pool="fast", files=(), change=1)
    leftover = Leftover(node=world.n1, generation=1, files=files)
    disk = StandbyDisk(name="root", pool="fast", size_gib=1)
    for record in (
        replace(vm, disks=DiskState(discarded=files)),
        replace(vm, disks=DiskState(move=move)),
        replace(vm, status=replace(vm.status, leftovers=(leftover,))),
        StandbySeries(id="s", vm=vm.id, standby="", created_at=BORN, disks=(disk,), deleting=True),
    ):
        world.put(record)
        assert await refused(), record
        world.state.remove(type(record), record.id)
    await world.call("POST volumes", {"name": "data", "size_gib": 1, "pool": "fast"})
    assert await refused()
    await world.call("DELETE volumes/data")

    assert not await refused()
    # The nodes still report it.
    assert [pool["name"] for pool in (await world.call("GET pools"))["items"]] == ["default"]


async def test_node_labels_cannot_exclude_a_node_with_disks(world: Pools) -> None:
    await world.create(FAST)
    await world.vm("fast", world.n1)
    world.put(replace(world.state.nodes[world.n2].record, labels={"zone": "b"}))
    problem = await world.call("PATCH pools/fast", {"node_labels": {"zone": "b"}})
    assert problem["code"] == "in_use"
    view = await world.call("PATCH pools/fast", {"node_labels": {"zone": "a"}})
    assert view["node_labels"] == {"zone": "a"}


async def test_configured_pool_takes_only_limits(world: Pools) -> None:
    for _ in ("without a record", "with one"):
        assert "agent_pools" in (await world.call("DELETE pools/default"))["detail"]
        problem = await world.call("PATCH pools/default", {"shared": True, "key": KEY})
        assert errors(problem) == ["/key not_allowed", "/shared not_allowed"]
        view = await world.call("PATCH pools/pool.default", {"overcommit": 2})
        assert (view["overcommit"], view["managed"]) == (2, False)
    assert world.state.named(Pool, "default").directory == ""


async def test_unfinished_upgrade_allows_only_reading(world: Pools) -> None:
    world.put(replace(world.state.cluster(), schema_level=5))
    for request, body in (("POST pools", CEPH), ("PATCH pools/default", {"overcommit": 2})):
        assert (await world.call(request, body))["code"] == "upgrade_unfinished"
    assert (await world.call("GET pools/default/contents"))["unchecked"]
    assert not world.asked


async def test_shared_space_counts_once_and_a_faulty_node_not_at_all(world: Pools) -> None:
    for body in (FAST, CEPH):
        await world.create(body)
        await world.vm(body["name"], world.n1, body["name"])

    async def figures(name: str) -> tuple[Any, ...]:
        status = (await world.call(f"GET pools/{name}"))["status"]
        assert status["space"].pop("deleted_gib") == 0
        return status["state"], *status["space"].values()

    assert await figures("fast") == ("ready", 1000, 200, 10)
    assert await figures("ceph") == ("ready", 500, 100, 10)
    report(world, world.n2, "other", pool_faults={"fast": "not mounted"})
    assert await figures("fast") == ("degraded", 500, 100, 10)
    assert (await world.call("GET pools/fast/contents"))["unchecked"] == ["n2: not mounted"]


async def test_orphans_are_files_without_a_record_on_their_node(world: Pools) -> None:
    vm = await world.vm("default", world.n1)
    root = f"{vm.id}-root.qcow2"
    own = [file(root, "base"), file("base", root), file(f"{vm.id}-root+7.qcow2")]
    world.pools.files = {"n1": [*own, file("old.img")], "n2": [file(root)]}

    contents = await world.call("GET pools/default/contents")

    assert [(c["name"], c["used_bytes"]) for c in contents["consumers"]] == [("web", 3)]
    assert [(f["node"], f["name"]) for f in contents["orphans"]] == [
        ("n1", "old.img"),
        ("n2", root),
    ]
    del world.pools.files["n1"]
    contents = await world.call("GET pools/default/contents")
    assert contents["consumers"][0]["used_bytes"] is None
    assert contents["unchecked"] == ["n1: n1 did not respond in 10 s"]


async def test_temporary_files_of_a_backup_or_capture_count_for_their_vm(world: Pools) -> None:
    vm = await world.vm("default", world.n1)
    names = (f"novacron-scratch-n1@{vm.id}.root", f"{CAPTURE_PREFIX}n1@{vm.id}.root.copy-1")
    world.pools.files = {"n1": [file(name) for name in names], "n2": [file(names[1])]}

    contents = await world.call("GET pools/default/contents")

    assert [(c["name"], c["used_bytes"]) for c in contents["consumers"]] == [("web", 2)]
    assert [(f["node"], f["name"]) for f in contents["orphans"]] == [("n2", names[1])]


async def test_memory_file_of_no_snapshot_is_an_orphan(world: Pools) -> None:
    vm = await world.vm("default", world.n1)
    unknown, pending = (f"{vm.id}+{change}.memory" for change in (7, 8))
    left = Leftover(node=world.n2, generation=1, memory=(PoolFile(pool="default", name=pending),))
    world.put(replace(vm, status=replace(vm.status, leftovers=(left,))))
    world.pools.files = {"n1": [file(unknown)], "n2": [file(pending)]}
    contents = await world.call("GET pools/default/contents")
    assert [orphan["name"] for orphan in contents["orphans"]] == [unknown]


async def test_warning_for_an_orphan_that_may_be_the_disk_of_a_vm_on_another_node(
    world: Pools,
) -> None:
    vm = await world.vm("default", world.n1)
    root = file(f"{vm.id}-root.qcow2")
    world.pools.files = {"n1": [root], "n2": [file("old.img")]}
    assert not (await world.call("GET pools/default/contents"))["warnings"]

    world.pools.files["n2"].append(root)  # an NFS share that is not declared as shared
    (warning,) = (await world.call("GET pools/default/contents"))["warnings"]
    assert f"disks on other nodes use 1 file ({root.name})" in warning


@pytest.mark.parametrize("is_adopted", [True, False])
async def test_warning_for_orphans_near_a_vm_with_unrecorded_files(
    world: Pools, is_adopted: bool
) -> None:
    await world.create(FAST)
    vm = await world.vm("default", world.n1)
    added = Condition(type=AS_RECORDED, status=False, reason="disk_added", since=BORN)
    changed = replace(vm, status=replace(vm.status, conditions=(added,)))
    world.put(replace(vm, adoption=Adoption()) if is_adopted else changed)
    world.pools.files = {"n1": [], "n2": []}
    assert not (await world.call("GET pools/fast/contents"))["warnings"]

    world.pools.files["n1"].append(file("base.qcow2"))
    (warning,) = (await world.call("GET pools/fast/contents"))["warnings"]
    assert "(web) may use these files" in warning


async def test_any_node_lists_ceph_and_base_images_are_no_orphans(world: Pools) -> None:
    await world.create(CEPH)
    vm = await world.vm("ceph", world.n1)
    names = f"{vm.id}-root.qcow2", f"{world.ids.new('image')}.img", "vm-100-disk-0"
    world.pools.files = {"n2": list(map(file, names))}
    contents = await world.call("GET pools/ceph/contents")
    assert [orphan["name"] for orphan in contents["orphans"]] == ["vm-100-disk-0"]
    assert not contents["unchecked"]


async def test_tenant_sees_only_names_of_pools_that_it_may_use(world: Pools) -> None:
    await world.create(CEPH)
    await world.call("POST pools", FAST)
    await world.call("PUT shares/pool/fast", {"tenants": []})
    token = token_of(world, make_user(world, "ada", {"default": Role.TENANT_ADMIN}))
    listed = await world.call("GET pools", Authorization=f"Bearer {token}")
    assert [pool["name"] for pool in listed["items"]] == ["ceph", "default"]
    assert not [word for word in ("mon1", "/tank", "'n1'", "_gib") if word in str(listed)]
    assert (await world.call("GET pools/fast", Authorization=f"Bearer {token}"))["status"] == 404
    await world.call("DELETE pools/fast")
    assert not list(world.state.shares())


async def test_bad_ceph_settings_are_refused_together(world: Pools) -> None:
    bad = {
        "ceph": SOURCE | {"monitors": ["a:0", "ok", "a;b=c", "[1:2]", "a:65536"]},
        "key": KEY[4:],
    }
    problem = await world.call("POST pools", CEPH | FAST | bad)
    pointers = ["/directory", *(f"/ceph/monitors/{index}" for index in (0, 2, 3, 4)), "/key"]
    assert [error["pointer"] for error in problem["errors"]] == pointers
    assert errors(await world.call("POST pools", CEPH | {"key": OTHER_KEY})) == ["/key refused"]
    await world.create(CEPH)
    twin = CEPH | {"name": "twin", "ceph": SOURCE | {"monitors": ["MON1:6789"]}}
    assert errors(await world.call("POST pools", twin)) == ["/ceph/pool in_use"]


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        (["[v2:192.0.2.1:3300/0,v1:192.0.2.1:6789/0] b"], "192.0.2.1:3300 192.0.2.1:6789 b"),
        (["[v2:a:3300/0", "v1:a:6789/0]", "[v2:b:3300]"], "a:3300 a:6789 b:3300"),
        (["[v2:[fd00::1]:3300/0,v1:[fd00::1]:6789/0]"], "[fd00::1]:3300 [fd00::1]:6789"),
        (["a:6789/0;v2:a:3300", "a:3300"], "a:6789 a:3300"),
        (["fd00::1 [fd00::2] [v2:[fd00::3]]"], "[fd00::1] [fd00::2] [fd00::3]"),
        (["v2:3300", "v1"], "v2:3300 v1"),
    ],
)
async def test_monitors_are_accepted_as_ceph_prints_them(world: Pools, given, stored) -> None:
    declared = {"ceph": SOURCE | {"monitors": given}}
    await world.create(CEPH | declared)

    view = await world.call("GET pools/ceph")
    assert view["ceph"]["monitors"] == stored.split()
    assert not KINDS["pool"].compare(None, declared, view), "apply would never converge"
    assert KINDS["pool"].compare(None, {"ceph": SOURCE | {"monitors": [*given, "new"]}}, view)


async def test_key_is_replaced_only_after_a_node_has_tested_it(world: Pools) -> None:
    await world.create(CEPH)
    assert errors(await world.call("PATCH pools/ceph", {"key": OTHER_KEY})) == ["/key refused"]
    world.pools.key, world.pools.files = OTHER_KEY, {}
    for patch in ({"key": OTHER_KEY}, {"ceph": {"monitors": ["mon2"]}}):
        assert "could not be tested" in (await world.call("PATCH pools/ceph", patch))["detail"]
    assert world.stored_key() == KEY
    world.pools.files = {"n2": []}
    await world.call("PATCH pools/ceph", {"key": OTHER_KEY})
    view = await world.call("PATCH pools/ceph", {"ceph": {"monitors": ["mon2"]}})
    assert (world.stored_key(), view["ceph"]["monitors"]) == (OTHER_KEY, ["mon2"])


async def test_marker_reveals_where_other_monitors_lead(world: Pools) -> None:
    await world.create(CEPH)
    world.put(replace(world.state.named(Pool, "ceph"), marker_id="5f3a9c"))
    alias = {"monitors": ["alias"]}
    problem = await world.call("PATCH pools/ceph", {"ceph": alias})
    assert errors(problem) == ["/ceph/monitors other_storage"]
    world.pools.marker = b'{"cluster":"c","pool":"ceph","id":"5f3a9c"}'
    twin = CEPH | {"name": "twin", "ceph": SOURCE | alias}
    assert errors(await world.call("POST pools", twin)) == ["/ceph/pool in_use"]
    assert (await world.call("PATCH pools/ceph", {"ceph": alias}))["ceph"]["monitors"] == ["alias"]


async def test_key_is_encrypted_never_shown_and_follows_a_rotation(world: Pools) -> None:
    once = {"Idempotency-Key": "8e03978e-40d5-43dd"}
    answers = [await world.call("POST pools", CEPH, **once) for _ in range(2)]
    assert answers[0] == answers[1]
    for key in (KEY + "!", [KEY], KEY * 1000, f"[{KEY}]"):
        answers.append(await world.call("PATCH pools/ceph", {"key": key}))
        assert answers[-1]["errors"][0]["pointer"] == "/key"
    answers += [await world.call(f"GET {path}") for path in ("pools", "events", "audit")]
    records = [world.state.find(*key) for key in world.state.record_ids()]
    assert KEY[:24].encode() not in pack([answers, records, list(world.state.history.values())])

    newer = b"n" * KEY_BYTES
    ring = KeyRing([newer, bytes(KEY_BYTES)])
    term = term_parts(applier=cast(Any, world), state=world.state, encryptor=ring)
    await ReencryptSecrets(term, SECRETS).reconcile()
    assert pool_key(KeyRing([newer]), world.state.named(Pool, "ceph")) == KEY


def test_key_is_read_from_the_users_section_of_a_keyring() -> None:
    admin = f'[client.admin]\n\tkey = {OTHER_KEY}\n\tcaps mon = "allow *"\n'
    own = f"[client.u]\r\n\tkey = {KEY} # new\r\n"
    for text in (KEY, f"\ufeff {KEY}\r\n", admin + own, f"exported keyring for client.u\n{own}"):
        assert parse_key(text, "u") == KEY
    for text in (admin, KEY[:-4], f"{KEY}\n{OTHER_KEY}", " ", "é"):
        with pytest.raises(ValueError, match=r"ceph auth get client\.u"):
            parse_key(text, "u")


async def test_fencing_for_a_lost_pool_waits_for_the_end_of_the_upgrade(world: Pools) -> None:
    world.put(replace(world.state.cluster(), schema_level=TOPOLOGY_LEVEL))
    fence = {"on_node_access_loss": "fence"}
    assert (await world.call("POST pools", CEPH | fence))["code"] == "upgrade_unfinished"
    await world.create(CEPH | {"on_node_access_loss": "report"})
    for patch in (fence, {"access_loss_after_s": 60}):
        assert (await world.call("PATCH pools/ceph", patch))["code"] == "upgrade_unfinished"
