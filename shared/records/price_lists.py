"""Records price lists: what VMs and volumes cost, from a month on.

Money is decimal text such as ``"0.004"``, never a float, and months are those of UTC.
"""

from __future__ import annotations

import re
from datetime import date, datetime
from typing import Annotated

from msgspec import Meta, field

from shared.model import Record
from shared.text.names import Name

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
        description=f"a decimal number such as 0.004, with at most {PRICE_DECIMALS} decimal places",
    ),
]
Month = Annotated[
    str,
    Meta(
        max_length=7, pattern=r"^2[0-9]{3}-(0[1-9]|1[0-2])$", description="a month, such as 2027-01"
    ),
]
# No provider's prices by the hour have a longer unit than a day.
BillingUnit = Annotated[int, Meta(ge=1, le=86_400)]
Currency = Annotated[
    str, Meta(max_length=3, pattern=r"^[A-Z]{3}$", description="three capital letters, such as EUR")
]
LabelPair = Annotated[
    str,
    Meta(
        max_length=127,
        pattern=r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?=[A-Za-z0-9._-]*$",
        description="a label with its value, such as os=windows",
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
# The codes of ISO 4217. Others are allowed, too: a company may charge in points of its own.
_CURRENCY_CODES = """
    AED AFN ALL AMD ANG AOA ARS AUD AWG AZN BAM BBD BDT BGN BHD BIF BMD BND BOB BOV BRL BSD BTN BWP
    BYN BZD CAD CDF CHE CHF CHW CLF CLP CNY COP COU CRC CUC CUP CVE CZK DJF DKK DOP DZD EGP ERN ETB
    EUR FJD FKP GBP GEL GHS GIP GMD GNF GTQ GYD HKD HNL HRK HTG HUF IDR ILS INR IQD IRR ISK JMD JOD
    JPY KES KGS KHR KMF KPW KRW KWD KYD KZT LAK LBP LKR LRD LSL LYD MAD MDL MGA MKD MMK MNT MOP MRU
    MUR MVR MWK MXN MXV MYR MZN NAD NGN NIO NOK NPR NZD OMR PAB PEN PGK PHP PKR PLN PYG QAR RON RSD
    RUB RWF SAR SBD SCR SDG SEK SGD SHP SLE SLL SOS SRD SSP STN SVC SYP SZL THB TJS TMT TND TOP TRY
    TTD TWD TZS UAH UGX USD USN UYI UYU UYW UZS VED VES VND VUV WST XAF XAG XAU XBA XBB XBC XBD XCD
    XCG XDR XOF XPD XPF XPT XSU XTS XUA YER ZAR ZMW ZWG ZWL
"""
# In much of the world, the point of 4.200 separates thousands.
_THOUSANDS_DIGITS = 3
_LIKE_THOUSANDS = re.compile(r"[1-9][0-9]{0,2}\.[0-9]{3}")


class PriceList(Record, frozen=True, kw_only=True):
    """The prices from ``first_month`` until the next list begins; a list never changes.

    Prices by the hour count while a VM may run, those by the month always. A flavor's price
    replaces those of vCPUs and memory. Totals are rounded to ``decimals`` digits after the point.

    A list for a ``cloud``, by name, prices the provider's instance types as flavors and its disk
    types as pools. ``bills_stopped``: a stopped instance there costs as much as a running one.
    The provider bills each begun ``billing_unit_s``; a list from before 0.8 has none.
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
    cloud: str = ""
    bills_stopped: bool = False
    billing_unit_s: int | None = None


def price_key(name: str) -> str:
    """Return the name under which price lists have a provider's type, such as SCS-2V:4."""
    return re.sub(r"[^a-z0-9.]+", "-", name.lower()).strip("-.") or "default"


def cloud_item(cloud: str, name: str) -> str:
    """Return the name of a provider's type in the ledger; no flavor or pool has a slash."""
    return f"{cloud}/{price_key(name)}"


def decimals_of(currency: str) -> int:
    """Return the digits after the point that amounts in a currency have."""
    return next((digits for digits, codes in _DECIMALS.items() if currency in codes.split()), 2)


def currency_warning(currency: str) -> str:
    """Return a warning with the nearest code if ISO 4217 lacks this one; empty otherwise."""
    codes = _CURRENCY_CODES.split()
    if currency in codes:
        return ""
    swapped = [code for code in codes if sorted(code) == sorted(currency)]
    near = swapped or [code for code in codes if sum(map(str.__ne__, code, currency)) == 1]
    advice = f": did you mean {' or '.join(near[:3])}?" if near else ""
    return f"{currency} is not an ISO 4217 currency code{advice}"


def ambiguity(amount: str, decimals: int) -> str:
    """Return both readings of an amount such as 4.200; empty if it has only one.

    ``decimals`` are those of the currency: if it has three, so do its amounts.
    """
    if decimals >= _THOUSANDS_DIGITS or not _LIKE_THOUSANDS.fullmatch(amount):
        return ""
    fraction = amount[:-1] if amount.endswith("0") else f"{amount}0"
    return f"{amount} can mean {amount.replace('.', '')} or {fraction}: write one of these"


def month_of(day: date) -> str:
    """Return the month of a day, as ``2027-01``; months compare as their texts do."""
    return f"{day.year:04}-{day.month:02}"


def first_day_of(month: str) -> date:
    return date.fromisoformat(f"{month}-01")
