"""Collects log lines with the fields that the product's handlers add to them."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from shared.runtime.log import ACCESS_LOGGER, add_context


class LogLines(logging.Handler):
    """Holds all records; a subclass may note more of each."""

    def __init__(self) -> None:
        super().__init__()
        self.records: list[logging.LogRecord] = []
        self.addFilter(add_context)

    def emit(self, record: logging.LogRecord) -> None:
        self.records.append(record)

    def about(self, **fields: str) -> list[str]:
        """Return the messages of the lines that have all these fields, as journalctl does."""
        return [r.getMessage() for r in self.records if fields.items() <= r.__dict__.items()]


@contextmanager
def collected(lines: LogLines | None = None) -> Iterator[LogLines]:
    """Collect what is logged in the block, from INFO on."""
    lines = lines or LogLines()
    root, access = logging.getLogger(), logging.getLogger(ACCESS_LOGGER)
    level, propagates = root.level, access.propagate
    root.addHandler(lines)
    root.setLevel(logging.INFO)
    # Another test may have set up the product's own logging.
    access.propagate = True
    try:
        yield lines
    finally:
        root.removeHandler(lines)
        root.setLevel(level)
        access.propagate = propagates
