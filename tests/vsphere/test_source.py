"""A real vault reads, stops, copies and starts the VMs of a simulated vCenter and ESXi host."""

from __future__ import annotations

import itertools
import os
import random
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from msgspec.structs import replace
from pyVmomi import vim

from controlplane.features.imports.services.sources import fingerprint_of
from shared.errors import SourceFailed, SourceUnreachable
from shared.messages.source_calls import (
    CopyDisks,
    GuestsSeen,
    HostKeyRead,
    InspectGuests,
    ListVms,
    LockGuest,
    ReadHostKey,
    ReleaseGuest,
    ShutDownGuest,
    VmsFound,
)
from shared.messages.source_vms import OldPower
from shared.messages.vault import MakeTarget, TargetMade
from shared.parts.import_sources import DiskToCopy, SourcePlace
from tests.lab.own_network import own_network
from tests.vault.copying import copy, failure, is_copy_of
from tests.vault.disks import MIB
from tests.vault.saving import RECORD, TARGET
from tests.vault.source_host import ask, await_true
from tests.vault.vault_process import running_vault
from tests.vsphere.site import MAC, PASSWORD, built_simulator, done, running_site
from tests.worlds.agent.relay_world import Certificates

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")

DISK_BYTES = 8 * MIB
_numbers = itertools.count(1)
both = pytest.mark.parametrize("kind", ["vcenter", "esxi"])


@pytest.fixture(scope="module")
def servers():
    built_simulator()
    with own_network(), tempfile.TemporaryDirectory(prefix="ncv") as name:
        directory = Path(name)
        with (
            running_vault(directory, Certificates(directory)) as vault,
            running_site("vcenter", directory) as vcenter,
            running_site("esxi", directory) as esxi,
        ):
            vault.call(MakeTarget(target=TARGET, url=str(directory / "backups")), TargetMade)
            yield vault, directory, {"vcenter": vcenter, "esxi": esxi}


class Source:
    """A new source with a new VM, which is off."""

    def __init__(self, vault, directory, site):
        self.vault, self.directory, self.site, self.proxy = vault, directory, site, site.proxy
        self.proxy.reset()
        self.name = f"web {next(_numbers)}+é"
        self.flat = directory / f"{self.name}.raw"
        self.flat.write_bytes(random.Random(1).randbytes(DISK_BYTES - MIB) + bytes(MIB))
        self.vm = site.add_vm(self.name, self.flat, annotation="Ask Ada")
        self.key = f"{self.vm._moId}.{self.vm.config.uuid[:8]}"
        shown = ask(vault, ReadHostKey(url=site.url), HostKeyRead).host_key
        login = {"password": PASSWORD, "login": "seed-1", "source": f"source-{next(_numbers)}"}
        self.place = SourcePlace(url=site.url, host_key=shown, **login)

    def listed(self, *wanted, **more):
        return ask(self.vault, ListVms(place=self.place, wanted=wanted, **more), VmsFound).vms

    def found(self):
        (vm,) = self.listed(self.key)
        return vm

    def order(self, kind, **more):
        request = kind(place=self.place, key=self.key, decided=(1, next(_numbers)), **more)
        if kind is LockGuest:
            return ask(self.vault, request, VmsFound).vms[0].guest
        return ask(self.vault, request, GuestsSeen).guests[self.key]

    def guest(self, **more):
        request = InspectGuests(place=self.place, keys=(self.key,), **more)
        return ask(self.vault, request, GuestsSeen).guests[self.key]

    def copying(self):
        number, disk = next(_numbers), DiskToCopy(name="root", ref="scsi0:0", size_bytes=DISK_BYTES)
        names = {"vm": f"import-{number}", "backup": f"backup-{number}", "target": TARGET}
        return CopyDisks(
            place=self.place, key=self.key, disks=(disk,), record=RECORD, at_rest=True, **names
        )

    def is_copied(self):
        copy(self.vault, request := self.copying())
        return is_copy_of(self.vault, self.directory, request, self.flat)


@pytest.fixture
def kind():
    return "vcenter"


@pytest.fixture
def source(servers, kind):
    vault, directory, sites = servers
    made = Source(vault, directory, sites[kind])
    yield made
    await_true(lambda: not made.proxy.sessions)  # It always logs out.
    assert not made.proxy.calls["PowerOffVM_Task"]


