"""Tests the verdicts on VMs that the simulator of vSphere cannot have."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from pyVmomi import vim

from vault.vsphere.definition import READ_PRIVILEGES, describe
from vault.vsphere.inventory import Inventory

_device = vim.vm.device
FLAT = _device.VirtualDisk.FlatVer2BackingInfo
FILE = "[ds [1]] web/web.vmdk"
DATACENTER, DATASTORE = vim.Datacenter("datacenter-1"), vim.Datastore("datastore-1")


def described(backing=None, *, store="VMFS", sharing="noSharing", power="poweredOff", more=()):
    controller = _device.VirtualLsiLogicSASController(key=1000, busNumber=0, sharedBus=sharing)
    disk = _device.VirtualDisk(key=2000, controllerKey=1000, unitNumber=0, capacityInKB=1024)
    disk.backing = backing or FLAT(fileName=FILE)
    hardware = vim.vm.VirtualHardware(numCPU=2, memoryMB=512, device=[controller, disk, *more])
    uuid = "42001122-3344-5566-7788-99aabbccddee"
    config = vim.vm.ConfigInfo(
        hardware=hardware, version="vmx-19", uuid=uuid, guestId="ubuntu64Guest"
    )
    vm = {"name": "a%2fb", "config": config, "runtime": vim.vm.RuntimeInfo(powerState=power)}
    vm |= {"datastore": [DATASTORE], "parent": DATACENTER}
    return describe("vm-1.42001122", vm, inventory_with(store))


def inventory_with(store):
    """Return an inventory whose datacenter is in a folder."""
    folder = vim.Folder("group-1")
    objects = {
        folder: {"name": "Europe"},
        DATACENTER: {"name": "QA Lab", "parent": folder},
        DATASTORE: {
            "name": "ds [1]",
            "parent": DATACENTER,
            "summary.type": store,
            "effectiveRole": [7],
        },
    }
    roles = SimpleNamespace(roleList=[SimpleNamespace(roleId=7, privilege=READ_PRIVILEGES)])
    content = SimpleNamespace(
        authorizationManager=roles, about=SimpleNamespace(apiType="VirtualCenter")
    )
    return Inventory(SimpleNamespace(content=content, read_all=lambda _: objects))


def test_plain_vm_has_no_obstacle():
    found = described()
    assert (found.vm["name"], found.vm["obstacles"]) == ("a/b", [])
    assert found.vm["path"] == "/Europe/QA Lab/a/b"
    place = {"datacenter": "Europe/QA Lab", "datastore": "ds [1]", "path": "web/web.vmdk"}
    assert found.images["scsi0:0"].options == {**place, "size_bytes": 1024 * 1024}


@pytest.mark.parametrize(
    ("changes", "remedy"),
    [
        ({"backing": FLAT(fileName=FILE, parent=FLAT(fileName=FILE))}, "full clone"),
        ({"store": "vsan"}, "OVA"),
        ({"store": "VVOL"}, "OVA"),
        ({"backing": _device.VirtualDisk.RawDiskMappingVer1BackingInfo()}, "vmkfstools"),
        ({"backing": _device.VirtualDisk.SeSparseBackingInfo(fileName=FILE)}, "OVA"),
        ({"backing": FLAT(fileName=FILE, sharing="sharingMultiWriter")}, "stop sharing"),
        ({"sharing": "physicalSharing"}, "stop sharing"),
        ({"backing": FLAT(fileName=FILE, keyId=vim.encryption.CryptoKeyId())}, "encryption"),
        ({"backing": FLAT(fileName=FILE, diskMode="independent_nonpersistent")}, "persistent"),
        ({"power": "suspended"}, "resume"),
    ],
)
def test_refusal_names_its_remedy(changes, remedy):
    (obstacle,) = described(**changes).vm["obstacles"]
    assert remedy.lower() in obstacle["message"].lower()


def test_disks_are_ordered_by_bus_and_unit_not_by_their_keys():
    second = _device.VirtualDisk(key=1999, controllerKey=1000, unitNumber=10, capacityInKB=1024)
    second.backing = FLAT(fileName="[ds [1]] web/web_1.vmdk")
    assert [disk["ref"] for disk in described(more=[second]).vm["disks"]] == ["scsi0:0", "scsi0:10"]


@pytest.mark.parametrize(("connects", "link"), [(True, "up"), (False, "down")])
def test_nic_has_the_link_state_of_its_next_start(connects, link):
    nic = _device.VirtualVmxnet3(key=4000)
    nic.backing = _device.VirtualEthernetCard.NetworkBackingInfo(deviceName="VM Network")
    nic.connectable = _device.VirtualDevice.ConnectInfo(startConnected=connects)
    assert [found["link"] for found in described(more=[nic]).vm["nics"]] == [link]
