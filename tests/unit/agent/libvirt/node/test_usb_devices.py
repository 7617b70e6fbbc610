"""Tests which USB devices the libvirt driver gives to a guest, over sysfs trees and definitions."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest
from lxml import etree

from agent import doctor
from agent.config import DevicesConfig, check_devices
from agent.hypervisor.port import DomainDefinition
from agent.libvirt.node.devices import NodeDevices
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.xml.usb import add_usb_devices
from shared.derived.findings import Verdict
from shared.errors import ConfigInvalid, HypervisorError
from shared.model import VmSpec
from shared.parts.spec_parts import DeviceSpec
from shared.runtime.ids import domain_uuid
from tests.worlds.agent.usb_files import plug, unplug

DONGLE, STICK = "0529:0001", "0781:5581"
VMS = tuple(f"vm-abcdef0000000000000000000{number}" for number in range(1, 4))
DISK = "sys/bus/usb/devices/1-2/1-2:1.0/host6/target6:0:0/6:0:0:0/block/sdb"


class Domain:
    def __init__(self, node: Node, name: str, xml: str) -> None:
        self._node, self._name, self._xml, self.active = node, name, xml, True

    def name(self) -> str:
        return self._name

    def connect(self) -> Node:
        return self._node

    def UUIDString(self) -> str:
        return domain_uuid(self._name)

    def metadata(self, *_: object) -> str:
        return f"<vm id='{self._name}' generation='1'/>"

    def isActive(self) -> bool:
        return self.active

    def XMLDesc(self, _: int) -> str:
        return f"<domain>{self._xml}</domain>"


class Node:
    """The devices of a node, and libvirt's list of its domains."""

    def __init__(self, root: Path, **usb: tuple[str, ...]) -> None:
        self.devices = NodeDevices(LibvirtSettings(usb_devices=usb, usb_root=root))
        self.domains: dict[str, Domain] = {}

    def getLibVersion(self) -> int:
        return 9_000_000

    def listAllDomains(self, flags: int) -> list[Domain]:
        return [domain for domain in self.domains.values() if domain.active or not flags]

    def start(self: Any, name: str) -> str:
        """Start a VM with one device ``key``, and return its port."""
        spec = VmSpec(vcpus=1, memory_mib=64, devices=(DeviceSpec(name="key"),))
        definition = DomainDefinition(
            vm_id=name, name=name, uuid="", title="", tenant="", generation=1, spec=spec
        )
        with self.devices.given(self, definition) as (pci, usb):
            assert pci == ()
            devices = etree.Element("devices")
            add_usb_devices(devices, usb)
            self.domains[name] = Domain(self, name, etree.tostring(devices, encoding="unicode"))
        self.devices.started(name)
        return usb[0].port

    def offered(self: Any) -> list[tuple[int, str]]:
        return [(kind.count, "".join(kind.faults)) for kind in self.devices.facts(self)]


@pytest.mark.parametrize(
    ("selector", "fault"),
    [
        ("dead:beef", "no such USB device is plugged into this node: plug it in"),
        ("1-9", "no such USB device"),
        ("1-2", "it is a USB hub"),
        ("05e3:0608", "it is a USB hub"),
        (DONGLE, "2 USB devices have this ID: configure their ports instead (1-2.3, 1-2.4)"),
    ],
)
def test_unusable_device_is_refused_with_a_remedy(
    tmp_path: Path, selector: str, fault: str
) -> None:
    plug(tmp_path, "1-1", "05e3:0608", 2, hub=True)
    plug(tmp_path, "1-2", "05e3:0608", 3, hub=True)
    plug(tmp_path, "1-2.3", DONGLE, 4)
    plug(tmp_path, "1-2.4", DONGLE, 5)
    node = Node(tmp_path, key=(selector,))
    ((count, reported),) = node.offered()
    assert count == 0
    assert reported.startswith(f"{selector}: {fault}")
    with pytest.raises(HypervisorError) as refused:
        node.start(VMS[0])
    assert reported in str(refused.value)
    (finding,) = doctor.usb_devices({"key": (selector,)}, tmp_path)
    assert reported == f"{finding.detail}: {finding.remedy}"


def test_device_in_two_classes_counts_once(tmp_path: Path) -> None:
    plug(tmp_path, "1-2", DONGLE, 4)
    first, second = Node(tmp_path, dongle=(DONGLE,), key=("1-2",)).offered()
    assert (first[0], second[0]) == (1, 0)
    assert f"the same device as {DONGLE} of the devices 'dongle'" in second[1]
    with pytest.raises(ConfigInvalid) as refused:
        check_devices({name: DevicesConfig(usb=(DONGLE,)) for name in ("dongle", "key")})
    assert [error.pointer for error in refused.value.errors] == ["/devices/key/usb"]