@both
def test_vm_is_stopped_copied_and_given_back_as_it_was(source):
    vm, site = source.vm, source.site
    done(vm.PowerOn())
    found = source.found()
    assert (found.obstacles, found.name, found.uuid[19:]) == ((), source.name, vm.config.uuid[19:])
    assert [(disk.controller, disk.size_bytes) for disk in found.disks] == [("pvscsi", DISK_BYTES)]
    assert [(nic.card, nic.network, nic.mac) for nic in found.nics] == [
        ("vmxnet3", "VM Network", MAC)
    ]
    assert (found.guest.power, found.guest.autostart) == (OldPower.RUNNING, True)
    assert "not confirmed off" in failure(source.vault, source.copying())

    source.order(ShutDownGuest)
    off = source.order(LockGuest)

    assert (off.power, off.locked, off.stamp) == (OldPower.OFF, True, found.guest.stamp)
    assert (site.autostart(vm).startAction, "NovaCron" in vm.config.annotation) == ("none", True)
    assert source.is_copied()

    back = source.order(ReleaseGuest, start=True, autostart=True)

    assert (back.power, back.locked, back.stamp != off.stamp) == (OldPower.RUNNING, False, True)
    entry = site.autostart(vm)
    assert (entry.startAction, entry.startOrder, vm.config.annotation) == ("powerOn", 3, "Ask Ada")


def test_start_during_the_copy_fails_it(source):
    source.proxy.before_file = lambda: (done(source.vm.PowerOn()), done(source.vm.PowerOff()))
    assert "was started" in failure(source.vault, source.copying())


def test_locked_disk_is_explained(source):
    source.proxy.before_file = lambda: done(source.vm.PowerOn())
    assert "may have locked it" in failure(source.vault, source.copying())


@pytest.mark.parametrize("fault", ["busy", "whole", "page", "shifted", "expired"])
def test_broken_copy_resumes_and_takes_no_wrong_answer_for_data(source, fault):
    source.proxy.file_faults = ["cut", fault]
    assert source.is_copied()
    assert (source.proxy.ranges[:2], source.proxy.ranges.count(0)) == ([0, 2 * MIB], 1)


def test_four_requests_are_open_at_most_and_503_is_waited_out(source):
    source.proxy.delay_s, source.proxy.busy = 0.1, 3
    with ThreadPoolExecutor(6) as pool:
        answers = list(pool.map(lambda number: source.listed(source.key, str(number)), range(6)))
    assert ({len(vms) for vms in answers}, source.proxy.most_open) == ({1}, 4)


def test_refused_password_is_sent_once_until_it_is_set_again(source):
    right, source.place = source.place, replace(source.place, password="wrong")
    for _ in range(2):
        with pytest.raises(SourceFailed, match="refused the password"):
            source.listed()
    assert source.proxy.calls["Login"] == 1
    source.place = replace(right, login="seed-2")
    assert source.found()


def test_other_certificate_gets_no_request(source):
    assert fingerprint_of(source.place.host_key) == source.proxy.fingerprint
    source.proxy.renew_certificate()
    source.proxy.reset()
    with pytest.raises(SourceFailed, match="different certificate"):
        source.listed()
    assert not source.proxy.calls


def test_other_servers_are_refused(source):
    source.proxy.rewrites = {b"urn:vim25": b"urn:other"}
    for url in (source.site.url, f"vsphere://a@127.0.0.1:{source.proxy.inner_port}"):
        with pytest.raises(SourceFailed, match="neither vCenter nor ESXi"):
            ask(source.vault, ReadHostKey(url=url), HostKeyRead)
    source.place = replace(source.place, url="vsphere://a@127.0.0.1:1")
    with pytest.raises(SourceUnreachable):
        source.guest()


def test_vm_of_a_lost_host_or_a_deleted_one_is_never_off(source):
    source.proxy.rewrites = {b">connected<": b">disconnected<"}
    assert source.guest().power is OldPower.UNKNOWN
    source.proxy.reset()
    source.vm.Unregister()
    assert source.guest().power is OldPower.UNKNOWN


def test_missing_privileges_are_named_before_a_shutdown(source):
    done(source.vm.PowerOn())
    lacking = ("Datastore.FileManagement", "Host.Config.AutoStart")
    source.proxy.rewrites = {name.encode(): b"Other" for name in lacking}
    said = str(source.found().obstacles)
    assert all(name in said for name in lacking)
    with pytest.raises(SourceFailed, match="not asked to shut down"):
        source.order(ShutDownGuest)


def test_host_that_cannot_be_read_might_start_the_guest(source):
    source.proxy.rewrites = {rb'(<obj type="HostSystem">[^<]*</obj>).*</objects>': rb"\1</objects>"}
    assert "System.Read on its host" in str(source.found().obstacles)
    assert not source.order(LockGuest).locked


