"""Validates the monitors and the key of a Ceph pool. No message repeats any part of a key."""

from __future__ import annotations

import base64
import ipaddress
import re
import struct
from collections.abc import Iterator

from shared.errors import FieldError
from shared.parts.pools import CephSource

_MONITOR = re.compile(
    r"(?:[A-Za-z0-9][A-Za-z0-9.-]*|\[(?P<ipv6>[0-9A-Fa-f:.]+)\])(?::(?P<port>[1-9][0-9]{0,4}))?"
)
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


def monitor_errors(source: CephSource) -> Iterator[FieldError]:
    for index, monitor in enumerate(source.monitors):
        if not _is_monitor(monitor):
            message = f"{monitor!r} must be HOST, HOST:PORT or [IPV6]:PORT"
            yield FieldError(f"/ceph/monitors/{index}", "bad_format", message)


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
