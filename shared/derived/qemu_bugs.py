"""Knows the releases of QEMU whose faults damage data. Pure."""

from __future__ import annotations

import re

_NUMBER = re.compile(r"\d+")
# The fault came with the first; each of the others, and all that follow it, are without.
_SINCE = (8, 2)
_FIXED = ((10, 0, 9), (10, 1, 5), (10, 2, 2))
FIXED_RELEASES = "10.0.9, 10.1.5, 10.2.2 or newer"


def loses_writes(version: str) -> bool:
    """Return whether a copy of a disk can lack what the guest writes just as it begins.

    False for a version that is not known.
    """
    numbers = tuple(int(each) for each in _NUMBER.findall(version)[:3])
    if len(numbers) < 2 or numbers < _SINCE:
        return False
    series = next((each for each in _FIXED if each[:2] == numbers[:2]), None)
    return numbers < _FIXED[0] if series is None else numbers < series
