"""Counts how long the API's requests take, by route, method and status.

The API counts every request, and a replica has hundreds of series of this histogram.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator

from msgspec import Struct

from controlplane.telemetry.exposition import HISTOGRAM, Row, labelled, written

NAME = "novacron_http_request_duration_seconds"
LABELS = ("method", "route", "status")
BOUNDS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)

# Distinct label sets: 100 routes with 10 outcomes each. All others share one for each status, so
# that a client with odd requests cannot fill the memory.
LABEL_SETS_MAX = 1000
METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"})
OTHER = "other"

_Key = tuple[str, str, int]


class _Series(Struct):
    """``counts``: the requests that took up to each bound and longer than the one before it; the
    last are those above all bounds.
    """

    counts: list[int]
    sum_s: float = 0.0


class HttpDurations:
    def __init__(self) -> None:
        self._series: dict[_Key, _Series] = {}

    def observe(self, route: str, method: str, status: int, duration_s: float) -> None:
        """Count one request; ``route`` is the route's template, never the path."""
        key = (route, method, status)
        series = self._series.get(key)
        if series is None:
            series = self._begin(key)
        series.counts[bisect_left(BOUNDS_S, duration_s)] += 1
        series.sum_s += duration_s

    def text(self) -> Iterator[bytes]:
        """Yield the metric in Prometheus' text format, in pieces."""
        yield from written(NAME, "Duration of API requests.", HISTOGRAM, self._rows())

    def _begin(self, key: _Key) -> _Series:
        if key[1] not in METHODS or len(self._series) >= LABEL_SETS_MAX:
            key = (OTHER, OTHER, key[2])
        return self._series.setdefault(key, _Series([0] * (len(BOUNDS_S) + 1)))

    def _rows(self) -> Iterator[Row]:
        for (route, method, status), series in list(self._series.items()):
            labels = (method, route, str(status))
            count = 0
            for bound, more in zip((*BOUNDS_S, "+Inf"), series.counts, strict=True):
                count += more
                yield "_bucket" + labelled((*LABELS, "le"), (*labels, str(bound))), count
            yield "_count" + labelled(LABELS, labels), count
            yield "_sum" + labelled(LABELS, labels), series.sum_s
