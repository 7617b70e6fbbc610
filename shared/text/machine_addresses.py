"""Checks the addresses of machines, and formats them for use before a port.

An address is an IPv4 or IPv6 address or a DNS name. Every setting that takes one uses this check.
"""

from __future__ import annotations

import ipaddress
import re

from shared.text.addresses import host_and_port

_LABEL = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")
_WITH_PORT = re.compile(r"[^:]+:[0-9]+")
_NAME_LENGTH_MAX = 253
_EVERY_IPV4 = "0.0.0.0"
_EVERY_ADDRESS = "::"


def address_fault(text: str) -> str | None:
    """Return why other machines cannot use ``text`` as an address; None if they can."""
    if "://" in text:
        return f"{text!r} is a URL: specify only the name or the IP address"
    if "%" in text:
        return f"{text!r} is a link-local address: specify one that every machine can reach"
    if (found := _ip_address(text)) is not None:
        if found.is_unspecified or found.is_multicast:
            return (
                f"{text!r} does not identify one machine: specify the address at which others "
                "reach it"
            )
        return None
    if text.startswith("["):
        return f"{text!r} is in brackets: write the IPv6 address without them"
    if _WITH_PORT.fullmatch(text):
        return f"{text!r} ends with a port: specify only the name or the IP address"
    labels = text.removesuffix(".").split(".")
    is_name = len(text) <= _NAME_LENGTH_MAX and all(_LABEL.fullmatch(label) for label in labels)
    # A name that ends with a number would be parsed as an IPv4 address, and fail.
    if is_name and not labels[-1].isdigit():
        return None
    return f"{text!r} is neither an IP address nor a DNS name (letters, digits, hyphens, dots)"


def without_port(address: str) -> str:
    """Return an address without a port; agents of 0.4 accepted a port there and ignored it."""
    return address.rpartition(":")[0] if _WITH_PORT.fullmatch(address) else address


def in_url(address: str) -> str:
    """Return an address in the form that stands before a port: IPv6 in brackets, shortest form."""
    found = _ip_address(address)
    return f"[{found}]" if found is not None and found.version == 6 else address


def dialled(address: str) -> str:
    """Return ``host:port`` for gRPC: it compares an IPv6 address as text with the one in a
    certificate, which has the shortest form.
    """
    host, port = host_and_port(address)
    return f"{in_url(host)}:{port}"


def listening_at(listen: str, advertised: str) -> str:
    """Return the ``host:port`` to listen on, so that ``advertised`` leads there.

    0.0.0.0 stands for every address of the machine; if ``advertised`` is an IPv6 address, that
    takes a socket which serves both families.
    """
    host, port = host_and_port(listen)
    found = _ip_address(advertised)
    is_ipv6 = found is not None and found.version == 6
    return f"[{_EVERY_ADDRESS}]:{port}" if host == _EVERY_IPV4 and is_ipv6 else listen


def reachable_at(listen: str, address: str) -> str:
    """Return the ``host:port`` at which other machines reach what listens at ``listen`` on the
    machine with an address; empty for the loopback.
    """
    host, port = host_and_port(listen)
    found = _ip_address(host)
    if host == "localhost" or (found is not None and found.is_loopback):
        return ""
    everywhere = found is not None and found.is_unspecified
    return f"{in_url(address if everywhere else host)}:{port}"


def _ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None
