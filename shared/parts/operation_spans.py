"""Defines what an operation's record stores about its spans, so that any leader can export them."""

from __future__ import annotations

import hashlib
from datetime import datetime

from msgspec import Struct


class RequestOrigin(Struct, frozen=True, kw_only=True, gc=False):
    """A request that the leader served itself, and whose span would be lost with the leader.

    ``parent`` is the client's span, if it is sampled. ``waits``: the request lasts until the
    operation ends.
    """

    parent: str
    method: str
    route: str
    start_ns: int
    waits: bool = False


class StepRun(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """One run of a step or of its undo. ``error`` is a problem's code."""

    step: str
    is_undo: bool = False
    began_at: datetime
    ended_at: datetime | None = None
    error: str = ""


class OperationSpans(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """``parent`` is the id of the span above the operation's; ``request`` describes that span."""

    parent: str = ""
    request: RequestOrigin | None = None
    runs: tuple[StepRun, ...] = ()

    def current(self, operation_id: str) -> str:
        """Return the id of the span in progress: that of a step, or else the operation's."""
        is_in_step = bool(self.runs) and self.runs[-1].ended_at is None
        return span_id_of(operation_id, len(self.runs) - 1 if is_in_step else None)


def span_id_of(operation_id: str, run: int | None = None) -> str:
    """Return the span id of an operation, or of the entry ``run`` of its ``runs``."""
    return hashlib.sha256(f"{operation_id}/{run}".encode()).hexdigest()[:16]
