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


class Unfinished(NamedTuple):
    """A repository, by the URL of its target and the VM's id."""

    url: str
    vm: str


def mark(home: Path, place: Unfinished) -> None:
    path = _path(home, place)
    path.parent.mkdir(exist_ok=True)
    if not path.exists():
        durable_files.replace(path, json.dumps(place).encode(), _MODE)


def clear(home: Path, place: Unfinished) -> None:
    _path(home, place).unlink(missing_ok=True)


def is_marked(home: Path, place: Unfinished) -> bool:
    return _path(home, place).exists()


def marked(home: Path) -> list[Unfinished]:
    """Return all repositories with a mark."""
    found = []
    for path in sorted((home / "unfinished").glob("*.json")):
        try:
            found.append(Unfinished(*json.loads(path.read_bytes())))
        except (OSError, ValueError, TypeError):
            path.unlink(missing_ok=True)
    return found


def _path(home: Path, place: Unfinished) -> Path:
    name = hashlib.sha256(json.dumps(place).encode()).hexdigest()
    return home / "unfinished" / f"{name}.json"
