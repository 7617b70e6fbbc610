"""Tests which PCI devices of a node its guests can have, and what the doctor says of the others."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from agent import doctor
from agent.config import DevicesConfig, check_devices
from agent.pci_devices import find_faults
from shared.derived.findings import Verdict
from shared.errors import ConfigInvalid
from tests.lab.commands import run
from tests.lab.own_network import own_network
from tests.worlds.agent.pci_files import BRIDGE, SOUND, add_device

GPU, SOUND_OF_GPU, OTHER = "0000:3b:00.0", "0000:3b:00.1", "0000:5e:00.0"


def faults(root: Path, *addresses: str) -> dict[str, str]:
    found = find_faults({"gpu": addresses}, root / "devices", root)
    return {address: str(fault) for address, fault in found.items()}


@pytest.mark.parametrize("driver", ["", "nvidia", "vfio-pci"])
def test_a_guest_can_have_a_device_that_is_alone_in_its_group(tmp_path: Path, driver: str) -> None:
    add_device(tmp_path, GPU, group=7, driver=driver)
    add_device(tmp_path, "0000:3a:00.0", group=7, driver="pcieport", kind=BRIDGE)
    assert faults(tmp_path, GPU) == {}


def test_a_device_that_is_not_there_or_no_endpoint_is_said(tmp_path: Path) -> None:
    add_device(tmp_path, OTHER, group=1, kind=BRIDGE)
    found = faults(tmp_path, GPU, OTHER)
    assert found[GPU].startswith("this node has no such PCI device")
    assert found[OTHER].startswith("it is a PCI bridge")


def test_a_node_without_an_iommu_is_said(tmp_path: Path) -> None:
    add_device(tmp_path, GPU, group=None, driver="nvidia")
    assert "intel_iommu=on" in faults(tmp_path, GPU)[GPU]


@pytest.mark.parametrize(
    ("driver", "is_used"),
    [("snd_hda_intel", True), ("vfio-pci", False), ("pci-stub", False), ("", False)],
)
def test_a_driver_that_uses_another_device_of_the_group_is_named(
    tmp_path: Path, driver: str, is_used: bool
) -> None:
    add_device(tmp_path, GPU, group=7, driver="nvidia")
    add_device(tmp_path, SOUND_OF_GPU, group=7, driver=driver, kind=SOUND)
    found = faults(tmp_path, GPU)
    assert (GPU in found) is is_used
    assert all(f"group 7 with {SOUND_OF_GPU}" in fault for fault in found.values())


def test_only_one_of_two_devices_in_a_group_counts(tmp_path: Path) -> None:
    for address in (GPU, OTHER):
        add_device(tmp_path, address, group=7, driver="vfio-pci")
    found = faults(tmp_path, GPU, OTHER)
    assert found.keys() == {OTHER}
    assert f"with {GPU}" in found[OTHER]


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")


def link(root: Path, name: str, target: str) -> None:
    (root / target).mkdir(parents=True, exist_ok=True)
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / name).symlink_to(root / target)


@pytest.mark.parametrize("is_multipath", [False, True])
@pytest.mark.parametrize(
    "use",
    [
        {"proc/self/mountinfo": "36 25 259:1 / /srv rw - vfat /dev/disk/by-label/A rw"},
        {"proc/self/mountinfo": "36 25 253:0 / /srv rw - ext4 /dev/mapper/vg-srv rw"},
        {"dm-0/stat": "90 0 720 4 1 0 8 0"},
        {"proc/spl/kstat/zfs/tank/guid": "4711"},
    ],
)
def test_controller_is_refused_only_while_the_node_uses_its_disk(
    tmp_path: Path, use: dict[str, str], is_multipath: bool
) -> None:
    add_device(tmp_path, GPU, group=7, driver="nvidia")
    add_device(tmp_path, OTHER, group=8, driver="nvme")
    controller, disk = f"devices/{OTHER}/nvme/nvme1", "sys/block/nvme0n1"
    link(tmp_path, disk, "subsystem/nvme0n1" if is_multipath else f"{controller}/nvme0n1")
    if is_multipath:
        link(tmp_path, "sys/block/nvme0c1n1", f"{controller}/nvme0c1n1")
    write(tmp_path, {f"{disk}/dev": "259:0", "proc/self/mountinfo": "25 1 8:1 / / rw"})
    write(tmp_path, {f"{disk}/nvme0n1p1/dev": "259:1", f"{disk}/nvme0n1p1/partition": "1"})
    write(tmp_path, {"run/udev/data/b259:1": "E:ID_FS_UUID=4711\nE:ID_FS_TYPE=zfs_member"})
    # A guest's logical volume, which the node has activated and only read.
    link(tmp_path, f"{disk}/nvme0n1p1/holders/dm-0", "dm-0")
    write(tmp_path, {"dm-0/dev": "253:0", "dm-0/stat": "90 0 720 4 0 0 0 0"})
    assert faults(tmp_path, GPU, OTHER) == {}
    write(tmp_path, use)
    found = faults(tmp_path, GPU, OTHER)
    assert found.keys() == {OTHER}
    assert found[OTHER].startswith("this node uses its disk (/dev/nvme0n1p1): unmount it")


@pytest.mark.skipif(os.geteuid() != 0, reason="builds a network namespace")
@pytest.mark.parametrize(
    "use",
    [
        "address add 192.0.2.1/24 dev nic",
        "address add 2001:db8::1/64 dev nic",
        "route add 192.0.2.0/24 via inet6 fe80::2 dev nic",
        "route add 2001:db8::/64 via fe80::2 dev nic",
        "link set nic master br0",
        "link add link nic name upper type macvlan",
    ],
)
def test_nic_and_its_physical_function_are_refused_only_while_the_node_uses_it(
    tmp_path: Path, use: str
) -> None:
    physical, used, spare = "0000:18:00.0", "0000:18:02.0", "0000:18:02.1"
    for group, address in enumerate((physical, used, spare)):
        add_device(tmp_path, address, group=group, driver="iavf")
    link(tmp_path, f"devices/{physical}/virtfn0", f"devices/{used}")
    link(tmp_path, "proc/net", "/proc/thread-self/net")
    with own_network():
        run("ip", "link", "add", "br0", "type", "bridge")
        run("ip", "link", "add", "nic", "type", "veth", "peer", "name", "spare")
        for name, address in (("nic", used), ("spare", spare)):
            run("ip", "link", "set", name, "up")
            run("ip", "address", "add", "fe80::1/64", "dev", name)
            link(tmp_path, f"sys/class/net/{name}", f"devices/{address}/net/{name}")
            write(tmp_path, {f"sys/class/net/{name}/ifindex": str(socket.if_nametoindex(name))})
        assert faults(tmp_path, physical, used, spare) == {}
        run("ip", *use.split())
        # Only a new mount of sysfs shows the devices of this namespace.
        names = run(
            "unshare", "--mount", "sh", "-c", "mount -t sysfs none /sys; ls /sys/class/net/nic"
        )
        write(tmp_path / "sys/class/net/nic", {name: "" for name in names.split() if "_" in name})
        found = faults(tmp_path, physical, used, spare)
    assert found.keys() == {physical, used}
    assert found[used].startswith("this node uses its network interface (nic)")


def test_the_doctor_names_each_device_and_what_to_do(tmp_path: Path) -> None:
    add_device(tmp_path, GPU, group=7)
    named = {"gpu": (GPU, OTHER)}
    missing = list(doctor.devices(named, tmp_path / "devices", tmp_path / "vfio"))
    assert [each.verdict for each in missing] == [Verdict.FAILED, Verdict.OK, Verdict.FAILED]
    assert all(each.remedy for each in missing if each.verdict is Verdict.FAILED)
    (tmp_path / "vfio").touch()
    found = list(doctor.devices(named, tmp_path / "devices", tmp_path / "vfio"))
    assert found == missing[1:]
    assert list(doctor.devices({}, tmp_path / "devices", tmp_path / "no-vfio")) == []


def test_no_address_is_named_twice() -> None:
    check_devices({"gpu": DevicesConfig(addresses=(GPU, OTHER))})
    with pytest.raises(ConfigInvalid) as refused:
        check_devices(
            {
                "gpu": DevicesConfig(addresses=(GPU, OTHER, OTHER)),
                "fpga": DevicesConfig(addresses=(GPU,)),
            }
        )
    pointers = [fault.pointer for fault in refused.value.errors]
    assert pointers == ["/devices/gpu/addresses", "/devices/fpga/addresses"]
