"""Parses and formats the tags of a VLAN trunk, such as ``20,30-39``."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby

# IEEE 802.1Q reserves 0 and 4095.
VLAN_MAX = 4094
# A Linux bridge puts untagged frames, and each new port, into this VLAN.
DEFAULT_VLAN = 1


def tags_of(trunk: str) -> set[int]:
    """Return a trunk's tags. Raises ValueError, which names the invalid parts."""
    tags, invalid = set[int](), []
    for part in trunk.split(","):
        ends = [int(end) if end.isascii() and end.isdecimal() else 0 for end in part.split("-", 1)]
        if 1 <= ends[0] <= ends[-1] <= VLAN_MAX:
            tags.update(range(ends[0], ends[-1] + 1))
        else:
            invalid.append(repr(part))
    if invalid:
        raise ValueError(f"cannot include {', '.join(invalid)}")
    return tags


def trunk_of(tags: Iterable[int]) -> str:
    """Return the tags in ascending order, with consecutive ones as ranges."""
    parts = []
    for _, pairs in groupby(enumerate(sorted(set(tags))), key=lambda pair: pair[1] - pair[0]):
        first, *others = (tag for _, tag in pairs)
        parts.append(f"{first}-{others[-1]}" if others else str(first))
    return ",".join(parts)


def normal_trunk(trunk: str | None) -> str | None:
    """Return the one spelling that all trunks with the same tags have."""
    return trunk and trunk_of(tags_of(trunk))
