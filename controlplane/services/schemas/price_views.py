"""Defines the answers about prices. Amounts are decimal numbers in strings."""

from __future__ import annotations

from msgspec import Struct


class MonthPriceView(Struct, frozen=True, kw_only=True):
    """What a VM costs in the whole of this ``month``, if it is always ``running`` or ``stopped``.

    ``unpriced`` names its resources that have no price. Volumes are billed separately.
    """

    month: str
    price_list: str
    currency: str
    running: str
    stopped: str
    unpriced: tuple[str, ...]
