"""Serves one path of the API: reads and checks a request, calls the handler and sends its answer.

The order of the checks is part of the interface: method (405), token (401), permission (403), the
sender's limit (429), then the request's content (400, 413, 422), then the object's existence and
state (404, 409).
"""

from __future__ import annotations

import functools
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, TypeVar

from msgspec import UNSET, Struct
from msgspec.structs import asdict, replace
from starlette.types import Receive, Scope, Send

from controlplane.api import hub_access, plan_only
from controlplane.api.answer import (
    EXCHANGE,
    JSON,
    Exchange,
    Headers,
    Response,
    json_answer,
    send_answer,
    send_streamed,
    until_gone,
)
from controlplane.api.auth import cell_of, is_own_page, shown_by
from controlplane.api.body import Reader, body_pieces, read_body
from controlplane.api.client_address import FROM_UNTRUSTED_PROXY, client_address
from controlplane.api.compression import compressed, is_list
from controlplane.api.downloads import pop_tenant, send_attachment, send_download
from controlplane.api.other_cells import ForeignRequest, OtherCells
from controlplane.api.preconditions import check_patch_type, preferred_wait_s, request_key
from controlplane.api.problems import WrongMethod
from controlplane.api.rate_limits import RateClass, RateLimiter
from controlplane.api.route import BASE, Call, Route
from controlplane.api.stream import EVENT_STREAM, SEND_TIMEOUT_S, EventStreams
from controlplane.commands.preconditions import Expected, RequestKey
from controlplane.ports.tracing import Tracing
from controlplane.services.authentication import (
    Authenticator,
    Shown,
    has_reduced_rights,
    still_holds,
)
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.context import Scope as Tenancy
from controlplane.services.dry_run import DryRun
from controlplane.services.etags import etag_of, expectation, is_known
from controlplane.services.history.operations import await_end
from controlplane.services.preconditions import carry_out, is_upgraded
from controlplane.services.revisions import catch_up, parse_cluster_revision
from controlplane.services.schemas.requests import (
    Document,
    DryRunQuery,
    EventQuery,
    Upload,
    WaitQuery,
)
from controlplane.services.schemas.views import OperationView, VmView
from controlplane.services.scope import authorize
from controlplane.services.vm.view_cache import encoded
from controlplane.telemetry.exporter import Metrics
from shared.derived.states import OPERATION_ENDS
from shared.errors import (
    MalformedRequest,
    NotFound,
    NovacronError,
    Overloaded,
    Unauthenticated,
    Unavailable,
    ValidationFailed,
)
from shared.records.federation import Cell
from shared.runtime.codec import to_json
from shared.runtime.spans import below
from shared.runtime.tracing import bind, fields_about

T = TypeVar("T")

# The key of the server's function that cuts the connection without waiting for unread data.
ABORT = "novacron.abort"
# Backups and scrapes that a replica sends at a time: for two monitoring systems and an operator.
STREAMS_MAX = 4
# Files from backups only pass through, and many users download them.
ATTACHMENTS_MAX = 32
REPLAYED = (b"idempotency-replayed", b"true")


class _Sent(Struct):
    """The request headers that the API uses."""

    authorization: bytes | None = None
    accept: bytes = b""
    accept_encoding: bytes = b""
    content_length: bytes | None = None
    min_revision: bytes | None = None
    last_event_id: bytes | None = None
    content_type: bytes | None = None
    idempotency_key: bytes | None = None
    if_match: bytes | None = None
    if_none_match: bytes | None = None
    prefer: bytes | None = None
    cookie: bytes | None = None
    tenant: bytes | None = None
    origin: bytes | None = None
    host: bytes | None = None
    console: bytes | None = None
    cell: bytes | None = None


_HEADERS = {
    b"authorization": "authorization",
    b"accept": "accept",
    b"accept-encoding": "accept_encoding",
    b"content-length": "content_length",
    b"x-novacron-min-revision": "min_revision",
    b"last-event-id": "last_event_id",
    b"content-type": "content_type",
    b"idempotency-key": "idempotency_key",
    b"if-match": "if_match",
    b"if-none-match": "if_none_match",
    b"prefer": "prefer",
    b"cookie": "cookie",
    b"x-novacron-tenant": "tenant",
    b"origin": "origin",
    b"host": "host",
    b"x-novacron-console": "console",
    b"x-novacron-cell": "cell",
}
# Headers with a list, which a client or a proxy may split over several lines.
_LISTS = frozenset({"accept", "accept_encoding", "if_match", "if_none_match", "prefer"})


