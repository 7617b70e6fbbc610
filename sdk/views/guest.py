"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from msgspec import Struct


class GuestInterface(Struct, frozen=True):
    name: str = ""
    mac: str = ""
    addresses: tuple[str, ...] = ()


class GuestFilesystem(Struct, frozen=True):
    mountpoint: str = ""
    type: str = ""
    total_bytes: int | None = None
    used_bytes: int | None = None


class GuestFacts(Struct, frozen=True):
    hostname: str = ""
    os: str = ""
    kernel: str = ""
    timezone: str = ""
    utc_offset_s: int = 0
    users: tuple[str, ...] = ()
    interfaces: tuple[GuestInterface, ...] = ()
    filesystems: tuple[GuestFilesystem, ...] = ()
