"""Decides which addresses an import may connect to: public ones on the Internet only. Pure.

The blocks are copied from IANA: a library's definition of "global" changes with its release.
"""

from __future__ import annotations

from ipaddress import (
    IPv4Address,
    IPv4Network,
    IPv6Address,
    IPv6Network,
    ip_address,
)

_NON_PUBLIC_4 = tuple(
    map(
        IPv4Network,
        (
            "0.0.0.0/8",  # this network
            "10.0.0.0/8",
            "100.64.0.0/10",  # behind a provider's NAT
            "127.0.0.0/8",
            "169.254.0.0/16",  # link-local, for example a cloud's metadata
            "172.16.0.0/12",
            "192.0.0.0/24",
            "192.0.2.0/24",
            "192.88.99.0/24",
            "192.168.0.0/16",
            "198.18.0.0/15",
            "198.51.100.0/24",
            "203.0.113.0/24",
            "224.0.0.0/4",  # multicast
            "240.0.0.0/4",
        ),
    )
)
# All blocks assigned on the Internet, and the exceptions among them.
_PUBLIC_6 = IPv6Network("2000::/3")
_NON_PUBLIC_6 = tuple(
    map(
        IPv6Network,
        (
            "2001::/23",  # tunnels and other protocols, which may lead to any IPv4 address
            "2001:db8::/32",
            "2002::/16",  # contains an IPv4 address
            "3fff::/20",
        ),
    )
)
# The last four bytes are an IPv4 address: in sockets' notation, and in NAT64's.
_HOLDING_4 = (IPv6Network("::ffff:0:0/96"), IPv6Network("64:ff9b::/96"))


def is_public(text: str) -> bool:
    """Return whether an address from a resolver is a public one on the Internet."""
    try:
        address = ip_address(text)
    except ValueError:
        return False
    if isinstance(address, IPv6Address) and any(address in block for block in _HOLDING_4):
        address = IPv4Address(address.packed[-4:])
    if isinstance(address, IPv4Address):
        return not any(address in block for block in _NON_PUBLIC_4)
    return address in _PUBLIC_6 and not any(address in block for block in _NON_PUBLIC_6)
