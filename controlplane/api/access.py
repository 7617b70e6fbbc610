"""Wraps the API: request ids, headers, errors as problems, metrics, the access log.

Plain ASGI. Each request gives exactly one log line and one observation, also if it was refused or
failed, or if its client disconnected.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import re
from datetime import datetime
from http import HTTPStatus

from msgspec import Struct
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from controlplane.api.answer import EXCHANGE, WRITE_WHOLE, Exchange, Response, send_answer
from controlplane.api.client_address import FORWARDED_FOR, client_address, resolve_client
from controlplane.api.problems import answer_to_error
from controlplane.api.rate_limits import RateLimiter
from controlplane.ports.tracing import Tracing
from controlplane.services.authentication import TENANT_HEADER
from controlplane.services.context import Context
from controlplane.services.refusals import Sender, is_refusal
from controlplane.services.revisions import cluster_revision
from controlplane.telemetry.exporter import Metrics
from shared.errors import NovacronError, TooManyRequests
from shared.runtime.codec import to_json
from shared.runtime.log import log_line
from shared.runtime.tracing import TRACEPARENT, bind_request, restore, trace_in, traceparent

access_log = logging.getLogger("access")
log = logging.getLogger(__name__)

# The client disconnected before the answer; HTTP has no status for this, nginx uses 499.
CLIENT_GONE = 499
_TENANT = TENANT_HEADER.lower().encode()

# Browsers must not render, frame or cache answers, or guess their type. Pages of the console bring
# headers of their own instead. A rule to use https only would hold for all ports of the host, and
# so for a Prometheus beside this replica: 0 ends one that a browser has from an earlier release.
SECURITY_HEADERS: tuple[tuple[bytes, bytes], ...] = (
    (b"x-content-type-options", b"nosniff"),
    (b"cache-control", b"no-store"),
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
    (b"strict-transport-security", b"max-age=0"),
)
_SECURITY_LINES = b"".join(b"%b: %b\r\n" % header for header in SECURITY_HEADERS)
_SECURITY_NAMES = frozenset(name for name, _ in SECURITY_HEADERS)
_CONTROL = re.compile(rb"[\x00-\x1f\x7f]")


class AccessLine(Struct, frozen=True, kw_only=True):
    """One request in the access log; ``route`` is the path's template, ``by`` a principal."""

    at: datetime
    request_id: str
    trace: str
    client: str
    by: str
    method: str
    path: str
    route: str
    status: int
    bytes: int
    duration_ms: float