class _Prepared(Struct, frozen=True):
    """A route with its readers."""

    route: Route
    query: Reader[Struct]
    body: Reader[Struct]


class _Request(Struct, frozen=True):
    """One checked request without its body."""

    prepared: _Prepared
    principal: Principal
    scope: Scope
    query: Struct
    sent: _Sent

    @property
    def route(self) -> Route:
        return self.prepared.route

    @property
    def is_dry_run(self) -> bool:
        return isinstance(self.query, DryRunQuery) and self.query.dry_run


@functools.cache
def _reader(kind: type[Struct], immutable: frozenset[str] = frozenset()) -> Reader[Struct]:
    """Return the reader of a Struct; all routes that take it share one."""
    return Reader(kind, immutable)


class Endpoint:
    """Serves all methods of one path, as an ASGI application."""

    def __init__(
        self,
        path: str,
        routes: tuple[Route, ...],
        context: Context,
        metrics: Metrics,
        streams: EventStreams,
        authenticator: Authenticator,
        pacer: RateLimiter,
    ) -> None:
        self._path = path
        self._context = context
        self._authenticator = authenticator
        self._limiter = pacer
        self._metrics = metrics
        self._streams = streams
        self._streaming = 0
        self._methods = {
            route.method: _Prepared(
                route, _reader(route.query), _reader(route.body, route.immutable)
            )
            for route in routes
        }
        if "GET" in self._methods:
            self._methods["HEAD"] = self._methods["GET"]

    @property
    def _cells(self) -> OtherCells:
        return self._context.ports[OtherCells]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        exchange: Exchange = scope[EXCHANGE]
        exchange.route = self._path
        method: str = scope["method"]
        prepared = self._methods.get(method)
        if prepared is None:
            raise WrongMethod(method, tuple(self._methods))
        route = prepared.route
        sent = _read_headers(scope)
        if route.downloads:
            sent.tenant = pop_tenant(scope) or sent.tenant
        exchange.is_counted = route.rate_class is RateClass.FREE
        state, cell = self._context.state, ""
        if sent.cell is not None or state.count(Cell):
            cell = self._cells.destination(state, route, sent.cell, scope["path_params"])
        identify = self._sender if cell or route.all_cells else self._principal
        try:
            principal = identify(route, scope, sent, exchange)
        except Unauthenticated:
            # Behind a proxy, another replica may have opened this login a moment ago.
            if not await self._awaited_login(sent):
                raise
            principal = identify(route, scope, sent, exchange)
        if await self._limiter.admit(exchange, principal.address, route.rate_class):
            exchange.waits = True
            # A right may have ended while the request waited.
            principal = identify(route, scope, sent, exchange)
        if cell and not sent.cell and not self._cells.is_open_to(state, cell, principal):
            # To this sender, the id is one that nobody has.
            cell, principal = "", self._principal(route, scope, sent, exchange)
        if cell:
            await self._hand_on(route, cell, principal, sent, (scope, receive, send))
            return
        if sent.cell is not None:
            exchange.headers = ((b"x-novacron-cell", cell_of(state).encode()),)
        query = prepared.query.query(scope["query_string"])
        if sent.min_revision is not None:
            await self._catch_up(sent.min_revision)
        if route.follows and method == "GET" and EVENT_STREAM.encode() in sent.accept:
            assert isinstance(query, EventQuery), "only the list of events can be followed"
            if sent.last_event_id:
                query = replace(query, since=sent.last_event_id.decode("latin-1"))
            exchange.waits = True
            await self._streams.follow(principal, query, receive, send, scope.get(ABORT))
            return
        request = _Request(prepared, principal, scope, query, sent)
        if route.streams:
            exchange.waits = True
            await self._stream(request, receive, send)
            return
        if method in ("GET", "HEAD"):
            answer = await self._read(request)
            if is_list(route):
                answer = await compressed(answer, sent.accept_encoding, self._context.offload)
        elif route.uploads:
            # The content is too large to be part of the idempotency key's fingerprint.
            upload = Upload(body_pieces(receive), _length(sent.content_length))
            answer = await self._write(request, b"", upload)
        else:
            raw = await read_body(receive, sent.content_length)
            if method == "PATCH":
                check_patch_type(sent.content_type)
            read = prepared.body.form if route.form else prepared.body.body
            body = _document(raw, sent) if route.document else read(raw)
            answer = await self._write(request, raw, body)
        exchange.answer = answer

    async def _hand_on(
        self,
        route: Route,
        cell: str,
        principal: Principal,
        sent: _Sent,
        connection: tuple[Scope, Receive, Send],
    ) -> None:
        scope, receive, send = connection
        if sent.min_revision is not None:
            await self._catch_up(sent.min_revision)
        request = ForeignRequest(
            context=self._context,
            route=route,
            cell=cell,
            principal=principal,
            tenant=(sent.tenant or b"").decode("latin-1").strip(),
            scope=scope,
            receive=receive,
            send=send,
            unless_closing=self._streams.unless_closing,
        )
        if (answer := await self._cells.serve(request)) is not None:
            await send_answer(send, answer, with_body=scope["method"] != "HEAD")

    async def _stream(self, request: _Request, receive: Receive, send: Send) -> None:
        """Send a streamed answer; few at a time, since each reads all records."""
        scope, route = request.scope, request.route
        limit = ATTACHMENTS_MAX if route.downloads and not route.ranges else STREAMS_MAX
        if self._streaming >= limit:
            raise Overloaded(
                f"this replica is already streaming {limit} responses: try again later"
            )
        self._streaming += 1
        try:
            body = request.prepared.body.body(b"")
            pieces: Any = await route.handler(self._call(self._context, request, body))
            limit_s = route.stall_limit_s or SEND_TIMEOUT_S
            if route.downloads:
                send_file = send_download if route.ranges else send_attachment
                await send_file(scope, receive, send, pieces, limit_s)
                return
            with_body = scope["method"] != "HEAD"
            await send_streamed(
                send, receive, route.text, pieces, with_body=with_body, piece_limit_s=limit_s
            )
        except TimeoutError:
            if (abort := scope.get(ABORT)) is not None:
                abort()
        except NovacronError:
            if not (route.downloads and scope[EXCHANGE].status and ABORT in scope):
                raise
            # The client sees that the file is incomplete, and gets the reason when it resumes.
            scope[ABORT]()
            await until_gone(receive)
        finally:
            self._streaming -= 1

    async def _read(self, request: _Request) -> Response:
        body = request.prepared.body.body(b"")
        route, query = request.prepared.route, request.query
        handling = route.handler(self._call(self._context, request, body))
        if isinstance(query, WaitQuery):
            request.scope[EXCHANGE].waits |= query.wait > 0
            result, etag = await self._streams.unless_closing(self._tagged(handling))
            if query.wait:
                self._check_login(request)
        else:
            result = await handling
            etag = etag_of(self._context.state, result)
        rows = getattr(result, "items", result)
        if isinstance(rows, (tuple, list)):
            self._limiter.count_rows(request.scope[EXCHANGE], request.principal.address, len(rows))
        known = request.sent.if_none_match
        if etag is not None and known is not None and is_known(etag, known.decode("latin-1")):
            return Response(304, b"", b"", ((b"etag", etag.encode()),))
        return _answer(route, result, etag)

    def _check_login(self, request: _Request) -> None:
        """Raise Unauthenticated if the login has ended while the request waited."""
        route, principal = request.route, request.principal
        is_held = route.permission in principal.permissions
        permission = route.permission if is_held else route.or_permission or route.permission
        if permission and not still_holds(self._context, principal, permission):
            raise Unauthenticated("the session ended while the request was waiting: log in again")

    async def _write(self, request: _Request, raw: bytes, body: object) -> Response:
        tracing, parent = self._context.ports[Tracing], None
        if tracing.is_on and request.route.permission is not None:
            exchange: Exchange = request.scope[EXCHANGE]
            exchange.waits = preferred_wait_s(request.sent.prefer) is not None
            parent = tracing.begin_write(exchange, request.route.method)
        with below(parent):
            return await self._change(request, raw, body)

    async def _change(self, request: _Request, raw: bytes, body: object) -> Response:
        context, principal = self._context, request.principal
        key = self._key(request, _without_secrets(request.route, raw, body))
        if principal.plan_only:
            plan_only.check_write(request.route, request.query, body)
            # Not even a faulty batch or computation can commit.
            context = replace(context, execute=DryRun(context.state, context.clock))
        if request.is_dry_run:
            dry_run = DryRun(context.state, context.clock, self._expected(request))
            call = self._call(replace(context, execute=dry_run), request, body)
            return json_answer(200, dry_run.with_warnings(await request.route.handler(call)))
        result, replayed = await carry_out(
            context,
            principal,
            key,
            lambda: self._expected(request),
            lambda conditional: request.route.handler(self._call(conditional, request, body)),
        )
        # The access line is also found with what the request has changed.
        if isinstance(result, OperationView):
            bind(**fields_about(result.id, result.target))
        elif isinstance(result, VmView):
            bind(vm=result.id)
        more: Headers = (REPLAYED,) if replayed else ()
        etag = etag_of(context.state, result)
        wait_s = preferred_wait_s(request.sent.prefer)
        if wait_s is not None and isinstance(result, OperationView):
            result, etag = await self._awaited(principal, result, etag, wait_s)
            more = (*more, (b"preference-applied", b"wait=%d" % wait_s))
        answer = _answer(request.route, result, etag)
        ended = isinstance(result, OperationView) and result.state in OPERATION_ENDS
        status = 200 if wait_s is not None and ended else answer.status
        return replace(answer, status=status, headers=(*answer.headers, *more))

    async def _awaited(
        self, principal: Principal, operation: OperationView, etag: str | None, wait_s: int
    ) -> tuple[OperationView, str | None]:
        """Return an operation at its end or after ``wait_s``; at once if the replica stops."""
        waiting = await_end(self._context, principal, operation, wait_s)
        try:
            return await self._streams.unless_closing(self._tagged(waiting))
        except Unavailable:
            return operation, etag

    async def _tagged(self, call: Awaitable[T]) -> tuple[T, str | None]:
        """Return the result of ``call`` with its ETag; no commit can come between the two."""
        result = await call
        return result, etag_of(self._context.state, result)

    def _call(self, context: Context, request: _Request, body: object) -> Call:
        path = request.scope.get("path_params", {})
        sent = request.sent
        own_page = is_own_page(sent.origin, sent.host, sent.console)
        principal, query = request.principal, request.query
        return Call(
            context, self._metrics, principal, path, query, body, own_page, sent.host, sent.tenant
        )

    def _key(self, request: _Request, raw: bytes) -> RequestKey | None:
        if not request.route.changes or request.route.answers_once:
            return None
        target = (request.scope["path"], request.scope["query_string"])
        header = request.sent.idempotency_key
        return request_key(
            header,
            request.principal,
            request.route.method,
            target,
            raw,
            is_upgraded=is_upgraded(self._context),
            is_reduced=has_reduced_rights(self._context.state, request.principal),
        )

    def _expected(self, request: _Request) -> Expected | None:
        if not request.route.changes or request.sent.if_match is None:
            return None
        path = request.scope.get("path_params", {})
        if_match = request.sent.if_match.decode("latin-1")
        return expectation(self._context, request.principal, path, if_match)

    def _principal(self, route: Route, scope: Scope, sent: _Sent, exchange: Exchange) -> Principal:
        address = client_address(scope)
        if route.permission is None:
            tenancy = Tenancy(tenant="")
            return Principal(
                "anonymous", frozenset(), tenancy, exchange.request_id, address=address
            )
        shown = self._shown(route, sent)
        try:
            principal = self._authenticator.authenticate(
                shown, address, exchange.request_id, route.permission
            )
        except (NotFound, ValidationFailed):
            # The tenant is not the sender's, or missing; audit and limit still know who asked.
            with suppress(NovacronError):
                own, itself = Shown(shown.token), Permission.ME_READ
                _identify(exchange, self._authenticator.authenticate(own, address, "", itself))
            raise
        _identify(exchange, principal)
        if FROM_UNTRUSTED_PROXY in scope:
            self._context.untrusted_proxies.note(address, self._context.clock.now())
        if principal.plan_only:
            plan_only.check_route(route)
        if principal.asserted:
            hub_access.check_route(route, principal)
        authorize(principal, route.permission, route.or_permission)
        return principal

    def _sender(self, route: Route, scope: Scope, sent: _Sent, exchange: Exchange) -> Principal:
        """Return who sends a request for another cell, which decides about tenant and rights."""
        shown, address = replace(self._shown(route, sent), tenant=""), client_address(scope)
        principal = self._authenticator.authenticate(
            shown, address, exchange.request_id, Permission.ME_READ
        )
        _identify(exchange, principal)
        return principal

    def _shown(self, route: Route, sent: _Sent) -> Shown:
        return shown_by(
            route.method,
            authorization=sent.authorization,
            cookie=sent.cookie,
            tenant=sent.tenant,
            origin=sent.origin,
            host=sent.host,
            console=sent.console,
            cell=cell_of(self._context.state),
        )

    async def _awaited_login(self, sent: _Sent) -> bool:
        """Wait for a later revision that a client with a credential has seen; False without one.

        Raises Unavailable.
        """
        if sent.min_revision is None or not (sent.authorization or sent.cookie):
            return False
        state = self._context.state
        seen = parse_cluster_revision(sent.min_revision.decode("latin-1"))
        if seen is None or seen.revision <= state.revision:
            return False
        await catch_up(state, seen)
        return True

    async def _catch_up(self, wanted: bytes) -> None:
        """Wait until this replica has the revision that the client has seen.

        Raises MalformedRequest, Unavailable. A revision from before a restore is ignored.
        """
        revision = parse_cluster_revision(wanted.decode("latin-1"))
        if revision is None:
            raise MalformedRequest(
                "X-Novacron-Min-Revision must be a revision that this API returned"
            )
        await catch_up(self._context.state, revision)


