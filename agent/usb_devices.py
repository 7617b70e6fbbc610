"""Finds a node's configured USB devices in sysfs, and the reasons why guests cannot have some.

The configuration selects a device by its ID (``0529:0001``) or by its port (``1-2.3``). libvirt
needs its bus and device number, which change whenever it is plugged in.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from agent.device_use import used_disks
from agent.pci_devices import DeviceFault, disk_fault

_HUB_CLASS = "09"
# Below a device: its interface, then the SCSI host, target and unit.
_DISKS = "*:*/host*/target*/*/block/*"


class UsbDevice(Struct, frozen=True, kw_only=True):
    """``id`` is vendor:product, and ``address`` its bus and device number.

    ``by_port``: the configuration selects it by its port.
    """

    id: str
    port: str
    address: tuple[int, int]
    is_hub: bool = False
    by_port: bool = False


class UsbScan(Struct, frozen=True):
    """All devices that are ``plugged`` in; by selector, the ``usable`` ones and the ``faults``."""

    plugged: tuple[UsbDevice, ...]
    usable: dict[str, UsbDevice]
    faults: dict[str, DeviceFault]


def scan_usb(selectors: Mapping[str, Sequence[str]], root: Path) -> UsbScan:
    """Resolve the selectors of each device class. ``root`` contains ``sys`` and ``proc``."""
    scan = UsbScan(tuple(_plugged(root)), {}, {})
    first_at_port: dict[str, str] = {}
    for name, selector in ((kind, entry) for kind in selectors for entry in selectors[kind]):
        matches = [device for device in scan.plugged if selector in (device.id, device.port)]
        fault = _fault_of(matches, root)
        if fault is None and (first := first_at_port.get(matches[0].port)):
            fault = DeviceFault(f"it is the same device as {first}", "configure it only once")
        if fault is None:
            first_at_port[matches[0].port] = f"{selector} of the devices {name!r}"
            scan.usable[selector] = replace(matches[0], by_port=selector == matches[0].port)
        else:
            scan.faults[selector] = fault
    return scan


def _plugged(root: Path) -> Iterator[UsbDevice]:
    for vendor in sorted(root.glob("sys/bus/usb/devices/*/idVendor")):
        path = vendor.parent
        with contextlib.suppress(OSError, ValueError):  # it is being unplugged
            yield UsbDevice(
                id=f"{_read(vendor)}:{_read(path / 'idProduct')}",
                port=path.name,
                address=(int(_read(path / "busnum")), int(_read(path / "devnum"))),
                is_hub=_read(path / "bDeviceClass") == _HUB_CLASS,
            )


def _fault_of(matches: Sequence[UsbDevice], root: Path) -> DeviceFault | None:
    if not matches:
        remedy = "plug it in, or look up its ID or port (lsusb -tv)"
        return DeviceFault("no such USB device is plugged into this node", remedy)
    if all(device.is_hub for device in matches):
        remedy = "configure the devices behind it"
        return DeviceFault("it is a USB hub, which cannot be passed through", remedy)
    if len(matches) > 1:
        ports = ", ".join(device.port for device in matches)
        remedy = f"configure their ports instead ({ports})"
        return DeviceFault(f"{len(matches)} USB devices have this ID", remedy)
    disks = (root / "sys/bus/usb/devices" / matches[0].port).glob(_DISKS)
    try:
        used = ", ".join(used_disks(sorted(disks), root))
    except OSError as error:
        return DeviceFault(f"its disks cannot be checked ({error.strerror})", "see lsblk")
    return disk_fault(used) if used else None


def _read(file: Path) -> str:
    return file.read_text(encoding="ascii", errors="replace").strip()
