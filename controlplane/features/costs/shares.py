"""Shares a whole number out, so that rounded parts add up to it."""

from __future__ import annotations

from collections.abc import Sequence


def share_out(total: int, weights: Sequence[int]) -> list[int]:
    """Return parts in proportion to the weights, by largest remainder; earlier ones win ties.

    Each is less than 1 from its exact value, and a weight of 0 gets nothing.
    """
    whole = sum(weights)
    if not whole:
        assert not total, "something has a weight, or there is nothing to share"
        return [0] * len(weights)
    exact = [divmod(total * weight, whole) for weight in weights]
    parts = [part for part, _ in exact]
    by_remainder = sorted(range(len(exact)), key=lambda index: -exact[index][1])
    for index in by_remainder[: total - sum(parts)]:
        parts[index] += 1
    return parts
