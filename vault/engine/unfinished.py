"""Remembers the repositories in which a backup was begun and has not ended.

What such a backup has written is of no use, and takes space until it is freed. The engine that
saves creates a marker and removes it; the vault has another engine free what belongs to the
remaining markers, also after it was killed itself. Both use this module: standard library only.
"""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from typing import NamedTuple

from shared.runtime import durable_files

_MODE = 0o600
# The kinds of markers. The second is for a compaction that an upload may have prevented.
UNFINISHED, UNCOMPACTED = "unfinished", "uncompacted"


class Unfinished(NamedTuple):
    """A repository, by the URL of its target and the VM's id."""

    url: str
    vm: str


def mark(home: Path, place: Unfinished, kind: str = UNFINISHED) -> None:
    path = _path(home, place, kind)
    path.parent.mkdir(exist_ok=True)
    if not path.exists():
        durable_files.replace(path, json.dumps(place).encode(), _MODE)


def clear(home: Path, place: Unfinished, kind: str = UNFINISHED) -> None:
    _path(home, place, kind).unlink(missing_ok=True)


def is_marked(home: Path, place: Unfinished, kind: str = UNFINISHED) -> bool:
    return _path(home, place, kind).exists()


def marked(home: Path, kind: str = UNFINISHED) -> list[Unfinished]:
    """Return all repositories with a mark."""
    found = []
    for path in sorted((home / kind).glob("*.json")):
        try:
            found.append(Unfinished(*json.loads(path.read_bytes())))
        except (OSError, ValueError, TypeError):
            path.unlink(missing_ok=True)
    return found


def _path(home: Path, place: Unfinished, kind: str) -> Path:
    name = hashlib.sha256(json.dumps(place).encode()).hexdigest()
    return home / kind / f"{name}.json"
