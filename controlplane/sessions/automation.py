"""Marks the tasks whose commands are automatic, so that a loop that calls a use case is no client.

Tasks inherit the mark from the one that creates them, and a forwarded command carries it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

IS_AUTOMATIC: ContextVar[bool] = ContextVar("is_automatic", default=False)


@contextmanager
def automation(is_automatic: bool = True) -> Iterator[None]:
    token = IS_AUTOMATIC.set(is_automatic)
    try:
        yield
    finally:
        IS_AUTOMATIC.reset(token)