class AccessLayer:
    """Wraps the application. Raises only errors that occur after an answer has begun."""

    def __init__(
        self,
        app: ASGIApp,
        *,
        context: Context,
        metrics: Metrics,
        pacer: RateLimiter,
        id_prefix: str,
    ) -> None:
        self._app = app
        self._limiter = pacer
        self._context = context
        self._metrics = metrics
        self._tracing = context.ports[Tracing]
        self._ids = (f"{id_prefix}-{number}" for number in itertools.count(1))
        self._seen, self._seen_text = (-1, -1), b""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._app(scope, receive, send)
            return
        # Few requests have either header, and one lookup is faster than a search for each.
        names = dict(scope["headers"])
        if FORWARDED_FOR in names:
            resolve_client(scope, self._context.state)
        request_id = next(self._ids)
        parent = traceparent(scope["headers"] if TRACEPARENT in names else (), request_id)
        exchange = Exchange(request_id, parent)
        before = bind_request(trace_in(parent), request_id)
        try:
            if scope["type"] != "http":
                await self._app(scope, receive, send)
                return
            scope[EXCHANGE] = exchange
            now = asyncio.get_running_loop().time
            started = now()
            try:
                await self._answered(scope, receive, send, exchange)
            finally:
                self._record_request(scope, exchange, now() - started)
        finally:
            restore(before)

    async def _answered(
        self, scope: Scope, receive: Receive, send: Send, exchange: Exchange
    ) -> None:
        async def send_dressed(message: Message) -> None:
            if message["type"] == "http.response.start":
                exchange.status = message["status"]
                message["headers"] = self._dressed(message["headers"], exchange)
            else:
                exchange.sent_bytes += len(message.get("body", b""))
            await send(message)

        try:
            await self._app(scope, receive, send_dressed)
            if (answer := exchange.answer) and not self._write_whole(scope, exchange, answer):
                await send_answer(send_dressed, answer, with_body=scope["method"] != "HEAD")
        except Exception as error:
            if exchange.status:
                log.error(
                    "request %s failed while its response was being sent",
                    exchange.request_id,
                    exc_info=error,
                )
                raise
            answer = await self._answer_to(error, scope, exchange)
            await send_answer(send_dressed, answer, with_body=scope["method"] != "HEAD")

    async def _answer_to(self, error: Exception, scope: Scope, exchange: Exchange) -> Response:
        """Return the answer for an error; a request that failed before it was paced is paced now.

        A limit refuses no access: its refusals would push real ones out of the audit records.
        """
        answer = answer_to_error(error, exchange.request_id)
        exchange.error = error.code if isinstance(error, NovacronError) else NovacronError.code
        if isinstance(error, NovacronError) and not isinstance(error, TooManyRequests):
            self._note_refusal(scope, exchange, answer.status, error.code)
        # A replica that cannot serve says so at once, so that the client asks another.
        if not exchange.is_counted and answer.status < HTTPStatus.INTERNAL_SERVER_ERROR:
            try:
                await self._limiter.admit(exchange, client_address(scope))
            except TooManyRequests as refusal:
                exchange.error = refusal.code
                return answer_to_error(refusal, exchange.request_id)
        return answer

    def _write_whole(self, scope: Scope, exchange: Exchange, answer: Response) -> bool:
        """Send a usual answer the short way, with the headers of ``_dressed``; False for others."""
        write, lines = scope.get(WRITE_WHOLE), b""
        if write is None or not answer.content_type or scope["method"] == "HEAD":
            return False
        for name, value in answer.headers + exchange.headers:
            if name in _SECURITY_NAMES or _CONTROL.search(value):
                return False
            lines += b"%b: %b\r\n" % (name, value)
        lines += (
            b"content-type: %b\r\ncontent-length: %d\r\n%b"
            b"x-request-id: %b\r\ntraceparent: %b\r\nx-novacron-revision: %b\r\n"
        ) % (
            answer.content_type,
            len(answer.body),
            _SECURITY_LINES,
            exchange.request_id.encode(),
            exchange.traceparent.encode(),
            self._revision(),
        )
        if not write(scope, answer.status, lines, answer.body):
            return False
        exchange.status, exchange.sent_bytes = answer.status, len(answer.body)
        return True

    def _revision(self) -> bytes:
        state = self._context.state
        if (seen := (state.revision, state.last_seq)) != self._seen:
            self._seen, self._seen_text = seen, cluster_revision(state).encode()
        return self._seen_text

    def _dressed(
        self, headers: list[tuple[bytes, bytes]], exchange: Exchange
    ) -> list[tuple[bytes, bytes]]:
        own = dict(headers)
        return [
            *headers,
            *exchange.headers,
            *[header for header in SECURITY_HEADERS if header[0] not in own],
            (b"x-request-id", exchange.request_id.encode()),
            (TRACEPARENT, exchange.traceparent.encode()),
            (b"x-novacron-revision", self._revision()),
        ]

    def _note_refusal(self, scope: Scope, exchange: Exchange, status: int, reason: str) -> None:
        """Count an answer that refused access, for the audit records."""
        sender = Sender(exchange.principal, exchange.account, exchange.tenant)
        named: dict[str, str] = scope.get("path_params", {})
        tenants = [value.decode("latin-1") for name, value in scope["headers"] if name == _TENANT]
        tenants += [value for name, value in named.items() if name == "tenant"]
        if is_refusal(self._context.state, status, sender, named.values(), tenants):
            route = f"{scope['method']} {exchange.route}"
            self._context.refusals.note(sender, route, reason, client_address(scope))

    def _record_request(self, scope: Scope, exchange: Exchange, duration_s: float) -> None:
        status = exchange.status or CLIENT_GONE
        method = scope["method"]
        self._metrics.http_request(exchange.route, method, status, duration_s)
        if self._tracing.is_on:
            self._tracing.end_request(exchange, method, duration_s)
        if not access_log.isEnabledFor(logging.INFO):
            return
        line = AccessLine(
            at=self._context.clock.now(),
            request_id=exchange.request_id,
            trace=trace_in(exchange.traceparent),
            client=client_address(scope),
            by=exchange.principal,
            method=method,
            path=scope["path"],
            route=exchange.route,
            status=status,
            bytes=exchange.sent_bytes,
            # Rounding to a whole number is faster than to three places.
            duration_ms=round(duration_s * 1e6) / 1000,
        )
        log_line(access_log, to_json(line))