@pytest.mark.parametrize("selector", ["529:1", "usb1", "1-2:1.0", "../1-2", "0000:3b:00.0"])
def test_malformed_selector_is_refused(selector: str) -> None:
    assert msgspec.convert({"usb": [DONGLE, "1-2.3"]}, DevicesConfig).addresses == ()
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert({"usb": [selector]}, DevicesConfig)


def test_doctor_asks_for_no_vfio(tmp_path: Path) -> None:
    plug(tmp_path, "1-2", DONGLE, 4)
    assert list(doctor.devices({"key": ()}, tmp_path, tmp_path / "no-vfio")) == []
    (finding,) = doctor.usb_devices({"key": (DONGLE,)}, tmp_path)
    assert finding.verdict is Verdict.OK


@pytest.mark.parametrize(("selector", "new_port"), [(DONGLE, "3-1"), ("1-2", "1-2")])
def test_replugged_device_stays_with_its_running_guest(
    tmp_path: Path, selector: str, new_port: str
) -> None:
    plug(tmp_path, "1-2", DONGLE, 4)
    node = Node(tmp_path, key=(selector,))
    node.start(VMS[0])
    unplug(tmp_path, "1-2")
    plug(tmp_path, new_port, DONGLE, 9)
    plug(tmp_path, "1-3", STICK, 4)
    with pytest.raises(HypervisorError, match=f"domain '{VMS[0]}' uses it"):
        node.start(VMS[1])
    node.domains[VMS[0]].active = False
    assert node.start(VMS[1]) == new_port


def test_guest_gets_its_own_of_two_identical_devices_again(tmp_path: Path) -> None:
    plug(tmp_path, "1-2.3", DONGLE, 4)
    plug(tmp_path, "1-2.4", DONGLE, 5)
    node = Node(tmp_path, key=("1-2.3", "1-2.4"))
    assert [node.start(name) for name in VMS[:2]] == ["1-2.3", "1-2.4"]
    del node.domains[VMS[0]]
    node.domains[VMS[1]].active = False
    assert node.start(VMS[1]) == "1-2.4"


@pytest.mark.parametrize(
    ("source", "free"),
    [
        ("<address bus='1' device='4'/>", 1),
        ("<address bus='1' device='77'/>", 2),
        ("<vendor id='0x0529'/><product id='0x0001'/><address bus='1' device='4'/>", 1),
        # It was replugged, and may be either of the two.
        ("<vendor id='0x0529'/><product id='0x0001'/><address bus='1' device='77'/>", 0),
        ("<vendor id='0x0781'/><product id='0x5581'/><address bus='1' device='4'/>", 2),
    ],
)
def test_device_of_a_foreign_domain_is_not_offered(tmp_path: Path, source: str, free: int) -> None:
    plug(tmp_path, "1-2.3", DONGLE, 4)
    plug(tmp_path, "1-2.4", DONGLE, 5)
    node = Node(tmp_path, key=("1-2.3", "1-2.4"))
    xml = f"<devices><hostdev type='usb'><source>{source}</source></hostdev></devices>"
    node.domains["theirs"] = Domain(node, "theirs", xml)
    assert node.offered()[0][0] == free


@pytest.mark.parametrize(
    ("file", "content"),
    [
        ("proc/self/mountinfo", "36 25 8:17 / /mnt rw - vfat /dev/disk/by-label/KEY rw"),
        ("proc/self/mountinfo", "36 25 0:51 / /mnt rw - fuseblk /dev/sdb1 rw"),
        ("proc/swaps", "/dev/sdb1 partition 1024 0 -2"),
        (f"{DISK}/sdb1/holders/dm-0", ""),
        ("sys/fs/ext4/sdb1", ""),
        ("sys/fs/btrfs/5f0c/devices/sdb1", ""),
        ("proc/spl/kstat/zfs/renamed/guid", "4711"),
        ("proc/spl/kstat/zfs/tank/state", "ONLINE"),
    ],
)
def test_stick_that_the_node_uses_is_refused(tmp_path: Path, file: str, content: str) -> None:
    def write(path: str, text: str) -> None:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(f"{text}\n")

    plug(tmp_path, "1-2", STICK, 4)
    write(f"{DISK}/dev", "8:16")
    write(f"{DISK}/sdb1/dev", "8:17")
    write(f"{DISK}/sdb1/partition", "1")
    write("proc/self/mountinfo", "25 1 8:1 / / rw - ext4 /dev/sda1 rw")
    write("run/udev/data/b8:17", "E:ID_FS_LABEL=tank\nE:ID_FS_UUID=4711\nE:ID_FS_TYPE=zfs_member")
    write("proc/spl/kstat/zfs/tank/guid", "815")  # another pool of the same name
    node = Node(tmp_path, key=(STICK,))
    assert node.offered() == [(1, "")]
    (tmp_path / "proc/spl/kstat/zfs/tank/guid").unlink()
    (tmp_path / "proc/spl/kstat/zfs/tank").rmdir()
    write(file, content)
    with pytest.raises(HypervisorError, match=r"uses its disk \(/dev/sdb1\): unmount it"):
        node.start(VMS[0])
