"""Tests which PCI devices of a node its guests can have, and what the doctor says of the others."""

from __future__ import annotations

from pathlib import Path

import pytest

from agent import doctor
from agent.config import DevicesConfig, check_devices
from agent.pci_devices import find_faults
from shared.derived.findings import Verdict
from shared.errors import ConfigInvalid
from tests.worlds.agent.pci_files import BRIDGE, SOUND, add_device

GPU, SOUND_OF_GPU, OTHER = "0000:3b:00.0", "0000:3b:00.1", "0000:5e:00.0"


def faults(root: Path, *addresses: str) -> dict[str, str]:
    found = find_faults({"gpu": addresses}, root / "devices")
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
