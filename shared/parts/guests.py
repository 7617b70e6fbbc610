"""Defines what a guest reports through qemu-guest-agent.

Untrusted input: sizes are capped and no decision depends on it.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

from msgspec import Struct

# A guest with some containers has this many; every replica keeps a VM's record in memory.
ADDRESSES_MAX = 16


class GuestInterface(Struct, frozen=True, kw_only=True):
    """``addresses`` have their prefixes: ``10.0.4.17/24``."""

    name: str
    mac: str = ""
    addresses: tuple[str, ...] = ()


class GuestFilesystem(Struct, frozen=True, kw_only=True):
    """Sizes are None if the qemu-guest-agent does not report them."""

    mountpoint: str
    type: str = ""
    total_bytes: int | None = None
    used_bytes: int | None = None


class GuestFacts(Struct, frozen=True, kw_only=True):
    """``users`` are logged in; ``utc_offset_s`` is the offset of the guest's time zone."""

    hostname: str = ""
    os: str = ""
    kernel: str = ""
    timezone: str = ""
    utc_offset_s: int = 0
    users: tuple[str, ...] = ()
    interfaces: tuple[GuestInterface, ...] = ()
    filesystems: tuple[GuestFilesystem, ...] = ()


class GuestAnswer(Struct, frozen=True, kw_only=True):
    """The guest's facts; without ``facts``, ``silence`` says why its qemu-guest-agent does not
    answer.
    """

    facts: GuestFacts | None = None
    silence: str = ""


def outer_addresses(reported: Iterable[str]) -> tuple[str, ...]:
    """Return the addresses by which others can reach a guest, each once, in their order.

    Invalid addresses are left out.
    """
    found: dict[str, None] = {}
    for text in reported:
        try:
            address = ipaddress.ip_address(text.partition("/")[0])
        except ValueError:
            continue
        inner = address.is_loopback or address.is_link_local or address.is_unspecified
        if not inner and not address.is_multicast and len(found) < ADDRESSES_MAX:
            found[str(address)] = None
    return tuple(found)
