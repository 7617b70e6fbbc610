"""Defines what the core tells the feature that exports traces."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from shared.model import Operation
from shared.runtime.span_data import Span
from shared.runtime.spans import Parent

# Gets a transaction and an operation that it writes, and returns the operation to store.
Annotate = Callable[[Any, Operation], Operation]


class ServedRequest(Protocol):
    """The parts of the API's ``Exchange`` that a span may have."""

    request_id: str
    traceparent: str
    route: str
    account: str
    status: int
    error: str
    waits: bool
    span: Any


class Tracing:
    """Does nothing: traces are off. Callers on a hot path check ``is_on`` first."""

    is_on = False

    def begin_write(self, request: ServedRequest, method: str) -> Parent | None:
        """Return the parent for the spans of an authenticated write."""
        return None

    def end_request(self, request: ServedRequest, method: str, duration_s: float) -> None:
        """Record a request's span, if it is sampled."""

    def continue_write(self, span: str, request: str) -> Parent | None:
        """Return the parent for a command that a follower has forwarded with these span ids."""
        return None

    def annotator(self) -> Annotate | None:
        """Return what completes the operations of a command that is submitted now."""
        return None

    def begin_term(self) -> None:
        """This replica has read all records as the new leader, and has written none yet."""

    def end_term(self) -> None:
        """This replica no longer leads."""

    def take_from_agent(self, node_name: str, spans: tuple[Span, ...], dropped: int) -> None:
        """Queue an agent's spans, and count those that it has dropped."""
