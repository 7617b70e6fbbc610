"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class WarningSignView(Struct, frozen=True):
    counter: str = ""
    before: int = 0
    now: int = 0
    since: datetime | None = None
    message: str = ""


class HardwarePartView(Struct, frozen=True):
    kind: str = ""
    id: str = ""
    device: str = ""
    model: str = ""
    size_bytes: int | None = None
    health: str = ""
    verdict: str | None = None
    bad_sectors: int | None = None
    wear_percent: int | None = None
    counters: dict[str, int] = {}
    signs: tuple[WarningSignView, ...] = ()
    note: str = ""
    as_of: datetime | None = None
    accepted_by: str = ""
    accepted_at: datetime | None = None


class NodeHardwareView(Struct, frozen=True):
    node: str = ""
    node_name: str = ""
    as_of: datetime | None = None
    unknown: tuple[str, ...] = ()
    parts: tuple[HardwarePartView, ...] = ()
