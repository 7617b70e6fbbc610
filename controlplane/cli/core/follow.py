"""Follows events for a command, and tells the user where some are missing."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from controlplane.cli.core.client import Query, decode
from controlplane.cli.core.invocation import Invocation
from sdk.views.event import Place


def follow(invocation: Invocation, query: Query, since: str) -> Iterator[msgspec.Raw]:
    """Yield the events after ``since``, undecoded, until Ctrl-C.

    Raises ApiProblem for an error that does not pass by waiting.
    """
    for frame in invocation.client.follow(query, since):
        if frame.is_resync:
            place = decode(frame.data, Place)
            invocation.terminal.tell(f"some events are missing here: {place.detail}")
        elif frame.is_event:
            yield msgspec.Raw(frame.data)
