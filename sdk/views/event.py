"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from msgspec import Struct


class EventView(Struct, frozen=True):
    id: str = ""
    seq: int = 0
    kind: str = ""
    object: str = ""
    object_kind: str = ""
    object_name: str = ""
    tenant: str = ""
    at: datetime | None = None
    by: str = ""
    data: dict[str, Any] = {}


class Place(Struct, frozen=True):
    id: str = ""
    detail: str = ""
