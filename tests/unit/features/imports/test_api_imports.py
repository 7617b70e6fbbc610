"""The API plans imports with all their faults, and refuses what could let both guests run."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.vms import CreateVm
from controlplane.features.backups.commands.backup_index import Source
from controlplane.features.backups.commands.restores import Course, RestoreAsVm
from controlplane.features.backups.retention import surplus
from controlplane.features.imports.commands.rollback import restart_imported_vm
from shared.errors import StateConflict
from shared.firmware.boot_entries import KNOWN_LOADERS
from shared.journals.imports import Hold
from shared.messages.source_vms import Obstacle
from shared.model import Power, Vm
from shared.parts.expiry import Expiry
from shared.parts.hardware import DiskBus
from shared.parts.spec_parts import Firmware
from shared.records.backups import BackupSeries
from shared.records.imports import Import
from tests.worlds.api.world import SYSTEM, new_vm
from tests.worlds.core.archived import archive
from tests.worlds.features.import_world import ImportWorld
from tests.worlds.samples.imports import COPIED, FOUND

WEB = {"source": "old", "vm": "Web Shop"}
IMPORT = "/imports/web-shop"
(DISK,), (NIC,) = FOUND.disks, FOUND.nics


async def plan(world: ImportWorld, **more: Any) -> Any:
    return await world.ask_api("POST", "/imports?dry_run=true", WEB | more)


def faults(answer: Any) -> list[tuple[str, str]]:
    return [(each["pointer"], each["code"]) for each in answer.get("faults") or answer["errors"]]


def series(world: ImportWorld) -> BackupSeries:
    (stored,) = world.state.all_of(BackupSeries)
    return stored.record


async def test_source_is_made_with_the_key_that_its_machine_shows() -> None:
    world = ImportWorld()
    place = {"url": "libvirt://root@kvm7"}
    world.vaults.reached("192.0.2.9:8446").sources.add(place["url"])
    seen = await world.ask_api("POST", "/import-sources/actions/probe", place)

    other = place | {"name": "kvm7", "host_key": "ssh-ed25519 AAAA"}
    refused = await world.ask_api("POST", "/import-sources", other)
    assert faults(refused) == [("/host_key", "not_allowed")]
    assert seen["fingerprint"] in refused["errors"][0]["message"]

    made = await world.ask_api("POST", "/import-sources", other | {"host_key": seen["host_key"]})
    assert (made["kind"], made["target_name"]) == ("libvirt", "nightly")
    assert made["authorized_line"] == seen["authorized_line"]


async def test_bad_source_has_all_its_faults_at_once() -> None:
    body = {"name": f"vm-{'0' * 26}", "url": "files://me:secret@nas/vms", "target": "weekly"}
    refused = await ImportWorld().ask_api("POST", "/import-sources", body | {"host_key": "a b"})

    assert [pointer for pointer, _ in faults(refused)] == ["/name", "/url", "/target"]


async def test_plan_keeps_what_the_guest_knows_and_changes_nothing() -> None:
    world = ImportWorld()
    before = world.state.revision

    found = await plan(world)

    spec = found["spec"]
    assert (found["verdict"], found["name"], found["node_name"]) == ("ready", "web-shop", "n1")
    assert (spec["hardware"]["disk_bus"], spec["disks"][0]["size_gib"]) == ("virtio-scsi", 2)
    assert (spec["nics"][0]["mac"], spec["nics"][0]["slot"]) == (NIC.mac, 18)
    assert found["at_source"][:2] == [
        "qm shutdown 100, never by force",
        "qm set 100 --lock migrate",
    ]
    assert found["down_at_once_s"] < found["down_s"]
    assert (world.state.revision, world.old.runs) == (before, True)


async def test_every_fault_comes_at_once_and_nothing_is_made() -> None:
    world = ImportWorld()
    taken = new_vm("web-shop", nics=[{"network": "lan", "mac": NIC.mac}])
    await world.ask_api("POST", "/vms", taken)
    world.old.found = replace(
        FOUND,
        vcpus=0,
        nics=(NIC, replace(NIC, network="VM Network", mac="", slot=19)),
        obstacles=(Obstacle(code="under_ha", message="HA would start it again"),),
    )

    planned = await plan(world, pool="fast", choices={"flavor": "huge"})
    refused = await world.ask_api("POST", "/imports", WEB | {"pool": "fast"})

    assert faults(planned) == [
        ("/vm", "under_ha"),
        ("/choices/flavor", "not_found"),
        ("/networks", "missing"),
        ("/name", "duplicate"),
        ("/pool", "not_found"),
        ("/vm", "duplicate"),
    ]
    assert "--network 'VM Network=NAME'" in planned["faults"][2]["message"]
    assert (refused["status"], len(refused["errors"])) == (422, 5)
    assert not list(world.state.all_of(Import))


@pytest.mark.parametrize(
    "lie",
    [
        {"vcpus": 10**6},
        {"memory_mib": -1},
        {"disks": (replace(DISK, size_bytes=2**62),)},
        {"disks": (DISK,) * 17},
        {"disks": ()},
        {"nics": (replace(NIC, mac="no address"),)},
        {"nics": (replace(NIC, mac="ff:ff:ff:ff:ff:ff"),)},
        {"nics": (replace(NIC, slot=10**6),)},
    ],
    ids=lambda lie: str(lie)[:40],
)
async def test_impossible_vm_of_a_source_is_refused(lie: dict[str, Any]) -> None:
    world = ImportWorld()
    world.old.found = replace(FOUND, **lie)

    (listed,) = (await world.ask_api("GET", "/import-sources/old/vms"))["items"]

    assert (listed["verdict"], faults(listed)[0][0]) == ("refused", "/vm")


async def test_uefi_guest_from_vmware_gets_what_lets_it_boot() -> None:
    world = ImportWorld()
    disk = replace(DISK, bus=DiskBus.PVSCSI, controller="VMware Paravirtual")
    world.old.found = replace(FOUND, firmware=Firmware.UEFI, disks=(disk,))

    assert [each["what"] for each in (await plan(world))["losses"]] == [
        "controller VMware Paravirtual"
    ]
    await world.copy()
    assert world.record.blueprint.spec.hardware.disk_bus is DiskBus.SATA
    assert world.record.blueprint.uefi_variables == KNOWN_LOADERS


async def test_guarded_network_needs_the_address_that_the_guest_has() -> None:
    world = ImportWorld()
    await world.ask_api("POST", "/networks", {"name": "lan", "subnet": "10.0.4.0/24"})

    assert "blocks all other addresses" in (await plan(world))["losses"][0]["means"]
    named = await plan(world, choices={"addresses": ["10.0.4.77"]})
    assert (named["losses"], named["spec"]["nics"][0]["address"]) == ([], "10.0.4.77")
    wrong = await plan(world, choices={"addresses": ["10.9.9.9"]})
    assert faults(wrong) == [("/choices/addresses", "not_allowed")]


async def test_networks_and_choices_are_remembered() -> None:
    world = ImportWorld()
    world.old.found = replace(FOUND, nics=(replace(NIC, network="vmbr1"),))

    await world.copy(
        name="shop", networks={"vmbr1": "lan", "vmbr2": "lam"}, choices={"windows": True}
    )
    await world.copy()

    source = await world.ask_api("GET", "/import-sources/old")
    assert source["networks"] == {"vmbr0": "lan", "vmbr1": "lan"}
    assert (world.record.name, world.record.blueprint.spec.hardware.windows) == ("shop", True)


async def test_nic_without_a_network_there_can_get_one() -> None:
    world = ImportWorld()
    world.old.found = replace(FOUND, nics=(replace(NIC, network=""),))

    first = await plan(world)
    assert first["verdict"] == "undecided"
    assert "--network unnamed=NAME" in first["faults"][0]["message"]
    assert (await plan(world, networks={"unnamed": "lan"}))["verdict"] == "ready"


async def test_two_vms_of_one_name_are_told_apart_by_their_keys() -> None:
    world = ImportWorld()
    world.there.add(replace(FOUND, key="101"))

    assert "(100, 101)" in (await plan(world))["errors"][0]["message"]
    assert (await plan(world, vm="101"))["key"] == "101"


async def test_copy_of_many_moments_is_only_tried_and_goes_with_its_import() -> None:
    world = ImportWorld()
    at_rest, old, new = await world.copy(many_moments=False), await world.copy(), await world.copy()
    vm = CreateVm(name="x", tenant="default", labels={}, spec=COPIED.blueprint.spec, by=SYSTEM)
    course = Course(steps=("place",), no_return=frozenset())
    restore = RestoreAsVm(source=Source(series=series(world).id, backup=new), vm=vm, course=course)

    with pytest.raises(StateConflict, match="not crash-consistent"):
        world.apply(restore)
    assert surplus(series(world), {}, datetime(2100, 1, 1, tzinfo=UTC)) == (old,)
    await world.ask_api("DELETE", IMPORT)
    assert surplus(series(world), {}, datetime(2100, 1, 1, tzinfo=UTC)) == (old, new)
    world.apply(replace(restore, source=Source(series=series(world).id, backup=at_rest)))


async def test_start_leaves_an_old_guest_alone_that_it_could_not_replace() -> None:
    world = ImportWorld()
    await world.copy()
    world.old.locked = True
    locked = await world.ask_api("POST", f"{IMPORT}/actions/start", {})
    world.old.locked, world.old.found = False, replace(FOUND, memory_mib=65536)
    large = await world.ask_api("POST", f"{IMPORT}/actions/start", {})

    assert faults(locked) == [("/vm", "old_guest_runs")]
    assert faults(large) == [("/vm", "unschedulable")]
    assert not world.state.vms


async def test_files_start_only_on_the_word_of_a_person() -> None:
    world = ImportWorld("files://me@nas/srv/vms")
    await world.copy()
    start = f"{IMPORT}/actions/start"

    in_use = await world.ask_api("POST", start, {"confirm_off": True})
    assert "its files are locked" in in_use["errors"][0]["message"]
    world.old.stop()
    assert "--confirm-off" in (await world.ask_api("POST", start, {}))["errors"][0]["message"]
    assert (await world.ask_api("POST", start, {"confirm_off": True}))["kind"] == "vm.import"
    audited = [getattr(entry, "action", "") for entry in world.state.history.values()]
    assert audited.count("import.confirm_off") == 1


@pytest.mark.parametrize("many_moments", [True, False])
async def test_dead_source_leaves_only_a_copy_at_rest_to_start(many_moments: bool) -> None:
    world = ImportWorld()
    copy = await world.copy(many_moments=many_moments)
    world.there.is_away = True
    start = f"{IMPORT}/actions/start"

    assert (await world.ask_api("POST", start, {}))["code"] == "source_unreachable"
    confirmed = await world.ask_api("POST", start, {"confirm_off": True})

    if many_moments:
        assert (
            "it cannot start without the source, because no copy was taken after the guest stopped"
            in confirmed["detail"]
        )
    else:
        assert confirmed["details"]["backup"] == copy


async def test_started_vm_is_the_old_one_and_keeps_its_way_back() -> None:
    world = ImportWorld()
    await world.start()

    assert (world.vm.domain_uuid, world.vm.ports[0].mac) == (FOUND.uuid, NIC.mac)
    assert (await world.ask_api("GET", IMPORT))["phase"] == "started"
    assert (await plan(world))["verdict"] == "imported"
    released = await world.ask_api("POST", "/vms/web-shop/actions/release", {})
    assert "novacron import rm web-shop" in released["detail"]
    assert (await world.ask_api("DELETE", "/import-sources/old"))["code"] == "in_use"
    assert (await world.ask_api("DELETE", "/backup-targets/nightly"))["code"] == "in_use"
    world.there.add(replace(FOUND, key="101", name="twin", nics=()))
    assert "has the same UUID" in (await plan(world, vm="twin"))["faults"][0]["message"]


async def test_unreachable_files_never_start_from_an_earlier_copy() -> None:
    world = ImportWorld("files://me@nas/srv/vms")
    await world.copy(many_moments=False)
    world.there.is_away = True

    refused = await world.ask_api("POST", f"{IMPORT}/actions/start", {"confirm_off": True})

    assert (refused["code"], world.state.vms) == ("source_unreachable", {})


async def test_other_vm_under_the_same_id_is_neither_copied_nor_stopped() -> None:
    world = ImportWorld()
    await world.copy()
    world.old.found = replace(FOUND, uuid=FOUND.uuid.replace("0100", "0200"))

    assert faults(await plan(world)) == [("/vm", "another_vm")]
    assert faults(await world.ask_api("POST", f"{IMPORT}/actions/start", {})) == [
        ("/vm", "another_vm")
    ]


async def test_other_vm_that_runs_under_the_same_id_does_not_keep_an_import() -> None:
    world = ImportWorld()
    await world.start()
    world.old.found = replace(FOUND, uuid=FOUND.uuid.replace("0100", "0200"))
    world.old.locked = False
    world.old.start()

    await world.ask_api("DELETE", IMPORT)

    assert not list(world.state.all_of(Import))


async def test_restored_twin_and_old_guest_keep_each_other_out() -> None:
    world = ImportWorld()
    await world.start()
    vm = world.vm
    backups = archive(world.vaults, vm, world.ids.new("backup"), {})
    world.state.put(backups, world.state.revision)
    world.state.remove(Vm, vm.id)

    restore = f"/backups/{backups.backups[0].id}/actions/restore"
    refused = await world.ask_api("POST", restore, {"keep_addresses": True})
    assert faults(refused) == [("/keep_addresses", "not_allowed")]
    await world.ask_api("POST", "/vms", new_vm(nics=[{"network": "lan", "mac": NIC.mac}]))
    assert (
        "has the same MAC" in (await world.ask_api("POST", f"{IMPORT}/actions/back", {}))["detail"]
    )


async def test_import_ends_only_when_the_old_guest_is_off() -> None:
    world = ImportWorld()
    await world.start()
    vm_id = world.vm.id

    world.old.start()
    for method, path in (("DELETE", IMPORT), ("POST", f"{IMPORT}/actions/confirm-off")):
        assert "is running: shut it down" in (await world.ask_api(method, path))["detail"]
    world.there.is_unsure = True
    assert "cannot report" in (await world.ask_api("DELETE", IMPORT))["detail"]
    world.there.is_away = True
    assert "--confirm-off" in (await world.ask_api("DELETE", IMPORT))["detail"]

    await world.ask_api("POST", f"{IMPORT}/actions/confirm-off")
    await world.ask_api("DELETE", IMPORT)
    assert not list(world.state.all_of(Import))
    assert world.state.vms[vm_id].record.old_self is None


async def test_imports_wait_for_the_end_of_an_upgrade() -> None:
    world = ImportWorld()
    cluster = world.state.cluster()
    assert cluster is not None
    world.state.put(replace(cluster, schema_level=4), world.state.revision)
    source = {"name": "new", "url": "libvirt://kvm7", "host_key": "a b"}

    for path, body in (("/imports", WEB), ("/import-sources", source)):
        assert (await world.ask_api("POST", path, body))["code"] == "upgrade_unfinished"


@pytest.mark.parametrize("hold", list(Hold))
async def test_view_says_whether_the_source_may_run(hold: Hold) -> None:
    world = ImportWorld()
    await world.start()
    held = replace(world.vm, old_self=replace(world.vm.old_self, hold=hold))
    world.state.put(held, world.state.revision + 1)

    shown = await world.ask_api("GET", "/vms/web-shop")
    assert shown["source_may_run"] is (hold is not Hold.NONE)


@pytest.mark.parametrize("is_expired", [False, True])
async def test_failed_rollback_restarts_no_vm_that_has_expired(is_expired: bool) -> None:
    world = ImportWorld()
    await world.start()
    begun = await world.ask_api("POST", f"{IMPORT}/actions/back", {})
    now, vm = world.clock.now(), world.vm
    expiry = Expiry(until=now, expired_at=now if is_expired else None)
    stopped = replace(vm, spec=replace(vm.spec, power=Power.STOPPED), expiry=expiry)
    world.state.put(stopped, world.state.revision)
    transaction = Transaction(world.state, world.ids, now)
    operation = world.state.operations[begun["id"]].record

    journal = replace(operation.saga, was_running=True)
    restart_imported_vm(transaction, replace(operation, saga=journal))

    after = transaction.vm(vm.id)
    assert (after.spec.power is Power.STOPPED, after.expiry) == (is_expired, expiry)
