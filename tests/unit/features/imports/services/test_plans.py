"""An import keeps its networks, topology and boot order, and completes bare disks."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import REVIEW_LEVEL, STORAGE_LEVEL
from shared.messages.source_vms import BARE_DISK, LINK_LOSS, FoundDisk, FoundVm, Loss
from shared.parts.hardware import DiskBus
from shared.parts.live.changes import Link
from shared.parts.spec_parts import Firmware
from shared.records.imports import Import
from shared.text.units import GIB
from tests.worlds.features.import_world import ImportWorld
from tests.worlds.samples.imports import FOUND

(DISK,), (NIC,) = FOUND.disks, FOUND.nics
START = "/imports/web-shop/actions/start"
HYPER_V_NIC = {"network": "lan", "mac": "00155D010203"}


async def plan(world: ImportWorld, **more: Any) -> Any:
    body = {"source": "old", "vm": "100"} | more
    return await world.ask_api("POST", "/imports?dry_run=true", body)


def faults(answer: Any) -> list[tuple[str, str]]:
    return [(each["pointer"], each["code"]) for each in answer.get("faults") or answer["errors"]]


def set_level(world: ImportWorld, level: int) -> None:
    cluster = world.state.cluster()
    assert cluster is not None
    world.state.put(replace(cluster, schema_level=level), world.state.revision)


def bare_disks(*paths: str) -> FoundVm:
    disks = (FoundDisk(ref=f"disk{n}", place=path, size_bytes=GIB) for n, path in enumerate(paths))
    name = paths[0].partition(".")[0]
    return FoundVm(key="//".join(paths), name=name, kind=BARE_DISK, disks=tuple(disks))


async def hyper_v_world() -> ImportWorld:
    world = ImportWorld("files://me@nas/srv/vms")
    world.there.vms.clear()
    for paths in (["office.vhdx"], ["data.vhdx"], ["office.vhdx", "data.vhdx"]):
        world.there.add(bare_disks(*paths), runs=False)
    await world.ask_api("POST", "/flavors", {"name": "two", "vcpus": 2, "memory_mib": 512})
    return world


@pytest.mark.parametrize("is_finalized", [True, False])
@pytest.mark.parametrize("mac", [NIC.mac, ""])
async def test_import_keeps_its_network_when_a_later_one_names_another(
    is_finalized: bool, mac: str
) -> None:
    world = ImportWorld()
    if not is_finalized:
        set_level(world, STORAGE_LEVEL)
    await world.ask_api(
        "POST", "/networks", {"name": "public", "subnet": "10.0.9.0/24", "nat": True}
    )
    world.old.found = replace(FOUND, nics=(replace(NIC, mac=mac),))
    world.there.add(replace(FOUND, key="101", name="wiki", uuid="", nics=(replace(NIC, mac=""),)))
    await world.copy()
    await world.copy(vm="wiki", networks={"vmbr0": "public"})

    await world.copy()
    await world.ask_api("POST", START, {})

    (vm,) = world.state.vms.values()
    assert vm.record.spec.nics[0].network == "lan"
    records = [stored.record for stored in world.state.all_of(Import)]
    assert [bool(record.networks) for record in records] == [is_finalized] * 2


async def test_nic_that_has_moved_since_the_copy_gets_no_default_of_the_source() -> None:
    world = ImportWorld()
    await world.copy()
    await world.ask_api("PATCH", "/import-sources/old", {"networks": {"vmbr1": "lan"}})
    world.old.found = replace(FOUND, nics=(replace(NIC, network="vmbr1"),))

    assert faults(await world.ask_api("POST", START, {})) == [("/networks", "missing")]
    assert (await plan(world, networks={"vmbr1": "lan"}))["networks"] == {"vmbr1": "lan"}


async def test_nameless_networks_are_told_apart() -> None:
    world = ImportWorld()
    nics = tuple(replace(NIC, network="", mac="", slot=slot) for slot in (18, 19))
    world.old.found = replace(FOUND, nics=nics)

    (fault,) = (await plan(world, networks={"unnamed": "lan"}))["faults"]

    assert "--network unnamed-2=NAME" in fault["message"]


@pytest.mark.parametrize(
    ("vcpus", "had", "sockets"), [(8, 1, 1), (8, 2, 2), (8, 0, 1), (5, 2, 1), (4, 4, None)]
)
async def test_vm_keeps_its_sockets(vcpus: int, had: int, sockets: int | None) -> None:
    world = ImportWorld()
    world.old.found = replace(FOUND, vcpus=vcpus, sockets=had)

    assert (await plan(world))["spec"]["sockets"] == sockets


async def test_topology_and_boot_order_are_losses_until_the_upgrade_is_finalized() -> None:
    world = ImportWorld()
    world.old.found = replace(FOUND, sockets=1, disks=(DISK, replace(DISK, ref="scsi1")))
    after = await plan(world)
    set_level(world, STORAGE_LEVEL)
    before = await plan(world)

    assert (after["spec"]["hardware"]["boot_all_disks"], after["losses"]) == (True, [])
    assert (before["spec"]["hardware"]["boot_all_disks"], before["spec"]["sockets"]) == (
        False,
        None,
    )
    assert ["finalize-upgrade" in loss["means"] for loss in before["losses"]] == [True, True]


@pytest.mark.parametrize(
    ("level", "reported", "link", "warnings"),
    [
        (REVIEW_LEVEL, "down", "down", []),
        (REVIEW_LEVEL - 1, "down", "up", ["connected: finalize the upgrade before the start"]),
        (REVIEW_LEVEL, "up", "up", ["connected"]),
    ],
    ids=["finalized", "not finalized", "older vault"],
)
async def test_disconnected_nic_stays_down_or_is_a_loss(
    level: int, reported: Link, link: Link, warnings: list[str]
) -> None:
    world = ImportWorld()
    set_level(world, level)
    nics = (NIC, replace(NIC, mac="", slot=19, guest_name="", link=reported))
    loss = Loss(what=f"{LINK_LOSS} net1", means="connected")
    world.old.found = replace(FOUND, nics=nics, losses=(loss,))

    planned = await plan(world)
    await world.copy()
    await world.ask_api("POST", START, {})

    (vm,) = world.state.vms.values()
    assert [nic.link for nic in vm.record.spec.nics] == ["up", link]
    assert [loss["means"].partition(" (")[0] for loss in planned["losses"]] == warnings
    assert ("link down" in planned["parts"][-1]["becomes"]) == (link == "down")


async def test_plan_says_what_a_partition_table_has_decided() -> None:
    world = ImportWorld()
    guessed = ("firmware", "system")
    world.old.found = replace(FOUND, firmware=Firmware.UEFI, windows=True, guessed=guessed)

    firmware, system = (await plan(world))["notes"]

    assert "inferred from the partition table: UEFI" in firmware
    assert "inferred from the partition table: Windows" in system
    assert (await plan(world, choices={"firmware": "bios", "windows": True}))["notes"] == []


@pytest.mark.parametrize(("windows", "remedy"), [(True, "safe mode"), (False, "dracut")])
async def test_controller_that_uefi_lacks_has_a_remedy(windows: bool, remedy: str) -> None:
    world = ImportWorld()
    disks = (replace(DISK, bus=DiskBus.LSI_SAS),)
    world.old.found = replace(FOUND, firmware=Firmware.UEFI, windows=windows, disks=disks)

    assert remedy in (await plan(world))["losses"][0]["means"]


async def test_each_exceeded_limit_is_named_with_its_remedy() -> None:
    world = ImportWorld()
    world.old.found = replace(FOUND, vcpus=300, memory_mib=16, disks=(DISK,) * 21, nics=(NIC,) * 10)

    disks, nics, vcpus, memory = (fault["message"] for fault in (await plan(world))["faults"])

    assert disks == "it has 21 disks, but the limit is 16: remove 5 at the source"
    assert nics == "it has 10 NICs, but the limit is 8: remove 2 at the source"
    assert ("300 vCPUs" in vcpus, "16 MiB" in memory, "--flavor" in memory) == (True,) * 3


async def test_plan_of_a_bare_disk_names_what_it_lacks() -> None:
    found = await plan(await hyper_v_world(), vm="office", choices={"flavor": "two"})

    assert ["--nic" in loss["means"] for loss in found["losses"]] == [True]
    assert ["--disk" in note for note in found["notes"]] == [True]


async def test_bare_disks_start_as_one_vm_with_a_nic() -> None:
    world = await hyper_v_world()
    await world.copy(vm="office", choices={"flavor": "two"})
    await world.copy(vm="office", disks=["data"], choices={"nics": [HYPER_V_NIC]})
    await world.copy(vm="office")

    listed = (await world.ask_api("GET", "/import-sources/old/vms"))["items"]
    assert {each["key"] for each in listed} == {world.record.key} == {"office.vhdx//data.vhdx"}
    assert faults(await plan(world, vm="data", choices={"flavor": "two"})) == [("/vm", "duplicate")]
    await world.ask_api("POST", "/imports/office/actions/start", {"confirm_off": True})
    spec = world.vm.spec
    assert [disk.name for disk in spec.disks] == ["root", "disk1"]
    assert [(nic.network, nic.mac) for nic in spec.nics] == [("lan", "00:15:5d:01:02:03")]
    assert (spec.hardware.nic_model, spec.sockets) == ("e1000e", 1)


async def test_security_groups_filter_every_nic_and_stay_for_later_copies() -> None:
    world = await hyper_v_world()
    choices = {"flavor": "two", "nics": [HYPER_V_NIC], "groups": ["web"]}
    refused = await plan(world, vm="office", choices=choices)
    assert ("/choices/groups", "not_found") in faults(refused)

    await world.ask_api("POST", "/security-groups", {"name": "web"})
    await world.copy(vm="office", choices=choices)
    await world.copy(vm="office")

    assert [nic.groups for nic in world.record.blueprint.spec.nics] == [("web",)]


async def test_bad_disks_and_nics_have_all_their_faults() -> None:
    world = await hyper_v_world()
    world.there.add(FOUND)
    nics = [HYPER_V_NIC | {"mac": "01:00:00:00:00:01"}, {"network": "Lan"}]

    assert faults(await plan(world, vm="office", disks=["dta", "100", "office"])) == [
        ("/disks/0", "not_found"),
        ("/disks/1", "not_found"),
        ("/disks/2", "duplicate"),
    ]
    assert faults(await plan(world, disks=["data"])) == [("/disks", "not_allowed")]
    assert faults(await plan(world, choices={"nics": nics[:1]}))[0][0] == "/choices/nics/0/mac"
    assert faults(await plan(world, choices={"nics": nics}))[0][0] == "/choices/nics/1/network"


@pytest.mark.parametrize(
    "more",
    [
        {"disks": ["data"]},
        {"vm": "office.vhdx//data.vhdx"},
        {"choices": {"nics": [HYPER_V_NIC]}},
        {"choices": {"boot_all_disks": False}},
        {"choices": {"groups": ["web"]}},
    ],
)
async def test_further_disks_and_nics_wait_for_the_end_of_an_upgrade(more: dict[str, Any]) -> None:
    world = await hyper_v_world()
    set_level(world, STORAGE_LEVEL)

    assert (await plan(world, **{"vm": "office"} | more))["code"] == "upgrade_unfinished"


async def test_other_disks_are_refused_while_a_copy_runs_instead_of_being_dropped() -> None:
    world = await hyper_v_world()
    body = {"source": "old", "vm": "office", "choices": {"flavor": "two"}}
    first = await world.ask_api("POST", "/imports", body)

    assert (await world.ask_api("POST", "/imports", body))["id"] == first["id"]
    refusal = await world.ask_api("POST", "/imports", body | {"disks": ["data"]})
    assert "is copying it: wait for it to finish" in refusal["detail"]


@pytest.mark.parametrize("change", ["joins another NIC", "loses a NIC", "has a mapped name"])
async def test_a_start_asks_for_a_network_that_the_copy_does_not_settle(change: str) -> None:
    world = ImportWorld()
    set_level(world, STORAGE_LEVEL)
    public = {"name": "public", "subnet": "10.0.9.0/24", "nat": True}
    await world.ask_api("POST", "/networks", public)
    inner = replace(NIC, mac="", slot=None)
    outer = replace(inner, network="vmbr1")
    world.old.found = replace(FOUND, nics=(outer, inner))
    await world.ask_api("PATCH", "/import-sources/old", {"networks": {"public": "lan"}})
    await world.copy(networks={"vmbr1": "public"})
    nics = {
        "joins another NIC": (inner, inner),
        "loses a NIC": (inner,),
        "has a mapped name": (outer, inner, replace(inner, network="public")),
    }
    world.old.found = replace(FOUND, nics=nics[change])

    refusal = await world.ask_api("POST", START, {})

    assert not world.state.vms
    assert f"map the source network {nics[change][-1].network!r}" in str(refusal)
