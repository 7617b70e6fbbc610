"""Holds how busy the nodes are, for scores. Pure: no I/O, no clock, no logging."""

from __future__ import annotations

import itertools
import math
from collections.abc import Mapping

import numpy as np
import numpy.typing as npt

Floats = npt.NDArray[np.float64]

_numbers = itertools.count(1)


class BusyNodes:
    """Parts from 0 to 1, by node id. A node without one counts as the mean of the others.

    Equal numbers mean the same parts: requests are compared by the number.
    """

    __slots__ = ("_by_row", "number", "parts")

    def __init__(self, parts: Mapping[str, float]) -> None:
        self.number, self.parts = next(_numbers), parts
        self._by_row: tuple[Mapping[str, int], Floats] | None = None

    def __eq__(self, other: object) -> bool:
        return isinstance(other, BusyNodes) and self.parts == other.parts

    def __hash__(self) -> int:
        return self.number

    @property
    def mean(self) -> float:
        return math.fsum(self.parts.values()) / len(self.parts)

    def by_row(self, row_of: Mapping[str, int]) -> Floats:
        """Return the load fractions in row order; cached for the latest node order."""
        known = self._by_row
        if known is None or known[0] is not row_of:
            found = np.full(len(row_of), self.mean)
            for node_id in self.parts.keys() & row_of.keys():
                found[row_of[node_id]] = self.parts[node_id]
            known = self._by_row = row_of, found
        return known[1]