def test_start_that_the_source_forgets_during_the_copy_is_no_new_one(source):
    done(source.vm.PowerOn()), done(source.vm.PowerOff())
    assert source.guest().stamp
    source.proxy.before_file = lambda: source.proxy.rewrites.update({b"latestPage": b"forgotten"})
    assert source.is_copied()


def test_guest_without_tools_is_left_to_a_person(source):
    done(source.vm.PowerOn())
    source.site.set(source.vm, "guest.toolsRunningStatus", "guestToolsNotRunning")
    guest = source.order(ShutDownGuest)
    assert (guest.power, "Tools" in guest.by_hand) == (OldPower.RUNNING, True)


@pytest.mark.parametrize("kind", ["esxi"])
@pytest.mark.parametrize("is_stated", [True, False], ids=["by its edition", "by its refusal"])
def test_free_licence_only_reads(source, is_stated):
    source.proxy.is_free = True
    done(source.vm.PowerOn())
    if is_stated:
        source.proxy.rewrites = {rb"<editionKey>\w+": b"<editionKey>esxBasic"}
    else:
        with pytest.raises(SourceFailed, match="free licence"):
            source.order(ShutDownGuest)
    assert [obstacle.code for obstacle in source.found().obstacles] == ["restarts_itself"]
    source.site.set_autostart(source.vm, "none")
    assert "free licence" in source.order(ShutDownGuest).by_hand
    done(source.vm.PowerOff())
    guest = source.order(LockGuest)
    assert (guest.power, guest.lockless, source.is_copied()) == (OldPower.OFF, True, True)


def test_namesakes_have_paths_and_distributed_port_groups_their_names(source):
    site = source.site
    group = next(one for one in site.datacenter.networkFolder.childEntity if "DVPG" in one.name)
    switch = group.config.distributedVirtualSwitch.uuid
    port = vim.dvs.PortConnection(portgroupKey=group.key, switchUuid=switch)
    backing = vim.vm.device.VirtualEthernetCard.DistributedVirtualPortBackingInfo(port=port)
    settings = {"numCPUs": 4, "numCoresPerSocket": 2, "firmware": "efi", "network": backing}
    twin = site.add_vm(source.name, source.flat, folder="shop", **settings)
    done(twin.CreateSnapshot("before", "", False, False))

    paths = {f"/DC0/vm/{source.name}", path := f"/DC0/vm/shop/{source.name}"}
    assert {vm.path for vm in source.listed(source.name)} == paths
    (found,) = source.listed(path)
    assert (found.nics[0].network, found.nics[0].slot) == (group.name, 192)
    assert (found.vcpus, found.sockets, found.firmware.value) == (4, 2, "uefi")
    assert [obstacle.code for obstacle in found.obstacles] == ["snapshots"]
    assert [vm.path for vm in source.listed(folder="shop")] == [path]
    assert len(source.listed(at_most=1)) == 1


@pytest.mark.parametrize("kind", ["esxi"])
def test_expired_licence_stops_no_guest_unless_that_is_accepted(source):
    done(source.vm.PowerOn())
    date = b'<value xsi:type="xsd:dateTime">2020-01-01T00:00:00Z</value>'
    added = rb"\1<properties><key>expirationDate</key>%s</properties>" % date
    source.proxy.rewrites = {rb"(</costUnit>)": added}
    assert [obstacle.code for obstacle in source.found().obstacles] == ["cannot_start"]
    with pytest.raises(SourceFailed, match=r"not asked to shut down: .* has expired"):
        source.order(ShutDownGuest)
    source.order(ShutDownGuest, no_rollback=True)
    assert source.order(LockGuest).locked


@pytest.mark.parametrize("code", ["hosts_source", "managed"])
def test_vm_that_vsphere_itself_needs_is_not_shut_down(source, code):
    done(source.vm.PowerOn())
    if code == "managed":
        by = vim.ext.ManagedByInfo(extensionKey="com.vmware.vim.eam", type="cluster-agent")
        done(source.vm.Reconfigure(vim.vm.ConfigSpec(managedBy=by)))
    else:
        source.site.set(source.vm, "guest.ipAddress", source.proxy.server_address[0])
    assert [obstacle.code for obstacle in source.found().obstacles] == [code]
    with pytest.raises(SourceFailed, match="not asked to shut down"):
        source.order(ShutDownGuest)


