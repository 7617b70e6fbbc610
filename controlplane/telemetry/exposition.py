"""Writes figures in Prometheus' text format, in pieces.

The Prometheus library takes ten times as long for a line, and writes everything at once: a large
cluster would block the event loop for seconds, and its leader's lease could expire meanwhile.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator
from itertools import islice

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

# Lines that are written before other tasks run; they take 1 ms.
ROWS_AT_ONCE = 500

GAUGE, COUNTER, HISTOGRAM = "gauge", "counter", "histogram"

_ESCAPES = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})

# The labels of a series as ``labelled`` writes them, and its value. A series of a histogram has the
# ending of its name before them.
Row = tuple[str, float]


def labelled(names: tuple[str, ...], values: tuple[str, ...]) -> str:
    """Return labels in braces; empty if there are none."""
    template = _template(names)
    text = template % values
    if text.count('"') == 2 * len(names) and "\\" not in text and "\n" not in text:
        return text  # Nearly always: escaping each value would take longer than all the rest.
    return template % tuple(value.translate(_ESCAPES) for value in values)


@functools.cache
def _template(names: tuple[str, ...]) -> str:
    pairs = ",".join(f'{name}="%s"' for name in names)
    return f"{{{pairs}}}" if names else ""


def written(name: str, about: str, kind: str, rows: Iterable[Row]) -> Iterator[bytes]:
    """Yield a metric's text, ROWS_AT_ONCE lines at a time."""
    rows = iter(rows)
    yield f"# HELP {name} {about}\n# TYPE {name} {kind}\n".encode()
    while part := "".join(
        [f"{name}{labels} {value}\n" for labels, value in islice(rows, ROWS_AT_ONCE)]
    ):
        yield part.encode()
