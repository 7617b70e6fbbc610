"""Tests which PCI devices the libvirt driver gives to a guest, over definitions alone."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import libvirt
import pytest

from agent.hypervisor.port import DomainDefinition
from agent.libvirt.domains.internal import HELPER_PREFIX
from agent.libvirt.node.devices import NodeDevices
from agent.libvirt.settings import LibvirtSettings
from shared.errors import HypervisorError
from shared.model import VmSpec
from shared.parts.inventory import DeviceFacts
from shared.parts.spec_parts import DeviceSpec
from shared.runtime.ids import domain_uuid
from tests.worlds.agent.pci_files import add_device

GPUS = tuple(f"0000:{bus}:00.0" for bus in ("3b", "5e", "86"))
VMS = tuple(f"vm-abcdef0000000000000000000{number}" for number in range(1, 5))


class Connection:
    """libvirt's list of domains, with what its XML tells of their devices."""

    def __init__(self) -> None:
        self.domains: dict[str, Domain] = {}

    def getLibVersion(self) -> int:
        return 9_000_000

    def listAllDomains(self, flags: int) -> list[Domain]:
        return [each for each in self.domains.values() if each.active or not flags]


class Domain:
    def __init__(self, connection: Connection, name: str, addresses: tuple[str, ...]) -> None:
        self._connection, self._name, self.addresses = connection, name, addresses
        self.active = False
        self.mark = f"<vm id='{name}' generation='1'/>" if name in VMS else ""

    def name(self) -> str:
        return self._name

    def connect(self) -> Connection:
        return self._connection

    def UUIDString(self) -> str:
        return domain_uuid(self._name)

    def metadata(self, kind: int, namespace: str, flags: int) -> str:
        return self.mark

    def isActive(self) -> bool:
        return self.active

    def XMLDesc(self, _: int) -> str:
        devices = "".join(
            "<hostdev mode='subsystem' type='pci'><source><address domain='0x0000' "
            f"bus='0x{address[5:7]}' slot='0x00' function='0x0'/></source></hostdev>"
            for address in self.addresses
        )
        return f"<domain><devices>{devices}</devices></domain>"


class Node:
    def __init__(self, root: Path) -> None:
        for group, address in enumerate(GPUS):
            add_device(root, address, group=group, driver="nvidia")
        self.settings = LibvirtSettings(
            devices={"gpu": GPUS}, pci_dir=root / "devices", claim_dir=root / "claims"
        )
        self.devices, self.connection = NodeDevices(self.settings), Connection()
        self._connection: Any = self.connection

    def define(self, name: str, *devices: DeviceSpec, crashes: bool = False) -> tuple[str, ...]:
        spec = VmSpec(vcpus=1, memory_mib=64, devices=devices)
        definition = DomainDefinition(
            vm_id=name, name=name, uuid=domain_uuid(name), title="", tenant="", generation=1,
            spec=spec,
        )  # fmt: skip
        with self.devices.given(self._connection, definition) as (addresses, _):
            self.connection.domains.pop(name, None)
            if crashes:
                raise SystemExit
            self.connection.domains[name] = Domain(self.connection, name, addresses)
        return addresses

    def start(self, name: str) -> None:
        self.connection.domains[name].active = True
        self.devices.started(name)

    def facts(self) -> tuple[DeviceFacts, ...]:
        return self.devices.facts(self._connection)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def test_no_two_guests_get_one_device(node: Node) -> None:
    one = DeviceSpec(name="gpu")
    given = [node.define(name, one) for name in VMS[:3]]
    assert sorted(given) == [(address,) for address in GPUS]
    for name in VMS[:3]:
        node.start(name)
    with pytest.raises(HypervisorError, match="needs 1 of device gpu, and this node has 0 free"):
        node.define(VMS[3], one)
    del node.connection.domains[VMS[1]]
    assert node.define(VMS[3], one) == given[1]


def test_a_stopped_guests_devices_are_free_but_not_those_of_one_about_to_start(node: Node) -> None:
    two, one = DeviceSpec(name="gpu", amount=2000), DeviceSpec(name="gpu")
    stopped = node.define(VMS[0], two)
    node.start(VMS[0])
    node.connection.domains[VMS[0]].active = False
    (waiting,) = node.define(VMS[1], one)
    assert waiting not in stopped
    assert set(node.define(VMS[2], two)) == set(stopped)


def stopped_with_disks(root: Path, **addresses: tuple[str, ...]) -> Node:
    """Return a node whose devices are NVMe disks, and whose stopped domains name some of them."""
    node = Node(root)
    for address in GPUS:
        (root / "devices" / address / "class").write_text("0x010802\n")
    for name, own in addresses.items():
        node.connection.domains[name] = Domain(node.connection, name, own)
    return node


