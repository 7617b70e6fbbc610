"""Tests the comparison of a VM's record with a domain that others have changed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from msgspec.structs import replace

from agent.drift.comparison import foreign_files, recovery_advice, volume_above
from agent.drift.differences import differences
from agent.hypervisor.definitions import (
    DefinedDisk,
    DefinedNic,
    Definition,
    Definitions,
    ForeignFile,
    read_definition,
)
from agent.hypervisor.disk_plan import AttachedDisk, PoolVolumes, WantedDisk, merged_files
from agent.libvirt.xml.domain import parse_xml
from agent.storage.disk_steps import DETACH_TIMEOUT_S
from agent.vm.reconciler import RESYNC_PERIOD_S
from shared.errors import PoolSilent
from shared.messages.protocol import Intent, VmReport
from shared.model import DiskSpec, ObservedPower
from shared.parts.attachments import DiskFiles, DiskState, NatFacts, PoolFile, Port
from shared.text.units import GIB
from tests.worlds.agent.agent_world import VM, Node, node
from tests.worlds.agent.drift import (
    DIRECTORIES,
    GIVEN,
    NEW,
    ROOT,
    WANTED,
    create_overlay,
    layer,
    made_of,
)
from tests.worlds.core.world import desired, spec

pytestmark = pytest.mark.virtual_clock

NEWER = ROOT.replace(".qcow2", "+2.qcow2")
VOLUME = f"volume-{'0' * 26}"


def disk(*paths: str, target: str = "vda", **fields: Any) -> DefinedDisk:
    return DefinedDisk(target=target, layers=tuple(map(layer, paths)), **fields)


def found(*disks: DefinedDisk, runs: bool = False) -> tuple[ForeignFile, ...]:
    return foreign_files(WANTED, Definition(disks=disks), DIRECTORIES, runs=runs, settled=True)


@pytest.mark.parametrize(
    "defined",
    [
        (),
        (disk(f"/pool/{ROOT}"),),
        (disk(f"/pool/{NEW}"),),
        (disk(f"/pool/{ROOT}"), disk("/x/more.qcow2", target="vdb")),
        (disk("/x/more.qcow2", target="vda"), disk(f"/pool/{ROOT}", target="vdb")),
        (disk("/x/install.iso", device="cdrom"),),
        (disk("/x/more.qcow2", target="vdb"),),
        (disk("/x/more.qcow2", serial="other"),),
        (disk(f"/pool/{VOLUME}.qcow2"),),
    ],
)
def test_foreign_disk_that_replaces_no_recorded_one_is_no_obstacle(
    defined: tuple[DefinedDisk, ...],
) -> None:
    assert found(*defined) == ()


@pytest.mark.parametrize(
    ("defined", "over", "usable"),
    [
        (disk(f"/pool/{ROOT}", "/pool/vm-1-root.bak"), True, True),
        (disk("/images/debian", f"/pool/{ROOT}", "/pool/1", "/ssd/2"), True, True),
        (disk("/images/debian", f"/pool/{ROOT}", "/x/1", "/dev/vg/over"), True, False),
        (disk(f"/pool/{ROOT}", "/x/1", "/pool/2"), True, False),
        (disk(f"/pool/{ROOT}", "/pool/1", format="raw"), True, False),
        (disk(f"/pool/{ROOT}", "/pool/vm-1-root-more.qcow2", target="vdx"), True, True),
        (disk("/x/over", serial="root", target="vdx"), False, False),
        (disk("/x/over"), False, False),
        (disk(f"/ssd/{ROOT}", serial="root"), False, False),
        (disk("rbd:pool/root", serial="root"), False, False),
    ],
)
def test_a_file_in_the_place_of_a_disk_is_found_wherever_it_is(
    defined: DefinedDisk, over: bool, usable: bool
) -> None:
    last = defined.layers[-1]
    assert found(defined) == (
        ForeignFile(
            disk="root",
            target=defined.target,
            last=last.path,
            ours=f"/pool/{ROOT}",
            over=over,
            file=last.file if usable else None,
        ),
    )


def test_a_disk_that_took_the_place_of_another_in_a_running_guest_is_another() -> None:
    """Libvirt tells all that a running guest's disk lies over, and its serial number."""
    assert found(disk("/x/more.qcow2"), runs=True) == ()
    (cover,) = found(disk("/x/copy.qcow2", serial="root"), runs=True)
    assert "stop the VM" in recovery_advice(cover, VM, runs=True)


