"""Shares the fixtures of ``tests/unit/shared/test_released_samples.py``."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import Struct

from shared.runtime.codec import pack


def plain(record: Struct) -> Any:
    return msgspec.msgpack.decode(pack(record))


def is_part_of(older: Any, newer: Any) -> bool:
    """Return whether an older release's data is all there, unchanged; new fields are allowed."""
    if isinstance(older, dict):
        return isinstance(newer, dict) and all(
            name in newer and is_part_of(value, newer[name]) for name, value in older.items()
        )
    if isinstance(older, list):
        return (
            isinstance(newer, list)
            and len(older) == len(newer)
            and all(map(is_part_of, older, newer))
        )
    return bool(older == newer)
