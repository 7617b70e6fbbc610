"""Normalizes MAC addresses, and checks whether a NIC can have one."""

from __future__ import annotations

import re
from typing import Annotated

from msgspec import Meta

# With colons or hyphens between bytes, in the notations of Cisco (5254.0012.3456) and HP
# (525400-123456), or without separators.
MacText = Annotated[
    str,
    Meta(
        pattern=r"^([0-9A-Fa-f]{2}(:[0-9A-Fa-f]{2}){5}|[0-9A-Fa-f]{2}(-[0-9A-Fa-f]{2}){5}|"
        r"[0-9A-Fa-f]{4}([.:-][0-9A-Fa-f]{4}){2}|[0-9A-Fa-f]{6}[:-]?[0-9A-Fa-f]{6})$",
        description="a MAC address: six bytes in hexadecimal digits, such as 52:54:00:12:34:56",
    ),
]


def plain_mac(text: str) -> str:
    """Return a MAC in lower case with colons, as libvirt has it."""
    digits = re.sub("[.:-]", "", text).lower()
    return ":".join(digits[at : at + 2] for at in range(0, len(digits), 2))


def mac_fault(mac: str) -> str | None:
    """Return why no NIC can have a MAC (in its plain form); None if one can."""
    if mac == "ff:ff:ff:ff:ff:ff":
        return "is the broadcast address: give the NIC an address of its own"
    if int(mac[:2], 16) & 1:
        return f"is a multicast address, because its first byte, {mac[:2]}, is odd: use an even one"
    if mac == "00:00:00:00:00:00":
        return "is all zeros: omit it, and NovaCron assigns an address"
    return None


def is_assigned_mac(mac: str) -> bool:
    """Return whether a MAC (in its plain form) has a manufacturer's prefix."""
    return mac[1] in "048c"
