"""Defines the port through which plans and budgets of the core get prices."""

from __future__ import annotations

from collections.abc import Callable
from datetime import date

from msgspec import Struct

from controlplane.services.schemas.price_views import MonthPriceView
from controlplane.state import ClusterState
from shared.model import Vm


class Pricing(Struct, frozen=True, kw_only=True):
    """``decimals`` returns the number of decimals of the currency that applies on a day."""

    month_price: Callable[[ClusterState, Vm, date], MonthPriceView | None]
    decimals: Callable[[ClusterState, date], int]