@pytest.mark.parametrize(
    ("own", "others", "runs", "count", "outcome"),
    [
        ((), GPUS[:2], False, 1, GPUS[2:]),
        ((), GPUS[:2], False, 2, "has the data of the stopped domain 'other'"),
        (GPUS[2:], (), False, 1, GPUS[2:]),
        (GPUS[2:], GPUS[:1], False, 2, (GPUS[2], GPUS[1])),
        (GPUS[2:], GPUS[2:], False, 1, GPUS[2:]),
        (GPUS[2:], GPUS[2:], True, 1, "data is on a device gpu that is not available"),
        (GPUS[2:], GPUS[2:], True, 2, "data is on a device gpu that is not available"),
    ],
)
def test_a_disk_controller_stays_with_its_vm(tmp_path, own, others, runs, count, outcome) -> None:
    node = stopped_with_disks(tmp_path, **{VMS[0]: own, "other": others})
    node.connection.domains["other"].active = runs
    wanted = DeviceSpec(name="gpu", amount=1000 * count)
    if isinstance(outcome, str):
        with pytest.raises(HypervisorError, match=outcome):
            node.define(VMS[0], wanted)
    else:
        assert node.define(VMS[0], wanted) == outcome


def interrupted(root: Path) -> Node:
    """Return a node whose agent has died between the undefine and the define of the first VM."""
    node = stopped_with_disks(root, **{VMS[0]: GPUS[1:2]})
    for _ in range(2):
        with pytest.raises(SystemExit):
            node.define(VMS[0], DeviceSpec(name="gpu"), crashes=True)
        node.devices = NodeDevices(node.settings)
    return node


def test_a_disk_stays_with_a_vm_whose_redefinition_was_interrupted(tmp_path: Path) -> None:
    node = interrupted(tmp_path)

    with pytest.raises(HypervisorError, match=f"whose start has failed.*claims/{VMS[0]}"):
        node.define(VMS[1], DeviceSpec(name="gpu", amount=3000))
    assert node.define(VMS[0], DeviceSpec(name="gpu")) == GPUS[1:2]
    assert not list((tmp_path / "claims").iterdir())


def test_removal_ends_the_claim_of_an_interrupted_redefinition(tmp_path: Path) -> None:
    node = interrupted(tmp_path)

    node.devices.release(VMS[0])

    assert node.define(VMS[1], DeviceSpec(name="gpu", amount=3000)) == GPUS


def test_a_definition_counts_rather_than_a_claim_that_a_crash_has_left(tmp_path: Path) -> None:
    node = interrupted(tmp_path)
    node.connection.domains[VMS[0]] = Domain(node.connection, VMS[0], GPUS[:1])

    assert node.define(VMS[1], DeviceSpec(name="gpu", amount=2000)) == GPUS[1:]


def test_no_device_is_given_while_claims_are_unreadable(tmp_path: Path) -> None:
    node = stopped_with_disks(tmp_path)
    (tmp_path / "claims").touch()

    with pytest.raises(HypervisorError, match="records the devices of VMs"):
        node.define(VMS[0], DeviceSpec(name="gpu"))


def test_a_failed_disk_is_not_silently_replaced(tmp_path: Path) -> None:
    node = stopped_with_disks(tmp_path, **{VMS[0]: GPUS[:1]})
    (tmp_path / "devices" / GPUS[0]).rename(tmp_path / "failed")
    with pytest.raises(HypervisorError, match=r"no such PCI device.*remove that address"):
        node.define(VMS[0], DeviceSpec(name="gpu"))

    node.devices = NodeDevices(
        LibvirtSettings(devices={"gpu": GPUS[1:]}, pci_dir=tmp_path / "devices")
    )
    assert node.define(VMS[0], DeviceSpec(name="gpu")) == GPUS[1:2]


def test_device_of_a_running_foreign_domain_is_not_free(node: Node) -> None:
    assert node.facts() == (DeviceFacts(name="gpu", count=3),)
    node.connection.domains["theirs"] = Domain(node.connection, "theirs", GPUS[:1])
    assert node.facts()[0].count == 3
    node.connection.domains["theirs"].active = True
    (facts,) = node.facts()
    assert (facts.count, facts.faults) == (2, (f"{GPUS[0]}: domain 'theirs' uses it",))
    with pytest.raises(HypervisorError, match=f"{GPUS[0]}: domain 'theirs' uses it"):
        node.define(VMS[0], DeviceSpec(name="gpu", amount=3000))
    node.define(VMS[0], DeviceSpec(name="gpu", amount=2000))
    node.start(VMS[0])
    assert node.facts()[0].count == 2


def test_device_of_a_released_domain_is_not_free(node: Node) -> None:
    node.define(VMS[0], DeviceSpec(name="gpu"))
    node.start(VMS[0])
    node.connection.domains[VMS[0]].mark = ""
    assert node.facts()[0].count == 2


def test_an_unknown_name_says_where_devices_are_named(node: Node) -> None:
    with pytest.raises(HypervisorError, match=r"\[devices\.fpga\]"):
        node.define(VMS[0], DeviceSpec(name="fpga"))


def test_helper_that_ends_meanwhile_is_not_read(node: Node) -> None:
    def gone(_: int) -> str:
        raise libvirt.libvirtError("Domain not found")

    name = f"{HELPER_PREFIX}merge-live-{VMS[1]}"
    helper = node.connection.domains[name] = Domain(node.connection, name, ())
    helper.active, helper.XMLDesc = True, gone

    assert node.facts() == (DeviceFacts(name="gpu", count=3),)
    assert len(node.define(VMS[0], DeviceSpec(name="gpu"))) == 1