def test_recovery_advice_suggests_no_merge_into_a_file_that_a_snapshot_needs() -> None:
    """Of a change that is not made yet, the record does not say what the disk is now."""
    wanted = (WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT, NEW)),)
    unknown = Definition(disks=(disk("/x/over", serial="root"),))
    (cover,) = foreign_files(wanted, unknown, DIRECTORIES, runs=False, settled=False)
    assert cover.ours == ""
    assert "qemu-img" not in recovery_advice(cover, VM, runs=False)
    behind = Definition(disks=(disk(f"/pool/{ROOT}", "/x/over"),))
    (cover,) = foreign_files(wanted, behind, DIRECTORIES, runs=False, settled=True)
    assert (cover.ours, cover.over) == (f"/pool/{NEW}", False)


def test_a_volume_over_a_disk_is_found_without_a_definition() -> None:
    sizes = {ROOT: GIB, "1": GIB}

    def above(name: str) -> object:
        pool = PoolVolumes(sizes_bytes=sizes, allocated_bytes=sizes, below={name: ROOT})
        return volume_above(WANTED, {"default": pool})

    assert above("1") == (WANTED[0], PoolFile(pool="default", name="1"))
    assert above(NEW) is None


@pytest.mark.parametrize(
    ("files", "merged"),
    [((ROOT, NEW, NEWER), []), ((ROOT, NEWER), [NEW]), ((NEWER,), []), ((NEW, NEWER), [])],
)
def test_a_file_that_somebody_else_has_pulled_up_is_not_deleted(
    files: tuple[str, ...], merged: list[str]
) -> None:
    """As by ``virsh blockpull``: a snapshot may need what is below."""
    wanted = (WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT, NEW, NEWER)),)
    there = (AttachedDisk(target="vda", size_bytes=GIB, files=files),)
    assert [file.name for file in merged_files(wanted, there)] == merged


def test_disks_are_read_wherever_they_are() -> None:
    root = parse_xml(
        """<domain><memory unit='KiB'>65536</memory><vcpu>2</vcpu><devices>
        <disk type='file' device='disk'><driver type='qcow2'/><source file='/x/over'/>
          <backingStore type='file'><source file='/x/below'/><backingStore/></backingStore>
          <mirror><source file='/x/mirror'/></mirror>
          <target dev='vda'/><serial>root</serial></disk>
        <disk type='block' device='disk'><source dev='/dev/vg/data'/><target dev='vdb'/></disk>
        <disk type='volume'><source pool='default' volume='v'/><target dev='vdc'/></disk>
        <disk type='network'><source protocol='rbd' name='p/i'/><target dev='vdd'/></disk>
        <disk type='file' device='cdrom'><target dev='sda'/></disk>
        <disk type='file' device='cdrom'><source index='3'/><target dev='sdb'/></disk>
        <disk type='nvme'><source type='pci' namespace='1'/><target dev='vde'/></disk>
        <interface><mac address='52:AA:00:00:00:01'/><source bridge='br0'/>
          <vlan><tag id='7'/></vlan></interface>
        </devices></domain>"""
    )
    assert root is not None
    seen = read_definition(root)
    assert [[each.path for each in disk.layers] for disk in seen.disks] == [
        ["/x/below", "/x/over"],
        ["/dev/vg/data"],
        ["default/v"],
        ["rbd:p/i"],
        [],
        [],
        ["pci"],
    ]
    assert seen.disks[2].layers[0].file == PoolFile(pool="default", name="v")
    assert (seen.vcpus, seen.memory_mib) == (2, 64)
    assert seen.nics == (DefinedNic(mac="52:aa:00:00:00:01", source="br0", vlan=7),)


def take_back(it: Node) -> None:
    it.state.domains[VM].disks["vda"] = PoolFile(pool="default", name=ROOT)


