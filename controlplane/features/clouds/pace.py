"""Defines how long the leader waits for a provider."""

from __future__ import annotations

from msgspec import Struct


class Pace(Struct, frozen=True, kw_only=True):
    """The waits of a cloud's loop, in seconds.

    ``settle_s``: a creation or a start without an answer can still take effect for this long.
    It covers the time to send the request, the call, and a minute at the provider.
    ``gone_after_s`` is the time between two answers "no such instance" that together prove it;
    ``new_gone_after_s`` is for an instance that was never seen, which AWS may deny for minutes.
    """

    poll_s: float = 60.0
    busy_poll_s: float = 5.0
    retry_s: float = 1.0
    retry_max_s: float = 300.0
    stale_after_s: float = 30.0
    send_within_s: float = 30.0
    settle_s: float = 120.0
    gone_after_s: float = 60.0
    new_gone_after_s: float = 600.0
