"""Reads HTTP responses with ``http.client`` and notices when one is cut short."""

from __future__ import annotations

import http.client


def read(response: http.client.HTTPResponse, at_most_bytes: int) -> bytes:
    """Read up to ``at_most_bytes``; raise IncompleteRead if the response is cut short before that.

    With a size ``http.client`` itself takes that for a normal end.
    """
    data = response.read(at_most_bytes)
    if len(data) < at_most_bytes and response.length:
        raise http.client.IncompleteRead(data, response.length)
    return data
