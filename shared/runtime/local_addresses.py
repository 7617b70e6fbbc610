"""Lists this machine's IP addresses by rtnetlink(7), which needs no privilege.

Every function blocks, for less than a millisecond on an ordinary machine.
"""

from __future__ import annotations

import contextlib
import ipaddress
import socket
import struct
from collections.abc import Iterable, Iterator

_MESSAGE, _ADDRESS, _ATTRIBUTE = map(struct.Struct, ("IHHII", "BBBBI", "HH"))
_RTM_NEWADDR, _RTM_GETADDR = 20, 22
_DUMP_REQUEST = 0x301
_DONE = 3
_DUMP_INTERRUPTED = 0x10
_DUMP_RETRIES = 3
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
# IFA_F_TEMPORARY and IFA_F_DADFAILED: one is replaced daily, the other belongs to another machine.
_IPV6_SKIPPED = 0x01 | 0x08
_NETLINK_LIMIT_S = 1.0

IpAddress = ipaddress.IPv4Address | ipaddress.IPv6Address


def local_ipv4_addresses(skipped_prefixes: tuple[str, ...] = ()) -> tuple[str, ...]:
    """Return the IPv4 addresses outside 127.0.0.0/8, sorted. Raises OSError.

    Devices whose names begin with one of ``skipped_prefixes`` are left out.
    """
    return _sorted(_list_addresses(socket.AF_INET), skipped_prefixes)


def local_ipv6_addresses(skipped_prefixes: tuple[str, ...] = ()) -> tuple[str, ...]:
    """Return the same for IPv6, without link-local and temporary addresses. Raises OSError."""
    listed = _list_addresses(socket.AF_INET6, _IPV6_SKIPPED)
    return _sorted((pair for pair in listed if not pair[0].is_link_local), skipped_prefixes)


def device_with(address: IpAddress) -> str | None:
    """Return the name of the network device that has an address. Raises OSError."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    indexes = (index for found, index in _list_addresses(family) if found == address)
    return next(map(socket.if_indextoname, indexes), None)


def addressed_devices() -> set[int]:
    """Return the indexes of the devices with an address that is not link-local. Raises OSError."""
    listed = (*_list_addresses(socket.AF_INET), *_list_addresses(socket.AF_INET6))
    return {index for address, index in listed if not address.is_link_local}


def _sorted(
    listed: Iterable[tuple[IpAddress, int]], skipped_prefixes: tuple[str, ...]
) -> tuple[str, ...]:
    found = {
        address
        for address, index in listed
        if not (address.is_loopback or socket.if_indextoname(index).startswith(skipped_prefixes))
    }
    return tuple(map(str, sorted(found, key=int)))


def _list_addresses(family: int, skipped_flags: int = 0) -> list[tuple[IpAddress, int]]:
    """Return each address with its device's index. Raises OSError if some may be missing."""
    for _ in range(_DUMP_RETRIES):
        with contextlib.suppress(InterruptedError):
            return list(_dump(family, skipped_flags))
    return list(_dump(family, skipped_flags))


def _dump(family: int, skipped_flags: int) -> Iterator[tuple[IpAddress, int]]:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        kernel.settimeout(_NETLINK_LIMIT_S)
        head = _MESSAGE.pack(_MESSAGE.size + _ADDRESS.size, _RTM_GETADDR, _DUMP_REQUEST, 1, 0)
        kernel.send(head + _ADDRESS.pack(family, 0, 0, 0, 0))
        while True:
            data = kernel.recv(65536)
            while data:
                size, kind, flags, _, _ = _MESSAGE.unpack_from(data)
                if flags & _DUMP_INTERRUPTED:
                    raise InterruptedError("the addresses changed while the kernel listed them")
                if kind not in (_RTM_NEWADDR, _DONE):
                    raise OSError("the kernel has not listed all addresses")
                if kind == _DONE:
                    return
                body, data = data[_MESSAGE.size : size], data[_aligned(size) :]
                found, _, address_flags, _, index = _ADDRESS.unpack_from(body)
                attributes = dict(_attributes(body[_ADDRESS.size :]))
                # On a point-to-point link, IFA_ADDRESS is that of the other end.
                packed = attributes.get(_IFA_LOCAL, attributes.get(_IFA_ADDRESS))
                # A kernel without IPv6 answers a request for that family with all others.
                if found == family and packed and not address_flags & skipped_flags:
                    yield ipaddress.ip_address(packed), index


def _attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    while data:
        size, kind = _ATTRIBUTE.unpack_from(data)
        yield kind, data[_ATTRIBUTE.size : size]
        data = data[_aligned(size) :]


def _aligned(size: int) -> int:
    return (size + 3) & ~3
