"""Records spans of work that has a parent span; without one, nothing is recorded.

The parent is a context variable, which tasks inherit. It carries the function that takes finished
spans, so no process has global state. ``controlplane/features/traces`` exports them.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar

from msgspec import Struct

from shared.errors import NovacronError
from shared.parts.operation_spans import RequestOrigin
from shared.runtime.span_data import Attributes, Span, SpanKind

NO_SPAN: AbstractContextManager[None] = nullcontext()
_CLIENT_ERRORS = range(400, 500)


class Parent(Struct, frozen=True):
    """The span below which the present work is recorded.

    ``request`` is the id of the request's span, below which new operations belong. ``origin`` is
    set if this process serves that request.
    """

    trace: str
    span: str
    record: Callable[[Span], None]
    request: str = ""
    origin: RequestOrigin | None = None


_parent: ContextVar[Parent | None] = ContextVar("parent_span", default=None)
current_parent = _parent.get


def now_ns() -> int:
    return time.time_ns()


def new_span_id() -> str:
    """Return a random id. No decision depends on it, so it does not come from a seed."""
    return os.urandom(8).hex()


def below(parent: Parent | None) -> AbstractContextManager[None]:
    """Make ``parent`` the parent of a block's spans."""
    return NO_SPAN if parent is None else _Below(parent)


def span(
    name: str,
    kind: SpanKind = SpanKind.INTERNAL,
    attributes: Attributes | None = None,
    *,
    if_refused: bool = True,
) -> AbstractContextManager[None]:
    """Record a block as a span. Without ``if_refused``, a client's error (4xx) leaves no span."""
    parent = _parent.get()
    if parent is None:
        return NO_SPAN
    return _Recording(parent, name, kind, attributes or {}, if_refused)


class _Below:
    def __init__(self, parent: Parent) -> None:
        self._own = parent

    def __enter__(self) -> None:
        self._before = _parent.get()
        _parent.set(self._own)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        _parent.set(self._before)


class _Recording(_Below):
    def __init__(
        self, parent: Parent, name: str, kind: SpanKind, attributes: Attributes, if_refused: bool
    ) -> None:
        own = Parent(parent.trace, new_span_id(), parent.record, parent.request, parent.origin)
        super().__init__(own)
        self._span = Span(own.trace, own.span, parent.span, name, kind, now_ns(), 0, attributes)
        self._if_refused = if_refused

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        _parent.set(self._before)
        if isinstance(error, NovacronError):
            if error.http_status in _CLIENT_ERRORS and not self._if_refused:
                return
            self._span.error = error.code
        elif error is not None:
            self._span.error = type(error).__name__
        self._span.end_ns = now_ns()
        self._own.record(self._span)
