"""Defines where the NICs of a VM are on its PCI buses, once some were added or removed. Pure.

libvirt gives NICs the first addresses, and disks those after them. Linux names a NIC after its
address, so a change of one NIC must not move the other devices. NICs with a ``slot`` have places of
their own, and are not counted here.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from msgspec import Struct


class NicPlaces(Struct, frozen=True, kw_only=True, gc=False):
    """``gaps`` are the positions of removed NICs among those that the VM was created with, sorted.

    ``added`` has a number for each later NIC, in their order; they come after all others.
    """

    gaps: tuple[int, ...] = ()
    added: tuple[int, ...] = ()


def with_added_nic(places: NicPlaces, slot: int | None) -> NicPlaces:
    """Return the places after a NIC was added."""
    if slot is not None:
        return places
    number = next(each for each in itertools.count() if each not in places.added)
    return NicPlaces(gaps=places.gaps, added=(*places.added, number))


def without_nic(places: NicPlaces, slots: Sequence[int | None], index: int) -> NicPlaces:
    """Return the places after the NIC at ``index`` was removed; ``slots`` are those of all NICs."""
    if slots[index] is not None:
        return places
    rank, first_count = slots[:index].count(None), slots.count(None) - len(places.added)
    if rank >= first_count:
        added = list(places.added)
        del added[rank - first_count]
        return NicPlaces(gaps=places.gaps, added=tuple(added))
    occupied = [each for each in range(first_count + len(places.gaps)) if each not in places.gaps]
    return NicPlaces(gaps=tuple(sorted((*places.gaps, occupied[rank]))), added=places.added)
