"""Defines when the days of the ledger are closed."""

from __future__ import annotations

from msgspec import Struct


class LedgerTimes(Struct, frozen=True, kw_only=True):
    """A day is closed ``close_after_s`` after its end, when no leader's clock is still in it.

    While more data for the day may arrive, closing waits until ``wait_max_s`` after its end, or
    after a restore. The loops poll every ``period_s``.
    """

    close_after_s: int = 6 * 3600
    wait_max_s: int = 7 * 86_400
    period_s: float = 60.0
