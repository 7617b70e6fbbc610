"""Validates the monitors and the key of a Ceph pool. No message repeats any part of a key."""

from __future__ import annotations

import base64
import ipaddress
import re
import struct

from controlplane.services.schemas.pools import MONITORS_MAX
from shared.errors import FieldError
from shared.parts.pools import CephSource

_MONITOR = re.compile(
    r"(?:[A-Za-z0-9][A-Za-z0-9.-]*|\[(?P<ipv6>[0-9A-Fa-f:.]+)\])(?::(?P<port>[1-9][0-9]{0,4}))?"
)
# ``[v2:ADDRESS/NONCE`` or ``v1:ADDRESS/NONCE]``: a list of one monitor's addresses, split up.
_TYPED = re.compile(r"\[?(?:v1|v2|any):(?![0-9]+$)(\[[^]]*\][^]]*|[^]]*)\]?")
_NONCE = re.compile(r"/[0-9]+$")
_PORT_MAX = 65535
# A CephX key begins with its type, its creation time and the length of its secret.
_KEY_HEADER = struct.Struct("<H8xH")
_SECRET_BYTES_MIN = 16


def auth_command(source: CephSource) -> str:
    """Return the command that creates the pool's user with the least privileges."""
    return (
        f"ceph auth get-or-create client.{source.user} mon 'profile rbd' "
        f"osd 'profile rbd pool={source.pool}'"
    )


def parse_monitors(given: tuple[str, ...], errors: list[FieldError]) -> tuple[str, ...]:
    """Return the addresses of monitors, which may be in Ceph's notation; adds to ``errors``."""
    monitors: dict[str, None] = {}
    for index, text in enumerate(given):
        found = _plain_monitors(text)
        if not found or not all(map(_is_monitor, found)):
            message = f"{text!r} must be HOST, HOST:PORT, [IPV6]:PORT or a value of mon_host"
            errors.append(FieldError(f"/ceph/monitors/{index}", "bad_format", message))
        monitors |= dict.fromkeys(found)
    if len(monitors) > MONITORS_MAX:
        message = f"has {len(monitors)} addresses: specify at most {MONITORS_MAX}"
        errors.append(FieldError("/ceph/monitors", "too_large", message))
    return tuple(monitors)


def parse_key(text: str, user: str) -> str:
    """Return a bare key, or a user's key from a keyring. Raises ValueError."""
    lines = [re.split("[#;]", line)[0].strip() for line in text.lstrip("\ufeff").splitlines()]
    keys, section = set[str](), None
    for line in filter(None, lines):
        name, _, value = line.partition("=")
        if line.startswith("["):
            if section is None:
                keys.clear()  # `ceph auth get` may print a status line first
            section = line.strip("[] \t")
        elif name.strip() == "key" and section in (None, f"client.{user}"):
            keys.add(value.strip(' \t"'))
        elif section is None:
            keys.add(line)
    remedy = f"use the output of `ceph auth get client.{user}`"
    if section is not None and not keys:
        raise ValueError(f"has no key for client.{user}: specify the keyring's user, or {remedy}")
    if not keys or not all(map(_is_key, keys)):
        raise ValueError(f"is not a Ceph key or keyring: {remedy}")
    if len(keys) > 1:
        raise ValueError(f"has several keys: {remedy}")
    return keys.pop()


def _plain_monitors(text: str) -> list[str]:
    """Return the addresses in a value of ``mon_host``, without checking them.

    librados tells the protocol by the port, and tries both at an unusual one. The SDK, which is
    installed alone, has the same function.
    """
    monitors = []
    for word in re.findall(r"[^\s,;]+", text):
        typed = _TYPED.fullmatch(word)
        address = _NONCE.sub("", typed[1] if typed else word)
        is_bare_ipv6 = address.count(":") > 1 and "[" not in address
        monitors.append(f"[{address}]" if is_bare_ipv6 else address)
    return monitors


def _is_monitor(text: str) -> bool:
    if (match := _MONITOR.fullmatch(text)) is None:
        return False
    try:
        ipaddress.IPv6Address(match["ipv6"] or "::")
    except ValueError:
        return False
    return int(match["port"] or 0) <= _PORT_MAX


def _is_key(text: str) -> bool:
    try:
        data = base64.b64decode(text, validate=True)
        _, length = _KEY_HEADER.unpack_from(data)
    except (ValueError, struct.error):
        return False
    return bool(_SECRET_BYTES_MIN <= length == len(data) - _KEY_HEADER.size)
