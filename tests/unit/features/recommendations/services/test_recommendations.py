"""Tests the API of recommendations: what is shown, applied and dismissed, and for whom."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.identity.tenants import CreateTenant
from controlplane.commands.vm.next_size import NextSizePatch
from controlplane.commands.vm.vm_patch import ChangeVm, VmPatch
from controlplane.commands.vm.vms import ActOnVm
from controlplane.features.recommendations.commands import ApplyRecommendation
from controlplane.features.recommendations.services import survey
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.model import Power
from shared.parts.adoption import Adoption
from shared.parts.attachments import DiskState, VmSnapshot
from shared.parts.spec_parts import DeviceSpec
from shared.records.history_entries import AuditRecord
from shared.records.identity import Role, Tenant
from shared.records.recommendations import Dismissals, RecommendationKind, premise_of
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import BORN, SYSTEM, World
from tests.worlds.features.advised_world import NOW, Advised

API = "/api/v1"
PATH = f"{API}/recommendations"


@pytest.fixture
def cell():
    return Advised(World())


async def listed(client, **query):
    page = (await client.get(PATH, params=query)).raise_for_status().json()
    return [(each["kind"], each["object_name"]) for each in page["items"]]


def path_of(kind, object_id, action=""):
    return f"{PATH}/{kind}-{object_id.partition('-')[2]}" + (action and f"/actions/{action}")


def snapshot(name, at, **fields):
    return VmSnapshot(id=name, name=name, created_at=at, files=(), **fields)


async def test_each_kind_is_found_and_listed_in_pages(cell, monkeypatch):
    monkeypatch.setattr(survey, "VMS_AT_ONCE", 2)
    cell.vm("large", cpu_percent=50)
    cell.vm("small", 2, cpu_percent=199)
    cell.vm("right", 2, cpu_percent=120)
    cell.vm("idle", cpu_percent=1)
    cell.vm("off", runs=False)
    cell.change(cell.vm("adopted", cpu_percent=50), adoption=Adoption())
    cell.volume("data")
    kept = cell.vm("kept")
    snapshots = (
        snapshot("old", BORN),
        snapshot("clone", BORN, temporary=True),
        snapshot("new", NOW),
    )
    status = replace(cell.world.state.vms[kept].record.status, kept_gib={"default": 7})
    cell.change(kept, disks=DiskState(snapshots=snapshots), status=status)
    cell.pass_month()
    items, query = [], {"limit": 4}
    async with cell.world.client() as client:
        for _ in range(2):
            page = (await client.get(PATH, params=query)).json()
            items, query["cursor"] = items + page["items"], page["next_cursor"]
        assert await listed(client, kind="off") == await listed(client, object="off") != []

    assert page["next_cursor"] is None
    assert [(each["kind"], each["object_name"]) for each in items] == [
        ("idle", "idle"),
        ("off", "off"),
        ("old_snapshots", "kept"),
        ("too_large", "large"),
        ("too_small", "small"),
        ("unattached", "data"),
    ]
    assert items[2]["commands"] == ["novacron --tenant default vm snapshot rm kept old"]
    assert items[4]["frees"]["vcpus"] == -1
    assert page["frees"] == {
        "vcpus": 12,
        "memory_mib": 8192,
        "disk_gib": 120,
        "snapshot_gib": 7,
        "at_most": True,
    }
    assert page["notes"] == [
        "1 continuously running VM lacks more than a day of metrics, so usage cannot be evaluated."
    ]


async def test_a_vm_whose_devices_no_figure_shows_is_not_idle(cell):
    gpu = cell.vm("gpu", 1, 512, cpu_percent=1)
    spec = cell.world.state.vms[gpu].record.spec
    cell.change(gpu, spec=replace(spec, devices=(DeviceSpec(name="gpu"),)))
    cell.change(cell.vm("tied", cpu_percent=1), adoption=Adoption(ties=("it has a PCI device",)))
    cell.change(cell.vm("adopted", cpu_percent=1), adoption=Adoption())
    cell.pass_month()
    async with cell.world.client() as client:
        assert await listed(client) == [("idle", "adopted")]


async def test_a_changed_size_in_the_ledger_prevents_another(cell):
    cell.vm("large", cpu_percent=50)
    cell.pass_month()
    day = cell.ledger.days[5]
    line = replace(day.lines[0], holding=replace(day.lines[0].holding, vcpus=16))
    cell.ledger.days[5] = replace(day, lines=(line,))
    async with cell.world.client() as client:
        assert await listed(client) == []


async def test_what_the_records_have_outdated_is_neither_shown_nor_applied(cell):
    world = cell.world
    large, idle = cell.vm("large", cpu_percent=50), cell.vm("idle", 1, 512, cpu_percent=1)
    off, volume = cell.vm("off", runs=False), cell.volume("data")
    cell.vm("flavored", flavor=cell.flavor("big", 8, 8192), cpu_percent=50)
    cell.flavor("half", 4, 8192)
    cell.pass_month()
    premise = premise_of(RecommendationKind.TOO_LARGE, world.state.vms[large].record)
    async with world.client() as client:
        assert len(await listed(client)) == 5
        more = VmPatch(next_size=NextSizePatch(vcpus=16))
        world.apply(ChangeVm(vm_id=large, patch=more, by=SYSTEM))
        world.apply(ActOnVm(vm_id=idle, action=VmAction.STOP, by=SYSTEM))
        world.apply(ActOnVm(vm_id=off, action=VmAction.START, by=SYSTEM))
        (await client.delete(f"{API}/volumes/{volume}")).raise_for_status()
        (await client.delete(f"{API}/flavors/half")).raise_for_status()
        assert await listed(client) == []
        refused = await client.post(path_of("too-large", large, "apply"), json={})

    assert refused.status_code == 404
    assert "'large' already has a pending resize" in refused.json()["detail"]
    late = ApplyRecommendation(
        premise=premise, size=NextSizePatch(vcpus=4), deadline_s=1, by=SYSTEM
    )
    with pytest.raises(StateConflict, match="pending resize"):
        world.apply(late)
    assert world.state.vms[large].record.next_size.vcpus == 16


async def test_apply_sets_a_flavor_once_and_never_deletes(cell):
    vm_id = cell.vm("web", flavor=cell.flavor("big", 8, 8192), cpu_percent=50)
    cell.flavor("half", 4, 8192)
    off = cell.vm("off", runs=False)
    cell.change(off, protected=True)
    cell.pass_month()
    async with cell.world.client() as client:
        path, key = path_of("too-large", vm_id, "apply"), {"Idempotency-Key": "once"}
        first, again = [await client.post(path, json={}, headers=key) for _ in range(2)]
        refused = await client.post(path_of("off", off, "apply"), json={})

    assert first.json() == again.json()
    assert (
        first.json()["detail"] == "it will have flavor half (4 vCPUs and 8 GiB) at its next start"
    )
    vm = cell.world.state.vms[vm_id].record
    assert (vm.spec.vcpus, vm.spec.power, vm.next_size.flavor) == (8, Power.RUNNING, "half")
    assert refused.status_code == 409
    assert refused.json()["detail"].endswith(
        "vm unprotect off; novacron --tenant default vm rm off"
    )
    assert not cell.world.state.vms[off].record.deleting


async def test_an_idle_vm_without_recent_figures_is_not_shut_down(cell):
    vm_id = cell.vm("idle", cpu_percent=1)
    cell.pass_month()
    async with cell.world.client() as client:
        refused = await client.post(path_of("idle", vm_id, "apply"), json={})

    assert refused.status_code == 409
    assert "it is unknown whether 'idle' is still idle" in refused.json()["detail"]
    assert cell.world.state.vms[vm_id].record.spec.power is Power.RUNNING


async def test_a_dismissal_is_audited_can_be_undone_and_uncovers_a_smaller_size(cell):
    state, vm_id = cell.world.state, cell.vm("licences", cpu_percent=1)
    cell.pass_month()
    dismiss = path_of("idle", vm_id, "dismiss")
    async with cell.world.client() as client:
        key = {"Idempotency-Key": "once"}
        answers = [
            await client.post(dismiss, json={"reason": "a spare"}, headers=key) for _ in "12"
        ]
        assert [each.json()["dismissed"]["reason"] for each in answers] == ["a spare"] * 2
        cell.world.clock.at += timedelta(hours=2)
        assert await listed(client) == [("too_large", "licences")]
        assert await listed(client, dismissed=True) == [("idle", "licences")]
        refused = await client.post(path_of("idle", vm_id, "apply"), json={})
        assert "admin has dismissed" in refused.json()["detail"]
        assert (await client.post(path_of("off", vm_id, "dismiss"), json={})).status_code == 404
        (await client.post(dismiss, json={"undo": True})).raise_for_status()
        assert await listed(client) == [("idle", "licences")]

    audited = [each for each in state.history.values() if isinstance(each, AuditRecord)][-2:]
    assert [(each.action, each.name) for each in audited] == [
        ("vm.dismiss_recommendation", "licences"),
        ("vm.undismiss_recommendation", "licences"),
    ]
    assert "a spare" in str(audited[0].changes)
    assert state.count(Dismissals) == 0


async def test_dismissals_go_with_their_objects(cell):
    objects = (
        ("off", cell.vm("off", runs=False), "vms"),
        ("unattached", cell.volume("v"), "volumes"),
    )
    cell.pass_month()
    async with cell.world.client() as client:
        for kind, object_id, collection in objects:
            (await client.post(path_of(kind, object_id, "dismiss"), json={})).raise_for_status()
            assert cell.world.state.count(Dismissals) == 1
            (await client.delete(f"{API}/{collection}/{object_id}")).raise_for_status()
            assert cell.world.state.count(Dismissals) == 0


async def test_a_tenants_user_learns_of_no_replica_and_no_other_tenant(cell):
    world = cell.world
    named = Tenant(id="", name="web", created_at=BORN, updated_at=BORN)
    web = world.apply(CreateTenant(tenant=named, by=SYSTEM))
    cell.vm("mine", tenant=web, cpu_percent=50)
    cell.vm("theirs", cpu_percent=50)
    cell.vm("unmeasured")
    cell.pass_month()
    cell.unanswered = ("r2",)
    token = token_of(world, make_user(world, "ada", {web: Role.VIEWER}))
    async with world.client(token=token) as client:
        assert await listed(client) == [("too_large", "mine")]
        notes = (await client.get(PATH)).json()["notes"]

    assert notes == ["Some metrics cannot be read now, so recommendations may be missing."]


async def test_nothing_is_recommended_or_written_before_the_upgrade_is_finalized(cell):
    state, vm_id = cell.world.state, cell.vm("large", cpu_percent=50)
    cell.pass_month()
    state.put(replace(state.cluster(), schema_level=4), state.revision)
    async with cell.world.client() as client:
        page = (await client.get(PATH)).json()
        refused = await client.post(path_of("too-large", vm_id, "dismiss"), json={})

    assert (page["items"], len(page["notes"])) == ([], 1)
    assert refused.json()["code"] == "upgrade_unfinished"
