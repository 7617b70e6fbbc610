"""Finds out which of a node's configured PCI devices its guests can have.

Reads only what the kernel shows to every user in sysfs, and opens no device: libvirtd takes a
device from its driver when a guest starts, and gives it back afterwards.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct

if TYPE_CHECKING:
    from agent.device_use import PciUse

PCI_DIR = Path("/sys/bus/pci/devices")
# libvirt refuses PCI devices without it. An agent under systemd cannot see it.
VFIO_FILE = Path("/dev/vfio/vfio")
_BRIDGE_CLASS = "0x06"
_DISK_CLASS = "0x01"


class DeviceFault(Struct, frozen=True):
    """Why no guest can have a device, and what to do."""

    reason: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.reason}: {self.remedy}"


def find_faults(
    devices: Mapping[str, tuple[str, ...]], pci_dir: Path = PCI_DIR, root: Path = Path("/")
) -> dict[str, DeviceFault]:
    """Return the faults by address; ``devices`` are the configured addresses by name.

    VFIO gives a guest whole IOMMU groups. So no other device of the group may be in use by a driver
    of the node, and of two configured devices in one group only the first counts.
    """
    if not any(devices.values()):
        return {}
    from agent.device_use import PciUse

    use = PciUse(root)
    faults: dict[str, DeviceFault] = {}
    first_of_group: dict[Path, str] = {}
    for address in (each for addresses in devices.values() for each in addresses):
        try:
            fault = _fault_of(pci_dir, address) or _use_fault(pci_dir / address, use)
        except OSError as error:  # such as a device that is being removed
            fault = DeviceFault(f"it cannot be read ({error.strerror})", "see lspci -D")
        if fault is None:
            group = (pci_dir / address / "iommu_group").resolve()
            first = first_of_group.setdefault(group, address)
            if first != address:
                reason = (
                    f"it shares IOMMU group {group.name} with {first}, so both must go to the same "
                    "guest"
                )
                fault = DeviceFault(reason, "configure only one of them")
        if fault is not None:
            faults[address] = fault
    return faults


def disk_controllers(pci_dir: Path = PCI_DIR) -> frozenset[str]:
    """Return the addresses of a node's PCI devices that have disks, such as NVMe ones."""
    found = set()
    for device in pci_dir.iterdir() if pci_dir.is_dir() else ():
        with contextlib.suppress(OSError):
            if (device / "class").read_text().startswith(_DISK_CLASS):
                found.add(device.name)
    return frozenset(found)


def disk_fault(used: str) -> DeviceFault:
    remedy = "unmount it, and stop any swap, LVM, RAID, LUKS or ZFS pool on it (see lsblk)"
    return DeviceFault(f"this node uses its disk ({used})", remedy)


def _use_fault(device: Path, use: PciUse) -> DeviceFault | None:
    if disks := ", ".join(use.disks(device)):
        return disk_fault(disks)
    if nics := ", ".join(use.nics(device)):
        remedy = "remove its addresses, routes and VLANs, and take it out of any bridge or bond"
        return DeviceFault(f"this node uses its network interface ({nics})", remedy)
    return None


def _fault_of(pci_dir: Path, address: str) -> DeviceFault | None:
    device = pci_dir / address
    if not device.exists():
        return DeviceFault("this node has no such PCI device", "see lspci -D")
    if _is_bridge(device):
        return DeviceFault(
            "it is a PCI bridge, which cannot be passed through", "configure a device behind it"
        )
    group = device / "iommu_group"
    if not group.exists():
        remedy = "enable VT-d or AMD-Vi in the firmware; on Intel, boot with intel_iommu=on"
        return DeviceFault("this node's IOMMU is disabled", remedy)
    for other in sorted((group / "devices").iterdir()):
        driver = _driver_of(other)
        if other.name == address or _is_bridge(other) or driver in ("", "pci-stub"):
            continue
        if "vfio" not in driver:
            reason = (
                f"it shares IOMMU group {group.resolve().name} with {other.name}, which this "
                f"node's driver {driver} uses"
            )
            remedy = (
                f"bind that device to VFIO as well (driverctl set-override {other.name} vfio-pci), "
                "or put the card into another slot"
            )
            return DeviceFault(reason, remedy)
    return None


def _is_bridge(device: Path) -> bool:
    return (device / "class").read_text(encoding="ascii").startswith(_BRIDGE_CLASS)


def _driver_of(device: Path) -> str:
    """Return the name of the driver that has a device; empty if none has."""
    driver = device / "driver"
    return driver.resolve().name if driver.exists() else ""
