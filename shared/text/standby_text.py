"""Says how much of a guest's work a copy lacks, in the same words everywhere."""

from __future__ import annotations

from datetime import datetime

_UNITS = ((86_400, "d"), (3600, "h"), (60, "m"), (1, "s"))


def span(seconds: float) -> str:
    """Return a length of time in its two largest units, such as ``4m 10s``."""
    rest = max(1, round(seconds)) if seconds else 0
    parts: list[str] = []
    for length, unit in _UNITS:
        count, rest = divmod(rest, length)
        if count or parts:
            parts.append(f"{count}{unit}" if count else "")
    return " ".join(filter(None, parts[:2])) or "0s"


def stamp(at: datetime) -> str:
    """Return the time of a copy as users read and name it: RFC 3339 in UTC, to the second."""
    return at.strftime("%Y-%m-%dT%H:%M:%SZ")


def missing_words(since: datetime, until: datetime) -> str:
    """Return what a VM lacks after a start from a copy, to be followed by ``is missing``."""
    if until <= since:
        return "nothing"
    length = span(max(1, int(until.timestamp()) - int(since.timestamp())))
    return f"the data written from {stamp(since)} to {stamp(until)} ({length})"
