"""Sends a file, or one range of it (RFC 9110, section 14), so that clients can resume.

A browser's link works with the session cookie. It cannot set headers, so it names the tenant in
its query: ``/api/v1/images/ID/content?tenant=TENANT``. At a hub, the id selects the cell.
"""

from __future__ import annotations

import re
from contextlib import aclosing
from urllib.parse import parse_qsl, quote, urlencode

from starlette.types import Receive, Scope, Send

from controlplane.api.answer import BYTES, EXCHANGE, Response, send_answer, send_streamed
from controlplane.services.schemas.downloads import Attachment, Download
from shared.errors import MalformedRequest

# Proxies limit the size of headers.
NAME_CHARS_MAX = 200
_RANGE = re.compile(rb"bytes=(?:([0-9]{1,20})-([0-9]{0,20})|-([0-9]{1,20}))", re.IGNORECASE)


class RangeNotSatisfiable(MalformedRequest):
    http_status = 416


def pop_tenant(scope: Scope) -> bytes | None:
    """Remove the tenant from a request's query, and return it."""
    pairs = parse_qsl(scope["query_string"].decode("latin-1"), keep_blank_values=True)
    scope["query_string"] = urlencode([pair for pair in pairs if pair[0] != "tenant"]).encode()
    return dict(pairs).get("tenant", "").encode() or None


async def send_download(
    scope: Scope, receive: Receive, send: Send, file: Download, stall_limit_s: float
) -> None:
    """Answer a GET or a HEAD. Raises RangeNotSatisfiable, and as ``send_streamed``."""
    sent, etag, size = dict(scope["headers"]), f'"{file.sha256}"'.encode(), file.size_bytes
    is_get = scope["method"] == "GET"
    is_same = sent.get(b"if-range", etag) == etag
    asked = _range_of(sent.get(b"range", b""), size) if is_get and is_same else None
    start, end = asked or (0, size)
    if start >= size:
        scope[EXCHANGE].headers += ((b"content-range", b"bytes */%d" % size),)
        raise RangeNotSatisfiable(f"{file.name} has {size} bytes: ask for a range within them")
    headers = (
        (b"etag", etag),
        (b"accept-ranges", b"bytes"),
        (b"content-length", b"%d" % (end - start)),
        (b"content-disposition", f'attachment; filename="{file.name}"'.encode()),
        *(((b"content-range", b"bytes %d-%d/%d" % (start, end - 1, size)),) if asked else ()),
    )
    if not is_get:
        head = Response(200, b"", b"", (*headers, (b"content-type", BYTES.encode())))
        await send_answer(send, head)
        return
    await send_streamed(
        send,
        receive,
        BYTES,
        file.read(start, end),
        with_body=True,
        piece_limit_s=stall_limit_s,
        status=206 if asked else 200,
        more_headers=headers,
    )


async def send_attachment(
    scope: Scope, receive: Receive, send: Send, file: Attachment, stall_limit_s: float
) -> None:
    """Answer a GET or a HEAD. Raises as ``send_streamed``."""
    async with aclosing(file.pieces):
        name = quote(file.name[-NAME_CHARS_MAX:], safe="")
        headers = [(b"content-disposition", f"attachment; filename*=UTF-8''{name}".encode())]
        if file.size_bytes is not None:
            headers.append((b"content-length", b"%d" % file.size_bytes))
        await send_streamed(
            send,
            receive,
            BYTES,
            file.pieces,
            with_body=scope["method"] == "GET",
            piece_limit_s=stall_limit_s,
            more_headers=tuple(headers),
        )


def _range_of(header: bytes, size: int) -> tuple[int, int] | None:
    """Return the start and end of a Range header; None for several ranges or an invalid one."""
    found = _RANGE.fullmatch(header)
    if found is None:
        return None
    first, last, suffix = found.groups()
    if suffix:
        return max(size - int(suffix), 0), size
    if last and int(last) < int(first):
        return None
    return int(first), min(int(last) + 1, size) if last else size