async def test_a_start_waits_until_the_disk_is_back() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        create_overlay(it)
        # A copy, which lies over nothing, may be older or newer.
        del it.state.storage.over["default", "vm-1-root.bak"]
        it.state.guest_powers_off(VM)
        report = await it.wants(revision=11, generation=2, **GIVEN)
        assert it.power() is ObservedPower.SHUT_OFF
        assert report.fault is not None
        assert (report.fault.code, report.permit_used) == ("disk_elsewhere", False)
        assert f"/default/{ROOT}" in report.fault.detail
        take_back(it)
        report = await it.later()
        assert (it.power(), report.fault) == (ObservedPower.RUNNING, None)


async def test_a_stop_need_not_wait_for_the_disk() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        create_overlay(it)
        it.state.guest_powers_off(VM)
        await it.wants(revision=11, generation=2, **GIVEN)
        report = await it.wants(revision=12, generation=2, intent=Intent.STOP, **GIVEN)
        assert (report.permit_used, report.fault) == (True, None)


@pytest.mark.parametrize("runs", [True, False])
async def test_no_disk_changes_while_one_is_elsewhere(runs: bool) -> None:
    """And the guest keeps what it has, also when the change is taken back."""
    volume = DiskSpec(name="data", size_gib=1, volume=VOLUME)

    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        create_overlay(it)
        if not runs:
            it.state.guest_powers_off(VM)
        more = GIVEN | {"spec": spec(disks=(*GIVEN["spec"].disks, volume))}
        change = {"disks": DiskState(change=1), "disks_change": True, "permitted": False}
        report = await it.wants(revision=11, **more | change)
        assert report.disk_fault is not None
        assert report.disk_fault.code == "disk_elsewhere"
        back = {"disks": DiskState(change=2), "disks_final": True}
        report = await it.wants(revision=12, **GIVEN | change | back)
        assert (report.disk_change, report.disk_fault) == (2, None)
        assert it.state.domains[VM].disks["vda"].name == "vm-1-root.bak"
        assert list(it.state.domains[VM].disks) == ["vda"]


async def test_disk_change_keeps_a_disk_that_others_have_attached() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        it.state.storage.pool("default")["theirs.qcow2"] = 1
        theirs = PoolFile(pool="default", name="theirs.qcow2")
        it.state.domains[VM].disks["vdb"] = theirs
        grown = GIVEN | {"spec": spec(disks=(DiskSpec(name="root", size_gib=2),))}
        change = {"disks": DiskState(change=1), "disks_change": True}
        report = await it.wants(revision=11, **grown | change)
        assert (report.disk_change, report.disk_fault) == (1, None)
        assert it.state.domains[VM].disks["vdb"] == theirs


async def test_a_domain_that_was_undefined_does_not_hide_an_overlay() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        create_overlay(it)
        it.state.guest_powers_off(VM)
        del it.state.domains[VM]
        report = await it.wants(revision=11, generation=2, **GIVEN)
        assert report.fault is not None
        assert "/default/vm-1-root.bak" in report.fault.detail
        await it.driver.delete_volume("default", "vm-1-root.bak")
        assert (await it.later()).power is ObservedPower.RUNNING


@pytest.mark.parametrize("ran_here", [False, True])
async def test_a_domain_that_was_undefined_waits_for_every_pool(
    monkeypatch: pytest.MonkeyPatch, ran_here: bool
) -> None:
    async with node() as it:
        content = it.driver.disks.content

        async def without_shared(pool: str, *near: Any) -> PoolVolumes:
            if pool == "shared":
                raise PoolSilent("it does not respond")
            return await content(pool, *near)

        await it.driver.ensure_volume("default", ROOT, 1)
        if ran_here:
            await it.wants(**GIVEN)
            it.state.guest_powers_off(VM)
            del it.state.domains[VM]
        with monkeypatch.context() as patch:
            patch.setattr(it.driver.disks, "content", without_shared)
            await it.wants(revision=11, generation=2, **GIVEN)
            assert (VM in it.state.domains) is not ran_here
        await asyncio.sleep(RESYNC_PERIOD_S)
        assert (await it.later()).power is ObservedPower.RUNNING


