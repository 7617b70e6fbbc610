"""Decides which of a target's own files are deleted. Standard library only."""

from __future__ import annotations

from collections.abc import Mapping

from vault.engine.order_types import FileRule

DAY_S = 86400.0


def surplus(written_s: Mapping[str, float], rule: FileRule, now_s: float) -> list[str]:
    """Return the names to delete, given when each file of one kind was written."""
    names = sorted(
        (name for name in written_s if name >= rule["first_name"]), key=written_s.__getitem__
    )
    days = sorted({written_s[name] // DAY_S for name in names}, reverse=True)[: rule["days"]]
    limit_s = now_s - rule["min_age_days"] * DAY_S
    return [
        name
        for name in names[: -max(rule["keep"], 1)]
        if written_s[name] < limit_s and written_s[name] // DAY_S not in days
    ]
