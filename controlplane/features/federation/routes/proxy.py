"""Sends a request on to a member, with an assertion in place of the sender's credential.

A member is not trusted. Headers pass by a list, a response has only a media type that its route
declares, and no answer of a member can look like the end of the login at the hub.
"""

from __future__ import annotations

import asyncio
import re
import string
from collections.abc import AsyncIterator
from http import HTTPStatus
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from controlplane.api import hub_access
from controlplane.api.answer import EXCHANGE, JSON, UNBUFFERED, Exchange, Response, until_gone
from controlplane.api.body import body_pieces, read_body
from controlplane.api.compression import is_list
from controlplane.api.endpoint import ABORT
from controlplane.api.other_cells import ForeignRequest
from controlplane.api.problems import PROBLEM_JSON
from controlplane.api.stream import EVENT_STREAM, SEND_TIMEOUT_S
from controlplane.features.federation.assertions import assertion_for
from controlplane.features.federation.routes.proxied_consoles import with_own_ticket
from controlplane.features.federation.services.access import (
    check_access,
    member_for,
    tenant_header,
    watch_access,
)
from controlplane.outbound.cells.port import (
    READS,
    RESPONSE_BYTES_MAX,
    CellCalls,
    CellRequest,
    CellResponse,
    address_of,
    unanswered,
)
from controlplane.services.revisions import parse_cluster_revision
from controlplane.services.schemas.guest_views import ConsoleTicketView
from sdk.errors import Problem as ReportedProblem
from sdk.errors import lacks_route
from shared.errors import (
    CellRefused,
    CellTooOld,
    Forbidden,
    MalformedRequest,
    NovacronError,
    Unauthenticated,
)
from shared.model import Problem
from shared.records.federation import Cell
from shared.runtime.codec import to_json
from shared.runtime.tasks import until_one_ends
from shared.text.units import KIB
from shared.version import release_of

REQUEST_HEADERS = (
    *("accept", "accept-encoding", "content-type", "idempotency-key", "if-match", "if-none-match"),
    *("if-range", "last-event-id", "prefer", "range"),
)
# Each with the values that pass.
RESPONSE_HEADERS = {
    "etag": re.compile(r'(W/)?"[!#-~]{1,200}"'),
    "idempotency-replayed": re.compile("true"),
    "location": re.compile("/api/v1/operations/[a-z0-9-]{1,80}"),
    "preference-applied": re.compile("wait=[0-9]{1,5}"),
    "retry-after": re.compile("[0-9]{1,3}"),
}
# Those of a file that is downloaded.
DOWNLOAD_HEADERS = {
    "accept-ranges": re.compile("bytes"),
    "content-disposition": re.compile(
        'attachment; filename(="[a-z0-9.-]{1,63}[.](qcow2|raw|iso)"'
        "|[*]=UTF-8''[A-Za-z0-9%._~-]{1,2400})"
    ),
    "content-length": re.compile("[0-9]{1,18}"),
    "content-range": re.compile("bytes [0-9]{1,18}-[0-9]{1,18}/[0-9]{1,18}"),
}
# A response up to this size is sent when it is complete, so that a failure can be reported. The
# rest of a larger one is passed on as it arrives.
BUFFERED_BYTES_MAX = 256 * KIB


async def forward(request: ForeignRequest, written: dict[str, str]) -> Response | None:
    """Return a member's response, or None after sending it.

    ``written`` has, by cell, the revision that every later response must include.
    """
    context, principal, route = request.context, request.principal, request.route
    cell = member_for(context.state, principal, request.cell)
    # The member refuses these too, but their bodies have passwords.
    hub_access.check_route(route, principal)
    if route.path.startswith(hub_access.HUB_PATHS):
        raise Forbidden(f"{route.path} is not available through the hub: log in at the cell itself")
    exchange: Exchange = request.scope[EXCHANGE]
    exchange.waits = True
    exchange.headers = ((b"x-novacron-cell", cell.cell_id.encode()),)
    proxy = _Proxy(request, cell, await _outbound(request, cell, written), written)
    try:
        if proxy.is_read:
            await request.unless_closing(_until_unwanted(request, cell, proxy))
        else:
            await proxy.run()
    except (NovacronError, TimeoutError) as error:
        if not exchange.status:
            raise
        await proxy.break_off(error)
    return proxy.answer


