"""Tests the routes of deleted VMs and volumes, and ``purge`` in deletions."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.transaction import Author
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.features.undelete.commands.purging import NoteMarked
from controlplane.features.webhooks.event_text import EVENTS_PAGE, page_of
from shared.derived.problems import problem
from shared.messages.deleted import MarkResult
from shared.model import NicSpec, Vm
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted
from shared.records.history_entries import Event
from shared.records.identity import ApiKey, Role
from shared.records.standbys import StandbyCopy, StandbySeries
from shared.records.volumes import Volume
from tests.worlds.api.deleted import deleted_vm, report_removal, running_vm, used_volume
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import World, new_vm

UNDELETE = "POST deleted-vms/web-1/actions/undelete"
KEPT = "it can be undeleted for up to 3d (novacron vm undelete web-1)"
FINAL = "it is deleted for good, and cannot be undeleted"


@pytest.fixture
def world():
    world = World()
    world.join("n1")
    return world


def change(world, kind, **changes):
    (stored,) = world.state.all_of(kind)
    world.state.put(replace(stored.record, **changes), stored.revision)


async def listed(world, query="", **headers):
    return [
        item["id"] for item in (await world.call(f"GET deleted-vms{query}", **headers))["items"]
    ]


async def test_view_says_who_deleted_a_vm_why_and_until_when_it_is_kept(world):
    vm_id = deleted_vm(world, by=Author("expiry", cause="it expired"))
    measured = MarkResult(used_bytes={"default": 12})
    number = world.state.find(Deleted, vm_id).number
    world.apply(NoteMarked(item_id=vm_id, number=number, result=measured))

    seen = await world.call("GET deleted-vms/web-1")

    assert (seen["deleted_by"], seen["cause"], seen["used_bytes"]) == ("expiry", "it expired", 12)
    assert seen["disks"] == [{"name": "root", "pool": "default", "size_gib": 2}]
    until, at = (datetime.fromisoformat(seen[field]) for field in ("kept_until", "deleted_at"))
    assert (until - at, seen["purge_waits"], seen["node_name"]) == (timedelta(days=3), "", "n1")
    viewer = token_of(world, make_user(world, "ada", {"default": Role.VIEWER}))
    theirs = await world.call("GET deleted-vms/web-1", authorization=f"Bearer {viewer}")
    assert theirs == seen | {"node": None, "node_name": None}
    change(world, Deleted, epoch=0, doubted_in=1)
    restored = await world.call("GET deleted-vms/web-1")
    assert restored["doubted"]
    assert "have not confirmed" in restored["purge_waits"]


async def test_list_is_paged_in_the_order_of_deletions_and_filtered_by_name(world):
    oldest = running_vm(world, "db")
    first, second = deleted_vm(world), deleted_vm(world)
    world.clock.at += timedelta(seconds=1)
    await world.call("DELETE vms/db")
    report_removal(world, oldest)

    page = await world.call("GET deleted-vms?limit=2")

    assert [item["id"] for item in page["items"]] == [first, second]
    assert await listed(world, f"?cursor={page['next_cursor']}") == [oldest]
    assert await listed(world, "?name=db") == [oldest]
    assert (await world.call("GET deleted-volumes"))["items"] == []


async def test_unknown_or_ambiguous_name_lists_the_candidates(world):
    ids = deleted_vm(world), deleted_vm(world)

    for request, status in ((UNDELETE, 409), ("DELETE deleted-vms/web", 404)):
        detail = (await world.call(request, None, status))["detail"]
        assert all(f"web-1 ({vm_id}, deleted 20" in detail for vm_id in ids)


async def test_name_of_a_vm_that_is_being_deleted_does_not_purge_an_older_one(world):
    older, _ = deleted_vm(world), running_vm(world)
    await world.call("DELETE vms/web-1")

    refused = await world.call("DELETE deleted-vms/web-1", None, 409)

    assert "still being deleted" in refused["detail"]
    assert await listed(world) == [older]


async def test_undelete_is_planned_done_once_and_names_what_is_left_out(world):
    nics = (NicSpec(network="lan", mac="52:54:00:00:00:09"),)
    vm_id, _ = deleted_vm(world, nics=nics), running_vm(world, nics=nics)
    assert (await world.call(UNDELETE, None, 409))["code"] == "name_taken"
    assert await world.errors(UNDELETE, {"name": vm_id}) == {"/name": "bad_format"}
    (plan,) = (await world.call(f"{UNDELETE}?dry_run=true", {"name": "old"}))["vms"]
    assert (world.asked, await listed(world)) == ([], [vm_id])

    key = {"idempotency-key": "once"}
    done, again = [await world.call(UNDELETE, {"name": "old"}, **key) for _ in range(2)]

    assert (done["state"], done["target"], again["id"]) == ("succeeded", vm_id, done["id"])
    assert done["notes"] == plan["notes"]
    assert "its MAC 52:54:00:00:00:09 was taken" in done["notes"][0]
    assert (await world.call("GET vms/old"))["status"]["phase"] == "Stopped"
    assert (len(world.asked), await listed(world)) == (1, [])


async def test_quotas_and_admission_rules_refuse_before_the_node_is_asked(world):
    deleted_vm(world)
    await world.call("DELETE volumes/" + used_volume(world))
    await world.call("PATCH tenants/default", {"quota": {"disk_gib": 1}})
    for request in (UNDELETE, "POST deleted-volumes/orders/actions/undelete"):
        assert (await world.call(request, None, 409))["code"] == "quota_exceeded"
    await world.call("PATCH tenants/default", {"quota": {"disk_gib": None}})
    rule = {"name": "owner", "expression": "'owner' in vm.labels", "message": "no", "mode": "deny"}
    await world.call("POST admission-rules", rule)
    assert (await world.call(UNDELETE, None, 422))["code"] == "rule_violated"
    assert world.asked == []


async def test_a_rule_that_requires_an_expiry_admits_an_undelete_with_one(world):
    vm_id = deleted_vm(world)
    rule = {"name": "expires", "expression": "vm.expires", "message": "no", "mode": "deny"}
    await world.call("POST admission-rules", rule)
    assert (await world.call(UNDELETE, None, 422))["code"] == "rule_violated"
    for wrong in ({}, {"for_s": 1}):
        assert (await world.call(UNDELETE, {"expiry": wrong}, 422))["code"] != "rule_violated"

    await world.call(UNDELETE, {"expiry": {"for_s": 3600}})

    assert world.state.vms[vm_id].record.expiry.until is not None


async def test_purge_hides_a_vm_refuses_an_undelete_and_is_named_in_history(world):
    vm_id = deleted_vm(world)
    await world.call("DELETE deleted-vms/web-1?dry_run=true")
    assert await listed(world) == [vm_id]

    assert (await world.call("DELETE deleted-vms/web-1"))["id"] == vm_id

    assert await listed(world) == []
    assert "its purge has begun" in (await world.call(UNDELETE, None, 404))["detail"]
    audit = (await world.call("GET audit-records?action=vm.purge"))["items"]
    assert [record["object_name"] for record in audit] == ["web-1"]
    purged = next(e for e in world.state.history.values() if getattr(e, "kind", "") == "vm.purged")
    assert isinstance(purged, Event)
    assert page_of(purged) == EVENTS_PAGE


async def test_plan_and_operation_of_a_deletion_say_whether_the_vm_is_kept(world):
    running_vm(world)
    await world.call("POST vms", new_vm("new"))
    never = "it cannot be undeleted: it has never run"

    for path, keep_s, note in (
        ("web-1?", 3 * 86_400, KEPT),
        ("web-1?purge=true&", 0, FINAL),
        ("new?", 0, never),
    ):
        (plan,) = (await world.call(f"DELETE vms/{path}dry_run=true"))["vms"]
        assert (plan["keep_s"], plan["notes"]) == (keep_s, [note])
    assert (await world.call("DELETE vms/new"))["notes"] == [never]


async def test_purge_makes_a_deletion_in_progress_final(world):
    vm_id = running_vm(world)
    first = await world.call("DELETE vms/web-1")

    second = await world.call("DELETE vms/web-1?purge=true")

    assert (first["notes"], second["notes"], second["id"]) == ([KEPT], [FINAL], first["id"])
    report_removal(world, vm_id)
    assert vm_id in world.state.vms, "its disks are still there"
    report_removal(world, vm_id, keeps_disks=False)
    assert (vm_id in world.state.vms, await listed(world)) == (False, [])


async def test_batch_purges_only_in_a_deletion(world):
    vm_id, order = running_vm(world), {"vms": ["web-1"], "purge": True}
    assert await world.errors("POST batches", order | {"action": "stop"}) == {
        "/purge": "not_allowed"
    }

    await world.call("POST batches", order | {"action": "delete"})

    vm = world.state.vms[vm_id].record
    assert (vm.deleting, vm.deletion) == (True, None)


async def test_volume_is_kept_and_undeleted_unless_it_is_purged(world):
    volume_id = used_volume(world)
    assert (await world.call("GET volumes/orders/deletion"))["keep_s"] == 3 * 86_400
    await world.call("DELETE volumes/orders?dry_run=true&purge=true")
    await world.call("DELETE volumes/orders")

    back = await world.call("POST deleted-volumes/orders/actions/undelete", {"name": "old"})
    await world.call("DELETE volumes/old?purge=true")

    assert (back["id"], back["name"]) == (volume_id, "old")
    assert (await world.call("GET volumes/old"))["deleting"]
    assert (await world.call("GET deleted-volumes"))["items"] == []


@pytest.mark.parametrize("role", [Role.OPERATOR, Role.TENANT_ADMIN])
async def test_only_administrators_purge_what_an_undelete_could_bring_back(world, role):
    is_allowed = role is Role.TENANT_ADMIN
    deleted_vm(world)
    batched, single, volume_id = running_vm(world, "a"), running_vm(world, "b"), used_volume(world)
    token = token_of(world, make_user(world, "ada", {"default": role}))
    login = {"authorization": f"Bearer {token}"}

    for path in ("deleted-vms/web-1", "vms/b?purge=true", "volumes/orders?purge=true"):
        if is_allowed:
            await world.call(f"DELETE {path}", **login)
        else:
            assert "vms:purge" in (await world.call(f"DELETE {path}", None, 403, **login))["detail"]
    await world.call("POST batches", {"action": "delete", "vms": ["a"], "purge": True}, **login)

    assert bool(await listed(world)) is not is_allowed
    for kind, item_id in ((Vm, batched), (Vm, single), (Volume, volume_id)):
        assert world.state.find(kind, item_id).deleting is is_allowed


@pytest.mark.parametrize(
    ("deleted_vms", "status"),
    [
        ({"keep_s": 0}, 403),
        ({"keep_s": None}, 403),
        (None, 403),
        ({}, 200),
        ({"keep_s": 7 * 86_400}, 200),
        ({"keep_s": 8 * 86_400}, 200),
    ],
)
async def test_shorter_retention_needs_the_permission_to_purge(world, deleted_vms, status):
    await world.call("PATCH cluster/settings", {"deleted_vms": {"keep_s": 7 * 86_400}})
    token = token_of(world, make_user(world, "ups", {"": Role.CLUSTER_ADMIN}))
    (key,) = (it.record for it in world.state.all_of(ApiKey) if it.record.id in token)
    world.state.put(replace(key, scopes=("cluster:read", "cluster:write")), world.state.revision)

    patch = {"deleted_vms": deleted_vms}
    await world.call("PATCH cluster/settings", patch, status, authorization=f"Bearer {token}")


async def test_operator_purges_what_a_deletion_would_not_keep(world):
    await world.call("POST vms", new_vm("never-ran"))
    operator = token_of(world, make_user(world, "ada", {"default": Role.OPERATOR}))

    seen = await world.call("DELETE vms/never-ran?purge=true", authorization=f"Bearer {operator}")

    assert seen["notes"] == [FINAL]


@pytest.mark.parametrize(
    ("fault", "has_copy", "remedy"),
    [
        ("disk_missing", True, "an administrator must purge"),
        ("disk_missing", False, "without --purge, or ask"),
        ("disk_locked", True, "without --purge, or ask"),
    ],
)
async def test_operator_cannot_purge_a_vms_only_data(world, fault, has_copy, remedy):
    vm = world.state.find(Vm, running_vm(world))
    change(world, Vm, status=replace(vm.status, fault=problem(fault, "")))
    now = world.clock.now()
    copies = (StandbyCopy(id="a", at=now, disks=(), generation=1, change=0),) * has_copy
    series = StandbySeries(
        id="series-1", vm=vm.id, standby="standby-1", node="n2", copies=copies, created_at=now
    )
    world.state.put(series, world.state.revision)
    operator = token_of(world, make_user(world, "ada", {"default": Role.OPERATOR}))

    refusal = await world.call(
        "DELETE vms/web-1?purge=true", None, 403, authorization=f"Bearer {operator}"
    )

    assert remedy in refusal["detail"]
    assert not world.state.find(Vm, vm.id).deleting


async def test_nothing_is_kept_or_undeleted_before_the_upgrade_is_finalized(world):
    running_vm(world), running_vm(world, "db")
    change(world, Cluster, schema_level=REVIEW_LEVEL - 1)

    for request in (UNDELETE, "DELETE deleted-volumes/orders"):
        assert (await world.call(request, None, 409))["code"] == "upgrade_unfinished"
    assert "not finalized" in (await world.call("DELETE vms/db"))["notes"][0]
    assert (await world.call("DELETE vms/web-1?purge=true"))["notes"] == [FINAL]
    assert await listed(world) == []
