"""Assigns things to places by rendezvous hashing, without coordination.

Each thing has its own order of the places. When a place disappears, only its things move, and they
spread over all others (Thaler and Ravishankar, "Using name-based mappings to increase hit rates",
1998).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable


def in_order(thing: str, places: Iterable[str]) -> list[str]:
    """Return the places in the thing's own order; it belongs to the first available one."""
    return sorted(places, key=lambda place: (_weight(thing, place), place), reverse=True)


def _weight(thing: str, place: str) -> bytes:
    # Not hash(): its result differs in every process.
    return hashlib.blake2b(f"{thing}\0{place}".encode(), digest_size=8).digest()
