"""Tests what the API does for vSphere sources: passwords, folders, namesakes and downtime."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from shared.messages.source_vms import Obstacle
from shared.records.cloud_init import SealedSeed
from shared.records.imports import ImportSource
from shared.text.units import GIB, MIB
from standalone.simulated_source import add_vcenter
from tests.worlds.core.archived import VAULT
from tests.worlds.features.import_world import ImportWorld


class VsphereWorld(ImportWorld):
    def __init__(self):
        super().__init__()
        self.vcenter = add_vcenter(self.vaults.reached(VAULT.address))
        self.new = {"name": "vc", "url": self.vcenter.url, "host_key": self.vcenter.host_key}

    async def connect(self, password="simulated", **more):
        return await self.ask_api(
            "POST", "/import-sources", self.new | {"password": password} | more
        )

    async def plan(self, vm):
        return await self.ask_api("POST", "/imports?dry_run=true", {"source": "vc", "vm": vm})

    @property
    def seeds(self):
        return [stored.record for stored in self.state.all_of(SealedSeed)]


@pytest.fixture
def world():
    return VsphereWorld()


async def test_password_is_tried_encrypted_replaced_and_deleted(world):
    assert "refused the password" in (await world.connect("wrong"))["detail"]
    assert (await world.connect(None))["errors"][0]["pointer"] == "/password"
    assert world.seeds == []

    assert "simulated" not in str(await world.connect())
    (first,) = world.seeds
    assert b"simulated" not in first.sealed

    world.vcenter.password = "new"
    await world.ask_api("PATCH", "/import-sources/vc", {"password": "new"})
    assert [seed.id != first.id for seed in world.seeds] == [True]
    assert len((await world.ask_api("GET", "/import-sources/vc/vms"))["items"]) == 3

    await world.ask_api("DELETE", "/import-sources/vc")
    assert world.seeds == []


async def test_ssh_source_takes_no_password_and_has_no_folders(world):
    answers = [
        await world.ask_api("PATCH", "/import-sources/old", {"password": "x"}),
        await world.ask_api("GET", "/import-sources/old/vms?folder=a"),
    ]
    assert [answer["errors"][0]["pointer"] for answer in answers] == ["/password", "/folder"]


async def test_user_who_can_import_no_vm_is_refused_with_the_privileges(world):
    lack = Obstacle(code="missing_privileges", message="the user lacks Datastore.Browse")
    for vm in world.vcenter.vms.values():
        vm.found = replace(vm.found, obstacles=(lack,))
    assert "Datastore.Browse" in (await world.connect())["detail"]


async def test_folder_narrows_the_list_and_namesakes_need_their_paths(world):
    await world.connect()
    listed = await world.ask_api("GET", "/import-sources/vc/vms?folder=finance")
    assert {vm["old_name"] for vm in listed["items"]} == {"ledger", "archive"}
    assert (await world.ask_api("GET", "/import-sources/vc/vms?folder=fin"))["status"] == 404

    said = str(await world.plan("ledger"))
    assert "/Berlin/vm/finance/ledger, /Berlin/vm/test/ledger" in said
    assert (await world.plan("/Berlin/vm/finance/ledger"))["key"].startswith("vm-41.")


async def test_downtime_follows_the_speed_last_measured(world):
    await world.connect()
    assumed = await world.plan("archive")
    source = next(one.record for one in world.state.all_of(ImportSource) if one.record.login)
    world.state.put(replace(source, bytes_per_s=10 * MIB), world.state.revision + 1)
    world.state.advanced(world.state.revision + 1)

    measured = await world.plan("archive")

    assert measured["copy_s"] == round(measured["copy_bytes"] / (10 * MIB)) > GIB / (10 * MIB)
    assert measured["down_at_once_s"] > measured["copy_s"] > assumed["down_at_once_s"]


@pytest.mark.parametrize("code", ["cannot_start", "may_not_start"])
async def test_start_without_a_rollback_has_to_be_accepted(code):
    world = ImportWorld()
    risk = Obstacle(code=code, message="the licence has expired")
    world.old.found = replace(world.old.found, obstacles=(risk,))
    await world.copy()
    path = "/imports/web-shop/actions/start"

    (error,) = (await world.ask_api("POST", path, {}))["errors"]
    assert (error["pointer"], "--no-rollback" in error["message"]) == ("/no_rollback", True)

    begun = await world.ask_api("POST", path, {"no_rollback": True})
    assert world.state.operations[begun["id"]].record.saga.handover.no_rollback


@pytest.mark.parametrize(("code", "is_refused"), [("cannot_start", True), ("may_not_start", False)])
async def test_rollback_is_refused_if_the_old_guest_cannot_start(code, is_refused):
    world = ImportWorld()
    await world.start()
    world.old.found = replace(world.old.found, obstacles=(Obstacle(code=code, message="expired"),))
    plan = await world.ask_api("POST", "/imports/web-shop/actions/back?dry_run=true", {})
    assert bool(plan["faults"]) == is_refused


@pytest.mark.parametrize(
    ("user", "is_warned"),
    [("root", False), ("a@vSphere.local", False), ("a@corp.example", True), ("CORP%5Ca", True)],
)
async def test_plan_warns_about_a_domain_user(user, is_warned):
    world = ImportWorld(f"vsphere://{user}@vc")
    world.there.password = ""
    plan = await world.ask_api("POST", "/imports?dry_run=true", {"source": "old", "vm": "100"})
    assert any("domain controller" in note for note in plan["notes"]) == is_warned
