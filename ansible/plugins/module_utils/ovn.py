"""Finds the addresses that OVN needs, and the packages that a machine has."""

from __future__ import annotations

import ipaddress
import json
import socket
from pathlib import Path


class OvnFault(Exception):
    """Something that keeps OVN from this machine; the text says what to do."""


def resolve(name):
    """Return the IP addresses of a name or an address, those of IPv4 first. Raises OvnFault."""
    try:
        found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        raise OvnFault(f"cannot resolve {name!r} ({error})") from error
    addresses = {ipaddress.ip_address(each[4][0]) for each in found}
    return sorted(addresses, key=lambda address: (address.version, address))


def tunnel_end(module, name):
    """Return the address of this machine that a name stands for, and its device's MTU.

    Raises OvnFault. Debian's /etc/hosts often gives a machine's own name a loopback address.
    """
    _, listed, _ = module.run_command(["ip", "-json", "address", "show"], check_rc=True)
    own = {
        ipaddress.ip_address(each["local"]): device["mtu"]
        for device in json.loads(listed)
        for each in device.get("addr_info", [])
        if each.get("scope") == "global"
    }
    remedy = "set agent_ovn_address to the IP address at which other nodes reach its tunnels"
    try:
        addresses = resolve(name)
    except OvnFault as fault:
        raise OvnFault(f"{fault}: {remedy}") from fault
    for address in addresses:
        if address in own:
            return address, own[address]
    meaning = ", ".join(map(str, addresses))
    told = name if meaning == name else f"{name} ({meaning})"
    raise OvnFault(f"no network interface has the address {told}: {remedy}")


def is_installed(module, package):
    """Return whether a Debian package is installed, be it only in part."""
    words = ["dpkg-query", "--show", "--showformat=${db:Status-Status}", package]
    _, status, _ = module.run_command(words)
    return status not in ("", "not-installed", "config-files")


def read_record(path):
    """Return what the roles have noted in a file, or None if there is none."""
    try:
        return json.loads(Path(path).read_text())
    except FileNotFoundError:
        return None
