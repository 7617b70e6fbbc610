"""Defines the answers about prices. Amounts are decimal numbers in strings."""

from __future__ import annotations

from msgspec import Struct


class MonthPriceView(Struct, frozen=True, kw_only=True):
    """What a VM costs in the whole of this ``month``, if it is always ``running`` or ``stopped``.

    ``unpriced`` names what it has that the list has no price for. Volumes have costs of their own.
    """

    month: str
    price_list: str
    currency: str
    running: str
    stopped: str
    unpriced: tuple[str, ...]