async def _until_unwanted(request: ForeignRequest, cell: Cell, proxy: _Proxy) -> None:
    watching = watch_access(request.context, cell.id, request.principal.credential)
    await until_one_ends(proxy.run(), until_gone(request.receive), watching)


async def _outbound(request: ForeignRequest, cell: Cell, written: dict[str, str]) -> CellRequest:
    context, route, scope = request.context, request.route, request.scope
    headers = {name: request.header(name) or "" for name in REQUEST_HEADERS}
    length = request.header("content-length")
    body: bytes | AsyncIterator[bytes] = b""
    if route.uploads:
        body, headers["content-length"] = body_pieces(request.receive), length or ""
    elif route.method not in READS:
        body = await read_body(request.receive, None if length is None else length.encode())
    headers["x-novacron-tenant"] = tenant_header(
        context.state, cell, request.principal, request.tenant
    )
    headers["x-novacron-min-revision"] = _min_revision(request, cell, written)
    if invalid := [name for name, value in headers.items() if not value.isprintable()]:
        raise MalformedRequest(f"control characters are not allowed in {', '.join(invalid)}")
    headers["traceparent"] = scope[EXCHANGE].traceparent
    headers["authorization"] = f"Bearer {assertion_for(context, cell, request.principal)}"
    query = quote(scope["query_string"], safe=string.punctuation.replace("#", ""))
    target = quote(scope["path"]) + (f"?{query}" if query else "")
    sent = {name: value.strip() for name, value in headers.items() if value.strip()}
    # A GET of a download is audited, and that of an export uses the export up.
    method = scope["method"] if route.stall_limit_s else route.method
    return CellRequest(method, target, sent, body)


def _min_revision(request: ForeignRequest, cell: Cell, written: dict[str, str]) -> str:
    """Return the later of the cell's revisions that the client and this replica have seen."""
    cell_id, _, seen = (request.header("x-novacron-min-cell-revision") or "").partition(":")
    texts = (written.get(cell.id, ""), seen if cell_id == cell.cell_id else "")
    revisions = filter(None, map(parse_cluster_revision, texts))
    return str(max(revisions, key=msgspec.structs.astuple, default=""))