@pytest.mark.parametrize("is_back", [True, False], ids=["accepted again", "still refused"])
def test_only_a_rollback_retries_a_password_that_has_worked(source, is_back):
    source.guest()
    right, source.place = source.place, replace(source.place, password="not verifiable")
    for _ in range(2):
        with pytest.raises(SourceFailed, match="refused the password"):
            source.guest()
    assert source.proxy.calls["Login"] == 2
    if is_back:
        source.place = right
        assert source.listed(source.key, for_rollback=True)
        assert source.order(ReleaseGuest, start=True).power is OldPower.RUNNING
        return
    for _ in range(2):
        with pytest.raises(SourceFailed, match="refused the password"):
            source.order(ReleaseGuest, start=True)
    assert source.proxy.calls["Login"] == 3


def test_vm_with_a_new_id_is_found_by_its_uuid(source):
    uuid = source.vm.config.uuid
    assert source.order(LockGuest).locked
    note = source.vm.config.annotation
    source.vm.Unregister()
    twin = source.site.add_vm(source.name, source.flat, uuid=uuid, annotation=note, runs=True)

    assert source.guest().power is OldPower.RUNNING
    assert source.guest(uuids=(uuid,)).power is OldPower.RUNNING
    assert source.guest(uuids=(uuid[:24] + "0" * 12,)).power is OldPower.UNKNOWN
    done(twin.PowerOff())
    assert source.guest(uuids=(uuid,)).power is OldPower.OFF
    assert source.guest(uuids=(uuid,), decided=(1, next(_numbers))).power is OldPower.UNKNOWN


def test_rollback_starts_a_vm_with_a_new_id_only_if_it_is_the_one_with_the_note(source):
    uuid = source.vm.config.uuid
    assert source.order(LockGuest).locked
    note = source.vm.config.annotation
    source.vm.Unregister()

    def is_refused(reason):
        with pytest.raises(SourceFailed, match=reason):
            source.listed(source.key, uuid=uuid, for_rollback=True)
        with pytest.raises(SourceFailed, match=reason):
            source.order(ReleaseGuest, start=True, uuid=uuid)
        return not source.proxy.calls["PowerOnVM_Task"]

    older = source.site.add_vm(f"{source.name} replica", source.flat, uuid=uuid)
    assert is_refused("lacks NovaCron's note")
    own = source.site.add_vm(source.name, source.flat, uuid=uuid, annotation=note)
    assert is_refused("2 VMs have its UUID")
    older.Unregister()

    (found,) = source.listed(source.key, uuid=uuid, for_rollback=True)
    assert (found.key, found.guest.power, found.obstacles) == (source.key, OldPower.OFF, ())
    for _ in ("first", "repeated"):
        guest = source.order(ReleaseGuest, start=True, uuid=uuid)
        assert (guest.power, guest.locked) == (OldPower.RUNNING, False)
    assert (own.config.annotation, source.proxy.calls["PowerOnVM_Task"]) == ("Ask Ada", 1)


def test_definition_that_cannot_be_parsed_affects_only_its_vm(source):
    other = Source(source.vault, source.directory, source.site)
    done(other.vm.Reconfigure(vim.vm.ConfigSpec(annotation="MARK")))
    done(other.vm.PowerOn())
    source.proxy.rewrites = {b"MARK": b"&#27;"}

    codes = {vm.key: [obstacle.code for obstacle in vm.obstacles] for vm in source.listed()}
    request = InspectGuests(place=source.place, keys=(source.key, other.key))
    guests = ask(source.vault, request, GuestsSeen).guests

    assert (codes[source.key], codes[other.key]) == ([], ["unreadable"])
    assert (guests[source.key].power, guests[other.key].power) == (OldPower.OFF, OldPower.RUNNING)


@pytest.mark.parametrize(
    ("fault", "cause"),
    [("forbidden", "HTTP 403"), ("sparse", "one flat file"), ("shifted", "other bytes")],
)
def test_guest_whose_files_cannot_be_read_is_not_shut_down(source, fault, cause):
    done(source.vm.PowerOn())
    source.proxy.descriptor_fault = fault
    (obstacle,) = source.found().obstacles
    assert (obstacle.code, cause in obstacle.message) == ("unreadable_disk", True)
    with pytest.raises(SourceFailed, match=f"not asked to shut down: .*{cause}"):
        source.order(ShutDownGuest)
    assert not source.proxy.calls["ShutdownGuest"]


def test_rollback_needs_no_readable_file(source):
    source.proxy.descriptor_fault = "forbidden"
    assert source.listed(source.key, for_rollback=True)[0].obstacles == ()


def test_ampersand_in_a_datacenter_is_encoded_twice(source):
    source.proxy.rewrites = {b">DC0<": b">R&amp;D<"}
    assert source.is_copied()
