"""Records price lists: what VMs and volumes cost, from a month on.

Money is decimal text such as ``"0.004"``, never a float, and months are those of UTC.
"""

from __future__ import annotations

from datetime import date, datetime
from typing import Annotated

from msgspec import Meta, field

from shared.model import Record
from shared.names import Name

# The most digits of a price after its point.
PRICE_DECIMALS = 9
# The most entries in each table of a list, so that its record stays far below etcd's limit.
PRICES_MAX = 200
# The part of a budget from which people are told.
BUDGET_WARNING_PERCENT = 80

Money = Annotated[
    str,
    Meta(
        max_length=22,
        pattern=rf"^[0-9]{{1,12}}(\.[0-9]{{1,{PRICE_DECIMALS}}})?$",
        description=f"a decimal number such as 0.004, with at most {PRICE_DECIMALS} digits after "
        "the point",
    ),
]
Month = Annotated[
    str,
    Meta(max_length=7, pattern=r"^2[0-9]{3}-(0[1-9]|1[0-2])$", description="a month, as 2027-01"),
]
Currency = Annotated[
    str, Meta(max_length=3, pattern=r"^[A-Z]{3}$", description="three capital letters, as EUR")
]
LabelPair = Annotated[
    str,
    Meta(
        max_length=127,
        pattern=r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?=[A-Za-z0-9._-]*$",
        description="a label with its value, as os=windows",
    ),
]
PricesByName = Annotated[dict[Name, Money], Meta(max_length=PRICES_MAX)]
PricesByLabel = Annotated[dict[LabelPair, Money], Meta(max_length=PRICES_MAX)]

# The currencies of ISO 4217 whose smallest unit is not a hundredth.
_DECIMALS = {
    0: "BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX UYI VND VUV XAF XOF XPF",
    3: "BHD IQD JOD KWD LYD OMR TND",
    4: "CLF UYW",
}


class PriceList(Record, frozen=True, kw_only=True):
    """The prices from ``first_month`` until the next list begins; a list never changes.

    Prices by the hour count while a VM may run, those by the month always. A flavor's price
    replaces those of vCPUs and memory. Totals are rounded to ``decimals`` digits after the point.
    """

    name: str
    created_at: datetime
    first_month: str
    currency: str
    decimals: int = 2
    description: str = ""
    vcpu_hour: str | None = None
    memory_gib_hour: str | None = None
    flavor_hour: dict[str, str] = field(default_factory=dict)
    device_hour: dict[str, str] = field(default_factory=dict)
    disk_gib_month: dict[str, str] = field(default_factory=dict)
    snapshot_gib_month: dict[str, str] = field(default_factory=dict)
    address_month: str | None = None
    label_hour: dict[str, str] = field(default_factory=dict)
    label_month: dict[str, str] = field(default_factory=dict)


def decimals_of(currency: str) -> int:
    """Return the digits after the point that amounts in a currency have."""
    return next((digits for digits, codes in _DECIMALS.items() if currency in codes.split()), 2)


def month_of(day: date) -> str:
    """Return the month of a day, as ``2027-01``; months compare as their texts do."""
    return f"{day.year:04}-{day.month:02}"


def first_day_of(month: str) -> date:
    return date.fromisoformat(f"{month}-01")