class _Proxy:
    """Makes one request. ``answer`` is None if the response was sent as it arrived."""

    def __init__(
        self, request: ForeignRequest, cell: Cell, outbound: CellRequest, written: dict[str, str]
    ) -> None:
        self.answer: Response | None = None
        self.is_read = outbound.method in READS
        self._request = request
        self._cell = cell
        self._outbound = outbound
        self._written = written
        self._is_event_stream = False

    async def run(self) -> None:
        request, route = self._request, self._request.route
        calls = request.context.ports[CellCalls]
        async with calls.request(address_of(self._cell), self._outbound) as response:
            head = self._head(response)
            if self._outbound.method == "HEAD" and head.status >= HTTPStatus.BAD_REQUEST:
                if head.status == HTTPStatus.UNAUTHORIZED:
                    raise CellRefused(f"cell {self._cell.name} does not accept the hub")
                self.answer = head
                return
            self._is_event_stream = head.content_type == EVENT_STREAM.encode()
            is_endless = head.status == HTTPStatus.OK and (self._is_event_stream or route.streams)
            is_endless |= route.ranges and head.status == HTTPStatus.PARTIAL_CONTENT
            pieces, body = response.body(), bytearray()
            while not is_endless and len(body) <= BUFFERED_BYTES_MAX:
                if (piece := await anext(pieces, None)) is None:
                    self.answer = self._complete(replace(head, body=bytes(body)))
                    return
                body += piece
            if head.status >= HTTPStatus.MULTIPLE_CHOICES or route.view is ConsoleTicketView:
                raise self._invalid("its response is too large")
            self._check_access()
            await self._stream(head, bytes(body), pieces, is_endless=is_endless)

    async def break_off(self, error: Exception) -> None:
        """End a response that has begun: a stream resumes, anything else must look cut off."""
        if self._is_event_stream and not isinstance(error, TimeoutError):
            await self._request.send({"type": "http.response.body", "body": b""})
        elif (abort := self._request.scope.get(ABORT)) is not None:
            abort()
            await asyncio.sleep(0)  # the server notices the abort
        else:
            raise error

    async def _stream(
        self, head: Response, start: bytes, pieces: AsyncIterator[bytes], *, is_endless: bool
    ) -> None:
        send, size = self._request.send, 0
        headers = [*head.headers, (b"content-type", head.content_type), UNBUFFERED]
        await send({"type": "http.response.start", "status": head.status, "headers": headers})
        piece = None if self._request.scope["method"] == "HEAD" else start
        while piece is not None:
            size += len(piece)
            if size > RESPONSE_BYTES_MAX and not is_endless:
                raise self._invalid("its response is too large")
            if piece:
                async with asyncio.timeout(self._request.route.stall_limit_s or SEND_TIMEOUT_S):
                    await send({"type": "http.response.body", "body": piece, "more_body": True})
            piece = await anext(pieces, None)
        await send({"type": "http.response.body", "body": b""})

    def _head(self, response: CellResponse) -> Response:
        """Return what may pass of a response's head. Raises as ``unanswered``."""
        route, status, received = self._request.route, response.status, response.headers
        is_file = route.downloads and status in (HTTPStatus.OK, HTTPStatus.PARTIAL_CONTENT)
        headers = [
            (name.encode(), received[name].encode())
            for name, valid in (RESPONSE_HEADERS | (DOWNLOAD_HEADERS if is_file else {})).items()
            if valid.fullmatch(received.get(name, ""))
        ]
        if revision := parse_cluster_revision(received.get("x-novacron-revision", "")):
            headers.append(
                (b"x-novacron-cell-revision", f"{self._cell.cell_id}:{revision}".encode())
            )
            if not self.is_read and status < HTTPStatus.BAD_REQUEST:
                self._written[self._cell.id] = str(revision)
        if status == HTTPStatus.NOT_MODIFIED and self.is_read:
            return Response(status, b"", b"", tuple(headers))
        declared: list[str] = []
        if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
            declared = [route.text or JSON.decode(), *([EVENT_STREAM] if route.follows else [])]
            if is_list(route) and received.get("content-encoding") == "gzip":
                headers += [(b"content-encoding", b"gzip"), (b"vary", b"Accept-Encoding")]
        elif HTTPStatus.BAD_REQUEST <= status <= max(HTTPStatus):
            declared = [PROBLEM_JSON.decode()]
        if received.get("content-type") not in declared:
            raise self._invalid(f"its response with the status {status} is not one of this API")
        return Response(status, received["content-type"].encode(), b"", tuple(headers))

    def _complete(self, answer: Response) -> Response:
        self._check_access()
        try:
            if answer.status >= HTTPStatus.BAD_REQUEST:
                problem = self._problem(answer, msgspec.json.decode(answer.body, type=Problem))
                return replace(answer, body=to_json(problem))
            if self._request.route.view is ConsoleTicketView:
                ticket = msgspec.json.decode(answer.body, type=ConsoleTicketView)
                own = with_own_ticket(self._request, self._cell, ticket)
                return replace(answer, body=to_json(own))
        except (ValueError, RecursionError):
            raise self._invalid("its response is not one of this API") from None
        return answer

    def _problem(self, answer: Response, problem: Problem) -> Problem:
        """Return a member's problem for the client. Raises CellRefused, CellTooOld."""
        cell, route = self._cell, self._request.route
        is_about_login = HTTPStatus.UNAUTHORIZED in (answer.status, problem.status)
        if is_about_login or problem.code == Unauthenticated.code:
            raise CellRefused(f"cell {cell.name} does not accept the hub: {problem.detail[:300]}")
        runs = f"cell {cell.name} runs NovaCron {cell.release}"
        lacks_path = lacks_route(msgspec.convert(problem, ReportedProblem, from_attributes=True))
        if lacks_path or answer.status == HTTPStatus.METHOD_NOT_ALLOWED:
            raise CellTooOld(f"{runs}, which lacks {route.method} {route.path}: upgrade that cell")
        has_unknown_field = any(fault.code == "unknown_field" for fault in problem.errors)
        if has_unknown_field and _is_older(cell, self._request.context.version):
            return replace(problem, detail=f"{runs}, which may lack a field; {problem.detail}")
        return problem

    def _check_access(self) -> None:
        """Keep what was read from a sender whose login has ended meanwhile."""
        if self.is_read:
            check_access(self._request.context, self._cell.id, self._request.principal.credential)

    def _invalid(self, reason: str) -> NovacronError:
        return unanswered(address_of(self._cell), self._outbound, reason)


def _is_older(cell: Cell, version: str) -> bool:
    return release_of(cell.release) < release_of(version)
