"""Defines this release's version, and compares releases."""

from __future__ import annotations

import re

VERSION = "0.8.0"

_RELEASE = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})(?![0-9])")


def release_of(version: str) -> tuple[int, int]:
    """Return a version's major and minor number, which decide its formats; (0, 0) if it is invalid.

    All patches of a release write and send the same formats.
    """
    match = _RELEASE.match(version)
    return (0, 0) if match is None else (int(match[1]), int(match[2]))
