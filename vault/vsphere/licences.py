"""Tells from the licences of an ESXi host whether it could start a guest again. Pure.

When its licence has expired, a host lets its guests run on, but powers none on.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

# A cutover may take this long before it fails and needs the old guest.
MARGIN = timedelta(days=1)
_NEVER = datetime.max.replace(tzinfo=UTC)


def start_risk(licences: Sequence[Any], evaluation: Any, now: datetime) -> tuple[str, str] | None:
    """Return the code and the message of an obstacle to a later start; None if there is none."""
    ends = []
    for licence in licences:
        values = _values(licence)
        # vSAN has a licence of its own, also on hosts that do not use it.
        if "vsan" not in f"{licence.editionKey} {values.get('ProductName')}".lower():
            trial = _values(evaluation) if licence.editionKey == "eval" else {}
            ends.append(_end(trial | values, now))
    if not ends:
        return "may_not_start", "its host's licence cannot be read: give the user Global.Licenses"
    if max(ends) <= now:
        return "cannot_start", "its host's licence has expired, so it starts no guest: renew it"
    if max(ends) <= now + MARGIN:
        return "may_not_start", "its host's licence expires within a day: renew it"
    return None


def _values(holder: Any) -> dict[str, Any]:
    return {pair.key: pair.value for pair in getattr(holder, "properties", None) or ()}


def _end(values: dict[str, Any], now: datetime) -> datetime:
    if isinstance(date := values.get("expirationDate"), datetime):
        return date if date.tzinfo else date.replace(tzinfo=UTC)
    if "expirationHours" not in values:
        return _NEVER
    # The minutes are the remainder of the hours.
    hours, minutes = int(values["expirationHours"]), int(values.get("expirationMinutes", 0))
    return now + timedelta(hours=hours, minutes=minutes)