async def test_an_overlay_outside_all_pools_is_remembered_when_its_domain_is_undefined() -> None:
    """Nothing else on the node tells of it then, also to an agent that was started anew."""

    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        create_overlay(it)
        await asyncio.sleep(RESYNC_PERIOD_S)
        it.state.guest_powers_off(VM)
        await it.later()
        del it.state.domains[VM]
        it.state.storage.over.clear()  # no pool says what it lies over
        await it.start_agent()
        report = await it.wants(revision=11, generation=2, **GIVEN)
        assert report.fault is not None
        assert "/default/vm-1-root.bak" in report.fault.detail
        await it.driver.delete_volume("default", "vm-1-root.bak")
        assert (await it.later()).power is ObservedPower.RUNNING


async def test_a_file_that_was_begun_at_rest_is_what_the_guest_starts_with() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        it.state.guest_powers_off(VM)
        begun = {"disks": made_of(ROOT, NEW), "disks_change": True, "permitted": False}
        report = await it.wants(revision=11, **GIVEN | begun)
        assert (report.disk_change, report.disk_fault) == (1, None)
        report = await it.wants(revision=12, generation=2, **GIVEN, disks=made_of(ROOT, NEW))
        assert (report.power, report.disk_files) == (ObservedPower.RUNNING, ())
        assert it.state.domains[VM].disks["vda"].name == NEW


@pytest.mark.parametrize("starts", [True, False])
async def test_disk_change_over_a_file_that_others_have_merged_is_refused(starts: bool) -> None:
    """The change is refused, so that the record can follow first; then the VM starts."""

    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        begun = {"disks": made_of(ROOT, NEW), "disks_change": True}
        await it.wants(revision=11, **GIVEN | begun)
        it.state.domains[VM].disks["vda"] = PoolFile(pool="default", name=ROOT)
        it.state.guest_powers_off(VM)
        wanted = GIVEN | {"generation": 2, "permitted": starts, "disks_change": True}
        report = await it.wants(revision=12, **wanted, disks=made_of(ROOT, NEW, NEWER, change=2))
        assert report.disk_fault is not None
        assert report.disk_fault.code == "disk_elsewhere"
        assert NEWER not in it.state.storage.pool("default")
        back = made_of(ROOT, NEW, change=3)
        report = await it.wants(revision=13, **wanted, disks=back, disks_final=True)
        assert (report.disk_change, report.disk_fault) == (3, None)
        wanted["disks_change"] = False
        report = await it.wants(revision=14, **wanted, disks=back)
        assert (report.permit_used, report.disk_files) == (False, ((ROOT,),))
        wanted["permitted"] = True
        report = await it.wants(revision=15, **wanted, disks=made_of(ROOT, change=3))
        assert report.power is ObservedPower.RUNNING
        assert it.state.domains[VM].disks["vda"].name == ROOT


DATA = DiskSpec(name="data", size_gib=1, volume=VOLUME)
WITH_DATA = GIVEN | {
    "spec": spec(disks=(*GIVEN["spec"].disks, DATA)),
    "disks": DiskState(change=1, files=(DiskFiles(disk="data", files=(f"{VOLUME}.qcow2",)),)),
}


@asynccontextmanager
async def node_with_volume() -> AsyncIterator[Node]:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        report = await it.wants(
            revision=11, **WITH_DATA | {"disks": DiskState(change=1), "disks_change": True}
        )
        assert (report.disk_change, report.disk_fault) == (1, None)
        report = await it.wants(revision=12, **WITH_DATA)
        assert (report.differences, report.let_go) == ((), ())
        yield it


def codes(report: VmReport) -> list[str]:
    assert report.differences is not None
    return [each.code for each in report.differences]


