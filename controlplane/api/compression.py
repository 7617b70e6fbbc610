"""Compresses lists for clients that accept gzip.

Only lists: they hold no secrets, so that the size of an answer gives nothing away (BREACH).
"""

from __future__ import annotations

import gzip

from msgspec.structs import replace

from controlplane.api.answer import Response
from controlplane.api.route import Route
from shared.runtime.executor import Offload
from shared.text.units import KIB

# Below it, the headers weigh more than what is saved.
BYTES_MIN = KIB
# Compressed on the event loop: about 0.5 ms. More goes to a thread.
AT_ONCE_BYTES_MAX = 32 * KIB
# Higher levels take three times as long for a tenth less.
LEVEL = 1
_ENCODING = (b"content-encoding", b"gzip")
_VARY = (b"vary", b"Accept-Encoding")


def is_list(route: Route) -> bool:
    if route.method != "GET" or route.view is None:
        return False
    return "items" in route.view.__struct_fields__


async def compressed(answer: Response, accept_encoding: bytes, offload: Offload) -> Response:
    """Return a list's answer, compressed if that is worth it and its client accepts it."""
    if any(name == b"etag" for name, _ in answer.headers):
        return answer  # the tag names these very bytes
    if len(answer.body) < BYTES_MIN or not accepts_gzip(accept_encoding):
        return replace(answer, headers=(*answer.headers, _VARY))
    if len(answer.body) <= AT_ONCE_BYTES_MAX:
        body = _compress(answer.body)
    else:
        body = await offload(lambda: _compress(answer.body))
    return replace(answer, body=body, headers=(*answer.headers, _VARY, _ENCODING))


def accepts_gzip(accept_encoding: bytes) -> bool:
    """Return whether an Accept-Encoding names gzip, or everything, with a weight above 0."""
    weights: dict[bytes, bool] = {}
    for part in accept_encoding.lower().split(b","):
        name, _, parameters = part.partition(b";")
        weight = parameters.replace(b" ", b"").removeprefix(b"q=")
        weights[name.strip()] = not parameters or bool(weight.strip(b"0."))
    return weights.get(b"gzip", weights.get(b"*", False))


def _compress(body: bytes) -> bytes:
    return gzip.compress(body, LEVEL, mtime=0)
