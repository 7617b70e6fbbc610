"""Reads the machine's hardware identity without privileges.

Only root may read the firmware's UUID, so it comes from libvirt's sysinfo, which is dmidecode's
output. libvirt's host UUID would not do: it can be the machine ID or a setting, which are files.
"""

from __future__ import annotations

import array
import fcntl
import logging
import os
import socket
import struct
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import libvirt
from lxml import etree

from shared.parts.machines import MachineIdentity

log = logging.getLogger(__name__)

INTERFACES = Path("/sys/class/net")
# Bounds the node's record; a large server has about a dozen ports.
MACS_MAX = 32
# Defaults of firmware that its vendor has not personalized, in both byte orders.
PLACEHOLDER_UUIDS = frozenset(
    {
        "03000200-0400-0500-0006-000700080009",
        "00020003-0004-0005-0006-000700080009",
        "12345678-1234-5678-90ab-cddeefaabbcc",
        "78563412-3412-7856-90ab-cddeefaabbcc",
    }
)
# QEMU's default for a first NIC, and the address of Intel NICs with blank flash.
PLACEHOLDER_MACS = frozenset({"52:54:00:12:34:56", "88:88:88:88:87:88"})
# A value with fewer different digits is a filler, such as all zeros or all ones.
_UUID_DIGITS_MIN = 4
_MAC_DIGITS_MIN = 3
_SIOCETHTOOL, _ETHTOOL_GPERMADDR, _ADDRESS_BYTES_MAX, _IFREQ_BYTES = 0x8946, 0x20, 32, 40


def read_identity(connection: libvirt.virConnect) -> MachineIdentity:
    """Return the machine's identity. Raises libvirtError if the connection is lost."""
    try:
        firmware = firmware_uuid(connection.getSysinfo())
    except (libvirt.libvirtError, UnicodeDecodeError) as error:
        if not connection.isAlive():
            raise
        log.debug("the firmware's UUID cannot be read: %s", error)
        firmware = ""
    return MachineIdentity(firmware_uuid=firmware, macs=permanent_macs(INTERFACES, permanent_mac))


def firmware_uuid(sysinfo: str) -> str:
    """Return the system's UUID in libvirt's sysinfo; empty for none, or a placeholder."""
    try:
        text = etree.fromstring(sysinfo.encode()).findtext("system/entry[@name='uuid']") or ""
        found = uuid.UUID(text.strip())
    except (etree.XMLSyntaxError, ValueError):
        return ""  # dmidecode prints "Not Settable" or "Not Present"
    is_filler = len(set(found.hex)) < _UUID_DIGITS_MIN
    return "" if is_filler or str(found) in PLACEHOLDER_UUIDS else str(found)


def permanent_macs(interfaces: Path, read: Callable[[str], str]) -> tuple[str, ...]:
    """Return the sorted permanent addresses of the machine's built-in NICs."""
    macs = set()
    for name in _built_in_nics(interfaces):
        try:
            macs.add(read(name))
        except OSError as error:
            log.warning("the permanent MAC address of %s cannot be read: %s", name, error)
    usable = (mac for mac in macs if len(set(mac) - {":"}) >= _MAC_DIGITS_MIN)
    return tuple(sorted(set(usable) - PLACEHOLDER_MACS)[:MACS_MAX])


def permanent_mac(name: str) -> str:
    """Return what `ethtool -P` prints: zeros if the driver made the address up. Raises OSError.

    The address in sysfs is the current one, which bonds and configuration files change.
    """
    header = struct.pack("II", _ETHTOOL_GPERMADDR, _ADDRESS_BYTES_MAX)
    answer = array.array("B", header + bytes(_ADDRESS_BYTES_MAX))
    request = struct.pack("16sP", os.fsencode(name), answer.buffer_info()[0])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        fcntl.ioctl(any_socket, _SIOCETHTOOL, request.ljust(_IFREQ_BYTES, b"\0"))
    _, size = struct.unpack_from("II", answer)
    return answer.tobytes()[len(header) :][:size].hex(":")


def _built_in_nics(interfaces: Path) -> Iterator[str]:
    """Yield the interfaces that have a device, except SR-IOV functions and those on USB.

    Software assigns the address of a virtual function. A USB adapter moves between running
    machines, and the USB NIC of a management controller has the same address on many boards.
    """
    for device in interfaces.glob("*/device"):
        is_usb = (device / "subsystem").resolve().name == "usb"
        if not is_usb and not (device / "physfn").exists():
            yield device.parent.name