def _identify(exchange: Exchange, principal: Principal) -> None:
    exchange.principal, exchange.account = principal.name, principal.account
    exchange.tenant = "" if principal.scope.every else principal.scope.tenant


def _read_headers(scope: Scope) -> _Sent:
    sent = _Sent()
    for name, value in scope["headers"]:
        field = _HEADERS.get(name)
        if field is None:
            continue
        before = getattr(sent, field) if field in _LISTS else None
        setattr(sent, field, b"%s, %s" % (before, value) if before else value)
    return sent


def _without_secrets(route: Route, raw: bytes, body: object) -> bytes:
    """Return a body for the fingerprint that is stored with an idempotency key."""
    # A secret may be nested, or depend on another field. A body without one may return itself.
    if (own := getattr(body, "without_secrets", None)) is not None:
        return raw if (public := own()) is body else to_json(public)
    if not route.secrets:
        return raw
    assert isinstance(body, Struct), "only an upload has another body"
    fields = asdict(body).items()
    return to_json({k: v for k, v in fields if k not in route.secrets and v is not UNSET})


def _document(raw: bytes, sent: _Sent) -> Document:
    return Document(raw, None if sent.if_match is None else sent.if_match.decode("latin-1"))


def _length(content_length: bytes | None) -> int:
    """Return the Content-Length of a body; 0 if there is none."""
    is_number = content_length is not None and content_length.isdigit()
    return int(content_length[:20]) if is_number and content_length is not None else 0


def _answer(route: Route, result: object, etag: str | None) -> Response:
    if isinstance(result, Response):
        return result
    if isinstance(result, bytes):
        return Response(route.status, route.text.encode(), result)
    headers: Headers = () if etag is None else ((b"etag", etag.encode()),)
    if route.status == 202 and isinstance(result, OperationView):
        headers = (*headers, (b"location", f"{BASE}/operations/{result.id}".encode()))
    return Response(route.status, JSON, encoded(result), headers)
