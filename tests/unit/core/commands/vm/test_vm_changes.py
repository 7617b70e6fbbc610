"""PATCH of a VM's name and size: what is refused, and what the guest's next start gets."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from controlplane.commands.identity.tenants import ChangeTenant
from shared.journals.migration import MigrationClaim, MigrationStage
from shared.model import DEFAULT_TENANT
from shared.parts.adoption import Adoption, AdoptionStage
from shared.parts.quota_limits import Quota
from shared.records.cluster import Cluster
from shared.records.identity import Role
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import SYSTEM, new_vm
from tests.worlds.commands.vm_changes import VMS, WEB, ResizeWorld, spec, world

__all__ = ["world"]


async def test_a_vm_is_renamed_while_it_runs(world: ResizeWorld) -> None:
    before = world.vm
    async with world.client() as client:
        answer = await client.patch(WEB, json={"name": "shop-1"})
        assert (answer.status_code, answer.json()["name"]) == (200, "shop-1")
        assert (await client.get(WEB)).status_code == 404
        assert (await client.get(f"{VMS}/shop-1")).json()["id"] == before.id
        found = (await client.get(f"{VMS}?name=shop-1")).json()["items"]
        assert [each["id"] for each in found] == [before.id]
        (event,) = (await client.get("/api/v1/events?kind=vm.changed")).json()["items"]
        assert event["data"] == {"changed": ["name"]}
        # The name is free again.
        assert (await client.post(VMS, json=new_vm("web-1"))).status_code == 202
    after = world.state.vms[before.id].record
    # libvirt, files and console logs know it by these.
    assert (after.domain_name, after.domain_uuid) == (before.domain_name, before.domain_uuid)
    assert (after.seed, after.ports, after.status) == (before.seed, before.ports, before.status)


async def test_a_name_must_be_free_in_the_tenant(world: ResizeWorld) -> None:
    async with world.client() as client:
        assert (await client.post(VMS, json=new_vm("web-2"))).is_success
        taken = await client.patch(WEB, json={"name": "web-2"})
        assert (taken.status_code, taken.json()["code"]) == (409, "name_taken")
        same = await client.patch(WEB, json={"name": "web-1"})
        assert same.status_code == 200


async def test_a_repeated_renaming_answers_as_the_first_did(world: ResizeWorld) -> None:
    key = {"Idempotency-Key": "rename-1"}
    async with world.client() as client:
        first = await client.patch(WEB, json={"name": "shop-1"}, headers=key)
        # Another VM may have got the name that the path still has.
        assert (await client.post(VMS, json=new_vm("web-1"))).is_success
        again = await client.patch(WEB, json={"name": "shop-1"}, headers=key)
        assert again.headers["Idempotency-Replayed"] == "true"
        assert again.json()["id"] == first.json()["id"]
        assert (await client.get(WEB)).status_code == 200


async def test_a_stopped_vm_gets_another_size(world: ResizeWorld) -> None:
    world.put(flavor="small")
    async with world.client() as client:
        await world.stop(client)
        same = await client.patch(WEB, json=spec(vcpus=1, memory_mib=64))
        assert same.json()["flavor"] == "small"
        answer = await client.patch(WEB, json=spec(vcpus=2, memory_mib=256))
        assert answer.status_code == 200
        found = answer.json()
        assert (found["spec"]["vcpus"], found["spec"]["memory_mib"]) == (2, 256)
        assert found["flavor"] is None
        (event,) = (await client.get("/api/v1/events?kind=vm.changed")).json()["items"]
        assert event["data"] == {"changed": ["spec.vcpus", "spec.memory_mib"]}


async def test_a_running_vm_keeps_its_size(world: ResizeWorld) -> None:
    async with world.client() as client:
        refused = await client.patch(WEB, json=spec(memory_mib=128) | {"name": "shop-1"})
        assert (refused.status_code, refused.json()["code"]) == (409, "state_conflict")
        assert "stop it first (novacron vm shutdown web-1)" in refused.json()["detail"]
        assert (await client.post(f"{WEB}/actions/stop")).status_code == 202
        refused = await client.patch(WEB, json=spec(memory_mib=128))
        assert "wait until it has stopped" in refused.json()["detail"]
    assert (world.vm.name, world.vm.spec.memory_mib) == ("web-1", 64)


async def test_invalid_name_and_size_are_refused_with_all_faults(world: ResizeWorld) -> None:
    async with world.client() as client:
        await world.stop(client)
        before = world.state.revision

        async def faults(patch: dict[str, Any]) -> set[tuple[str, str]]:
            answer = await client.patch(WEB, json=patch)
            assert answer.status_code == 422
            return {(each["pointer"], each["code"]) for each in answer.json()["errors"]}

        assert await faults({"name": "A b", **spec(vcpus=0, memory_mib=0)}) == {
            ("/name", "bad_format"),
            ("/spec/vcpus", "too_small"),
            ("/spec/memory_mib", "too_small"),
        }
        assert await faults(spec(vcpus=10**9, memory_mib=10**30)) == {
            ("/spec/vcpus", "too_large"),
            ("/spec/memory_mib", "too_large"),
        }
        assert await faults({"name": None, **spec(vcpus=None, memory_mib="1")}) == {
            ("/name", "wrong_type"),
            ("/spec/vcpus", "wrong_type"),
            ("/spec/memory_mib", "wrong_type"),
        }
        # n1 has 4 CPUs and 4096 MiB, some of them for itself.
        labels = {"labels": {f"l{number}": "" for number in range(32)}}
        assert await faults({"name": world.vm.id, **labels, **spec(vcpus=5, memory_mib=4096)}) == {
            ("/name", "bad_format"),
            ("/labels", "too_long"),
            ("/spec/vcpus", "too_large"),
            ("/spec/memory_mib", "too_large"),
        }
    assert world.state.revision == before


async def test_members_of_a_tenant_do_not_learn_the_size_of_a_node(world: ResizeWorld) -> None:
    ada = token_of(world, make_user(world, "ada", {DEFAULT_TENANT: Role.OPERATOR}))
    async with world.client(token=ada) as client:
        await world.stop(client)
        refused = (await client.patch(WEB, json=spec(vcpus=5, memory_mib=4096))).json()["errors"]
    assert [each["pointer"] for each in refused] == ["/spec/vcpus", "/spec/memory_mib"]
    assert not any("n1" in each["message"] or "MiB" in each["message"] for each in refused)


async def test_a_larger_size_needs_quota(world: ResizeWorld) -> None:
    world.apply(ChangeTenant(tenant_id=DEFAULT_TENANT, quota=Quota(memory_mib=100), by=SYSTEM))
    async with world.client() as client:
        await world.stop(client)
        refused = await client.patch(WEB, json=spec(memory_mib=128))
        assert refused.json()["code"] == "quota_exceeded"
        assert "this needs 64 more" in refused.json()["detail"]
        assert (await client.patch(WEB, json=spec(memory_mib=96))).status_code == 200


async def test_no_size_changes_while_something_works_on_the_vm(world: ResizeWorld) -> None:
    async with world.client() as client:
        await world.stop(client)
        stopped = world.vm
        claim = MigrationClaim(
            operation="op-1", stage=MigrationStage.REQUESTED, source="n", source_generation=1
        )
        world.put(status=replace(stopped.status, migration=claim))
        refused = await client.patch(WEB, json=spec(vcpus=2))
        assert "being migrated" in refused.json()["detail"]
        world.put(status=stopped.status, adoption=Adoption(stage=AdoptionStage.MANAGED))
        refused = await client.patch(WEB, json=spec(vcpus=2))
        assert "adopted" in refused.json()["detail"]
        assert (await client.patch(WEB, json={"name": "old-1"})).status_code == 200
        assert (await client.patch(f"{VMS}/old-1", json={"name": "web-1"})).status_code == 200
        world.put(adoption=None)
        await client.post("/api/v1/volumes", json={"name": "data", "size_gib": 1})
        attached = await client.post("/api/v1/volumes/data/actions/attach", json={"vm": "web-1"})
        assert attached.status_code == 202, attached.text
        refused = await client.patch(WEB, json=spec(vcpus=2))
        assert attached.json()["id"] in refused.json()["detail"]


async def test_new_fields_wait_for_the_end_of_the_upgrade(world: ResizeWorld) -> None:
    world.put(spec=replace(world.vm.spec, sockets=None))
    async with world.client() as client:
        await world.stop(client)
        (stored,) = world.state.clusters.values()
        cluster: Cluster = stored.record
        world.state.put(replace(cluster, schema_level=3), stored.revision)
        for patch in ({"name": "shop-1"}, {"description": "The shop"}, spec(vcpus=2)):
            refused = await client.patch(WEB, json=patch)
            assert refused.json()["code"] == "upgrade_unfinished"
        assert (await client.patch(WEB, json={"labels": {"a": "b"}})).status_code == 200


async def test_a_vm_is_made_with_its_description(world: ResizeWorld) -> None:
    async with world.client() as client:
        order = new_vm("web-2") | {"description": "The shop"}
        assert (await client.post(VMS, json=order)).is_success
        assert (await client.get(f"{VMS}/web-2")).json()["description"] == "The shop"