async def test_agent_reports_disks_that_others_detach_or_attach_while_a_guest_runs() -> None:
    async with node_with_volume() as it:
        disks = it.state.domains[VM].disks
        disks["vdc"] = disks.pop("vdb")
        await asyncio.sleep(RESYNC_PERIOD_S)
        assert codes(it.reports[-1]) == []
        disks["vdb"] = PoolFile(pool="default", name="theirs.qcow2")
        del disks["vdc"]
        await asyncio.sleep(RESYNC_PERIOD_S)
        assert codes(it.reports[-1]) == ["disk_added", "disk_detached"]
        assert it.reports[-1].let_go == ()
        create_overlay(it)
        await asyncio.sleep(RESYNC_PERIOD_S)
        assert codes(it.reports[-1])[0] == "disk_elsewhere"


async def test_a_paused_guest_is_not_asked_for_its_disk() -> None:
    """It would let go of it when it is resumed, long after the user was told that it has not."""

    async with node_with_volume() as it:
        paused = {"intent": Intent.PAUSE}
        await it.wants(revision=13, **WITH_DATA | paused)
        state = DiskState(change=2)
        less = GIVEN | paused | {"disks": state, "disks_change": True}
        report = await it.wants(revision=14, **less)
        assert report.disk_fault is not None
        assert "resume" in report.disk_fault.detail


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_disk_that_is_let_go_after_its_detaching_was_given_up_is_told(
    monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    """Also by an agent that was started anew meanwhile."""

    async with node_with_volume() as it:
        with monkeypatch.context() as slow:

            async def ask(*arguments: Any) -> None:
                return None

            slow.setattr(it.driver.disks, "detach", ask)
            less = GIVEN | {"disks": DiskState(change=2), "disks_change": True}
            it.agent.take(desired(revision=13, **less))
            await asyncio.sleep(DETACH_TIMEOUT_S + 10)
            assert it.reports[-1].disk_fault is not None
            back = replace(WITH_DATA["disks"], change=3)
            final = {"disks": back, "disks_change": True, "disks_final": True}
            report = await it.wants(revision=14, **WITH_DATA | final)
            assert (report.disk_change, report.disk_fault) == (3, None)
            await it.wants(revision=15, **WITH_DATA | {"disks": back})
        if restarts:
            await it.start_agent()
            await it.wants(revision=15, **WITH_DATA | {"disks": back})
        del it.state.domains[VM].disks["vdb"]
        await asyncio.sleep(RESYNC_PERIOD_S)
        assert (it.reports[-1].let_go, it.reports[-1].differences) == (("data",), ())
        less = GIVEN | {"disks": DiskState(change=4), "disks_change": True}
        report = await it.wants(revision=16, **less)
        assert (report.disk_change, report.let_go) == (4, ())


def test_each_difference_says_what_becomes_of_it() -> None:
    size = {"vcpus": 1, "memory_mib": 64}
    port = Port(network="lan", mac="52:00:00:00:00:01")
    cd = disk("/x/install.iso", target="sda", device="cdrom")
    here = Definition(disks=(cd,), nics=(DefinedNic(mac="52:00:00:00:00:02", source="br0"),))
    kept = Definition(vcpus=2, memory_mib=64)

    def codes_of(live: Definition | None, persistent: Definition | None) -> list[str]:
        seen = Definitions(live=live, persistent=persistent)
        found = differences(VM, spec(**size), (port,), WANTED, seen, ())
        assert all(each.message for each in found)
        return [each.code for each in found]

    running = ["disk_detached", "nic_added", "nic_detached"]
    assert codes_of(here, kept) == [*running, "definition_edited", "media_inserted"]
    assert codes_of(here, None) == [*running, "undefined", "media_inserted"]
    assert codes_of(None, replace(kept, given=(1, 64))) == ["definition_edited"]
    assert codes_of(None, None) == []


@pytest.mark.parametrize(
    ("given", "has", "edited"),
    [
        ((1, 64), (1, 64), False),  # the record has changed
        ((1, 64), (2, 64), False),  # others were faster
        ((1, 64), (3, 64), True),
        ((1, 64), (1, 96), True),
        (None, (1, 64), False),  # an earlier agent has defined it
    ],
)
def test_a_new_size_in_the_record_is_no_change_by_others(
    given: tuple[int, int] | None, has: tuple[int, int], edited: bool
) -> None:
    kept = Definition(vcpus=has[0], memory_mib=has[1], given=given)
    resized = spec(vcpus=2, memory_mib=128)
    stopped, running = Definitions(persistent=kept), Definitions(live=kept, persistent=kept)

    def codes_of(seen: Definitions) -> set[str]:
        return {each.code for each in differences(VM, resized, (), (), seen, ())}

    assert codes_of(stopped) == ({"definition_edited"} if edited else set())
    assert codes_of(running) == {"definition_edited"}


@pytest.mark.parametrize(
    ("port", "bridge", "vlan", "moved"),
    [
        ({"bridge": "br0"}, "br0", None, False),
        ({"bridge": "br0"}, "virbr0", None, True),
        ({"bridge": "br0", "vlan": 7}, "br0", 7, False),
        ({"bridge": "br0", "vlan": 7}, "br0", None, True),
        ({"nat": NatFacts(subnet="10.9.0.0/24", gateway="10.9.0.1")}, "virbr0", None, True),
        ({}, "br-of-node", None, False),
        ({}, "virbr0", None, True),
    ],
)
def test_a_nic_in_another_network_is_a_difference(
    port: dict[str, Any], bridge: str, vlan: int | None, moved: bool
) -> None:
    """If the record names no bridge, the persistent definition does."""
    mac = "52:00:00:00:00:0A"
    live = Definition(nics=(DefinedNic(mac=mac.lower(), source=bridge, vlan=vlan),))
    persistent = Definition(
        nics=(DefinedNic(mac=mac.lower(), source="br-of-node"),), vcpus=1, memory_mib=64
    )
    ports = (Port(network="lan", mac=mac, **port),)
    seen = Definitions(live=live, persistent=persistent)
    found = differences(VM, spec(vcpus=1, memory_mib=64), ports, (), seen, ())
    assert [each.code for each in found] == ["nic_moved"] * moved


async def test_migration_is_blocked_by_an_overlay_of_another_tool() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        assert await it.agent.check_move(VM) == ()
        create_overlay(it)
        (blocker,) = await it.agent.check_move(VM)
        assert blocker.code == "disk_elsewhere"
        assert "virsh blockcommit" in blocker.message


async def test_a_volume_that_another_vm_had_meanwhile_does_not_go_back() -> None:
    """The definition is of before that: it names the file that this VM wrote to."""

    async with node_with_volume() as it:
        it.state.guest_powers_off(VM)
        newer = f"{VOLUME}+7.qcow2"
        it.state.storage.pool("default")[newer] = 1
        it.state.storage.over["default", newer] = f"{VOLUME}.qcow2"
        files = (DiskFiles(disk="data", files=(f"{VOLUME}.qcow2", newer)),)
        back = WITH_DATA | {"disks": DiskState(change=3, files=files)}
        report = await it.wants(revision=13, generation=2, **back)
        assert (report.power, report.disk_files) == (ObservedPower.RUNNING, ())
        assert it.state.domains[VM].disks["vdb"].name == newer


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_volume_that_others_merged_unseen_does_not_go_back(restarts: bool) -> None:
    """No other VM can have had it: the disks have not changed since this one ran."""

    async with node_with_volume() as it:
        lower, upper = f"{VOLUME}.qcow2", f"{VOLUME}+2.qcow2"

        def made_of_files(*names: str) -> dict[str, Any]:
            files = (DiskFiles(disk="data", files=names),)
            return WITH_DATA | {"disks": DiskState(change=2, files=files)}

        begun = made_of_files(lower, upper)
        report = await it.wants(revision=13, **begun, disks_change=True)
        assert (report.disk_change, report.disk_fault) == (2, None)
        await it.wants(revision=14, **begun)
        it.state.domains[VM].disks["vdb"] = PoolFile(pool="default", name=lower)
        it.state.guest_powers_off(VM)
        if restarts:
            await it.start_agent()
        report = await it.wants(revision=15, generation=2, **begun)
        assert report.fault is not None
        assert (report.fault.code, report.disk_files) == ("disk_elsewhere", ((lower,),))
        report = await it.wants(revision=16, generation=2, **made_of_files(lower))
        assert (report.power, report.fault) == (ObservedPower.RUNNING, None)
        assert it.state.domains[VM].disks["vdb"].name == lower
