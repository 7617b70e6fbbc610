"""Chooses the cell for a new VM from what the cells offer. Pure."""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable, Mapping
from decimal import Decimal

from msgspec import Struct

from shared.errors import FieldError, ValidationFailed


class Preference(enum.StrEnum):
    """What decides among the cells that can take a VM."""

    CAPACITY = "capacity"
    PRICE = "price"
    LATENCY = "latency"


class Price(Struct, frozen=True):
    """What a VM costs per month while it runs; not ``is_complete`` if a resource has no price."""

    amount: Decimal
    currency: str
    is_complete: bool


class Offer(Struct, frozen=True, kw_only=True):
    """A cell's answer about one VM: ``count`` such VMs fit, or ``code`` and ``reason`` say why not.

    ``cell`` is the cell's name.
    """

    cell: str
    code: str = ""
    reason: str = ""
    count: int = 0
    price: Price | None = None


def ranked(
    offers: Iterable[Offer], prefer: Preference, latencies_ms: Mapping[str, int]
) -> list[Offer]:
    """Return the offers of the cells that can take the VM, best first.

    Cells without a price or a latency come last. Capacity breaks ties, then the name. Raises
    ValidationFailed if prices in several currencies would have to be compared.
    """
    fitting = sorted(
        (offer for offer in offers if not offer.code), key=lambda offer: (-offer.count, offer.cell)
    )
    if prefer is Preference.LATENCY:
        return sorted(fitting, key=lambda offer: latencies_ms.get(offer.cell, math.inf))
    if prefer is Preference.PRICE:
        _check_one_currency(fitting)
        return sorted(fitting, key=_price_order)
    return fitting


def _price_order(offer: Offer) -> tuple[int, Decimal]:
    """Rank an incomplete price after all complete ones: it only seems low."""
    if offer.price is None:
        return 2, Decimal()
    return int(not offer.price.is_complete), offer.price.amount


def _check_one_currency(offers: Iterable[Offer]) -> None:
    currencies = {offer.cell: offer.price.currency for offer in offers if offer.price is not None}
    if len(set(currencies.values())) > 1:
        listed = ", ".join(f"{cell} in {currency}" for cell, currency in sorted(currencies.items()))
        message = (
            f"prices in different currencies cannot be compared ({listed}): select cells with one "
            "currency by their labels, or prefer capacity or latency"
        )
        raise ValidationFailed((FieldError("/prefer", "not_comparable", message),))
