"""Sends requests to the API over HTTPS, one at a time, trusting only the cluster's CA.

It uses only the standard library, so that the command starts quickly. Each write has an
idempotency key and is repeated with the same key, so that the control plane makes the change only
once. Writes use a new connection: the other side may have closed an idle one.
"""

from __future__ import annotations

import contextlib
import http.client
import random
import secrets
import ssl
from collections.abc import Callable, Iterable, Iterator, Mapping
from http import HTTPStatus
from typing import TypeVar
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Struct

from controlplane.cli.answers.problem import Problem
from controlplane.cli.core.context import ClientContext, Endpoint, parse_endpoint
from controlplane.cli.core.errors import (
    ApiProblem,
    CliError,
    Interrupted,
    NotLoggedIn,
    OverLimit,
    UnexpectedAnswer,
    Unreachable,
    Untrusted,
)
from controlplane.cli.core.terminal import Terminal
from controlplane.cli.core.views import Listing, Page
from shared.errors import SourceUnreachable, TooManyRequests, Unauthenticated
from shared.runtime.retry import Backoff
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.transport import client_tls, http_answer
from shared.transport.api_connection import ApiConnection
from shared.transport.tls import SCHEME, ProcessRole, clock_remedy, parse_identity

BASE = "/api/v1"
JSON = "application/json"
CONNECT_TIMEOUT_S = 5.0 * TIMEOUT_FACTOR
# Longer than the API takes for any request; the wait time of a long poll is added.
ANSWER_TIMEOUT_S = 30.0 * TIMEOUT_FACTOR
# A replica writes an upload to disk and checks it before it responds.
UPLOAD_TIMEOUT_S = 600.0 * TIMEOUT_FACTOR
# Enough to bridge one election (5 s) before a person sees an error.
ATTEMPTS = 6
BACKOFF = Backoff(first_s=0.4, cap_s=4.0)
# A request over the account's limit is sent again, as Retry-After says, for so long.
OVER_LIMIT_S = 300.0
RETRY_AFTER_MAX_S = 60
# A page of 500 objects is below 2 MiB; this limit stops an endless response.
ANSWER_BYTES_MAX = 64 * 1024 * 1024
EVENT_STREAM = "text/event-stream"
BYTES = "application/octet-stream"
PIECE_BYTES = 256 * 1024
# The API sends a keep-alive every 15 s.
STREAM_IDLE_TIMEOUT_S = 45.0
# An event is below 10 kB.
LINE_BYTES_MAX = 1024 * 1024
PAGE_LIMIT = 500
# 500 pages are 250,000 objects, more than twice what a cluster is built for.
PAGES_MAX = 500
# After so many attempts the list changes faster than the client can read it.
WALKS_MAX = 3

T = TypeVar("T")
Query = tuple[tuple[str, str | int], ...]


class Response(Struct, frozen=True):
    status: int
    headers: dict[str, str]  # names in lower case
    body: bytes

    def decode(self, kind: type[T]) -> T:
        return decode(self.body, kind)


def new_key() -> str:
    """Return a new idempotency key."""
    return secrets.token_hex(16)


def new_traceparent() -> str:
    """Return the header that ties all requests of a command together, for the replicas' logs."""
    return f"00-{secrets.token_hex(16)}-{secrets.token_hex(8)}-00"


def decode(body: bytes | msgspec.Raw, kind: type[T]) -> T:
    """Decode a response as a view. Raises UnexpectedAnswer."""
    try:
        return msgspec.json.decode(body, type=kind)
    except msgspec.DecodeError as error:
        raise UnexpectedAnswer(
            f"this version of novacron cannot read the response: {error}",
            "compare `novacron version` with `novacron cluster status`",
        ) from error


def path_of(collection: str, *names: str) -> str:
    """Return an API path with each name quoted, so that a name cannot select another route."""
    return "/".join((f"{BASE}/{collection}", *(quote(name, safe="") for name in names)))


class Client:
    """Sends requests to the first replica of a context that answers.

    ``token`` returns the token for each request; by default it is the context's. ``traceparent`` is
    sent with each request; clients of one command share it. ``written`` has the bodies of the
    responses to its changes.
    """

    def __init__(
        self,
        context: ClientContext,
        terminal: Terminal,
        rng: random.Random,
        token: Callable[[], str] | None = None,
        traceparent: str = "",
        connect_timeout_s: float | None = None,
    ) -> None:
        self._connect_timeout_s = connect_timeout_s or CONNECT_TIMEOUT_S
        self.traceparent = traceparent or new_traceparent()
        self._endpoints = [parse_endpoint(url) for url in context.endpoints]
        self._token = token or (lambda: context.token)
        self._tenant = context.tenant
        self._terminal = terminal
        self._rng = rng
        self._tls = _tls_context(context.ca)
        self._ca = context.ca
        self._connection: http.client.HTTPSConnection | None = None
        self._revision = ""
        self._has_reported_limit = False
        self.written: list[bytes] = []

    @property
    def address(self) -> str:
        """The URL of the replica that answered last."""
        return self._endpoints[0].url

    def continue_after(self, answer: Response) -> None:
        """Have each replica answer with at least the state of an earlier answer."""
        self._revision = answer.headers.get("x-novacron-revision", self._revision)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def get(self, path: str, query: Query = (), extra_timeout_s: float = 0.0) -> Response:
        """Send a GET; repeat it for a while if no replica answers or the error is retryable.

        Raises ApiProblem, Unreachable, UnexpectedAnswer.
        """
        target = _with_query(path, query)
        return self._repeated(lambda: self._exchange("GET", target, None, {}, extra_timeout_s))

    def get_once(self, path: str) -> Response:
        """Send a GET without repeating it after a failure; it only waits for the account's limit.

        Raises ApiProblem, Unreachable, UnexpectedAnswer.
        """
        return self._within_limit(lambda: self._exchange("GET", path, None, {}, 0.0))

    def get_as(self, kind: type[T], path: str, query: Query = ()) -> T:
        return self.get(path, query).decode(kind)

    def pages(self, path: str, query: Query = ()) -> Iterator[Page[msgspec.Raw]]:
        """Fetch a list page by page; all pages show the same revision."""
        cursor: str | None = None
        for _ in range(PAGES_MAX):
            more: Query = () if cursor is None else (("cursor", cursor),)
            page = self.get_as(Page[msgspec.Raw], path, (*query, ("limit", PAGE_LIMIT), *more))
            yield page
            cursor = page.next_cursor
            if cursor is None:
                return
        raise UnexpectedAnswer(f"{path} has more than {PAGES_MAX} pages")

    def collect(self, path: str, query: Query = (), at_most: int | None = None) -> Listing:
        """Fetch a whole list, or its first ``at_most`` items, without decoding them.

        Starts again if the control plane has discarded the list's revision meanwhile.
        """
        for _ in range(WALKS_MAX - 1):
            try:
                return self._collect(path, query, at_most)
            except ApiProblem as error:
                if error.problem.code != "cursor_expired":
                    raise
        return self._collect(path, query, at_most)

    def _collect(self, path: str, query: Query, at_most: int | None) -> Listing:
        items: list[msgspec.Raw] = []
        revision = ""
        for page in self.pages(path, query):
            items += page.items
            revision = revision or page.revision
            if at_most is not None and len(items) >= at_most:
                break
        return Listing(tuple(items[:at_most]), revision)

    @contextlib.contextmanager
    def stream(self, path: str, query: Query, last_event_id: str) -> Iterator[Iterator[bytes]]:
        """Open an event stream and yield its lines as they arrive, without line ends.

        Raises ApiProblem, Unreachable (also if the stream breaks or stalls), UnexpectedAnswer.
        """
        headers = {"Accept": EVENT_STREAM}
        if last_event_id:
            headers["Last-Event-ID"] = last_event_id
        with self._opened(_with_query(path, query), EVENT_STREAM, headers) as response:
            yield _until_broken(_lines(response), self._endpoints[0].host)

    @contextlib.contextmanager
    def download(self, path: str, kind: str = BYTES) -> Iterator[Iterator[bytes]]:
        """Yield a response of any size in pieces as they arrive. Raises like ``stream``.

        ``kind`` is how its content type must begin.
        """
        with self._opened(path, kind, {"Accept": f"{BYTES}, */*;q=0.5"}) as response:
            pieces = iter(lambda: http_answer.read(response, PIECE_BYTES), b"")
            yield _until_broken(pieces, self._endpoints[0].host)

    def connect_to(self, url: str) -> http.client.HTTPSConnection:
        """Return a new connection to the replica at ``url``. Raises Unreachable."""
        try:
            return self._connect(parse_endpoint(url))
        except (OSError, http.client.HTTPException, UnicodeError) as error:
            raise Unreachable(f"cannot reach {url}: {_reason(error)}") from error

    @contextlib.contextmanager
    def _opened(
        self, target: str, kind: str, more_headers: dict[str, str]
    ) -> Iterator[http.client.HTTPResponse]:
        """Send a GET on a new connection and yield the response while it arrives."""

        def send() -> http.client.HTTPResponse:
            self.close()
            connection = self._connected()
            assert connection.sock is not None, "a connected connection has a socket"
            connection.sock.settimeout(STREAM_IDLE_TIMEOUT_S)
            try:
                connection.request("GET", target, None, self._headers(None) | more_headers)
                response = connection.getresponse()
                if response.status == HTTPStatus.SERVICE_UNAVAILABLE:
                    self._endpoints.append(self._endpoints.pop(0))
                _check_streamed(target, response, kind)
            except (OSError, http.client.HTTPException) as error:
                raise _lost("GET", connection.host, error) from error
            return response

        try:
            yield self._within_limit(send)
        finally:
            self.close()

    def post(
        self,
        path: str,
        body: object = None,
        query: Query = (),
        extra_timeout_s: float = 0.0,
        *,
        key: str = "",
    ) -> Response:
        encoded = msgspec.json.encode({} if body is None else body)
        return self.write("POST", _with_query(path, query), encoded, extra_timeout_s, key=key)

    def delete(self, path: str, query: Query = ()) -> Response:
        return self.write("DELETE", _with_query(path, query), None)

    def patch(self, path: str, body: object, query: Query = ()) -> Response:
        return self.write("PATCH", _with_query(path, query), msgspec.json.encode(body))

    def put(self, path: str, body: object) -> Response:
        return self.write("PUT", path, msgspec.json.encode(body))

    def write(
        self,
        method: str,
        path: str,
        body: bytes | None,
        extra_timeout_s: float = 0.0,
        *,
        key: str = "",
    ) -> Response:
        """Send a change, repeated under the same idempotency key so that it is made only once.

        By default the key is a new one. Raises ApiProblem, Unreachable, UnexpectedAnswer.
        """
        header = {"Idempotency-Key": key or new_key()}

        def send() -> Response:
            self.close()
            return self._exchange(method, path, body, header, extra_timeout_s)

        response = self._repeated(send)
        self.written.append(response.body)
        return response

    def upload(self, path: str, query: Query, pieces: Iterable[bytes], size_bytes: int) -> Response:
        """Send ``pieces`` once. Raises ApiProblem, Unreachable, UnexpectedAnswer."""
        self.close()
        headers = {"Content-Type": BYTES, "Content-Length": str(size_bytes)}
        return self._exchange("PUT", _with_query(path, query), pieces, headers, UPLOAD_TIMEOUT_S)

    def _repeated(self, send: Callable[[], Response]) -> Response:
        delays = BACKOFF.delays(self._rng)
        for attempt in range(1, ATTEMPTS + 1):
            try:
                return self._within_limit(send)
            except (Unreachable, ApiProblem) as error:
                if attempt == ATTEMPTS or not _is_temporary(error):
                    raise
                if attempt == 1:
                    self._terminal.tell(f"{error}; retrying")
            self._terminal.sleep(next(delays))
        raise AssertionError("the last attempt returns or raises")

    def _within_limit(self, send: Callable[[], T]) -> T:
        """Send a request, and again at the same replica whenever that asks to wait."""
        until_s = None
        while True:
            try:
                return send()
            except OverLimit as error:
                now_s = self._terminal.monotonic_s()
                until_s = until_s or now_s + OVER_LIMIT_S
                if now_s >= until_s:
                    raise
                if not self._has_reported_limit:
                    self._has_reported_limit = True
                    self._terminal.tell(f"{error}; waiting")
                self.close()
                self._terminal.sleep(error.after_s)

    def _exchange(
        self,
        method: str,
        target: str,
        body: bytes | Iterable[bytes] | None,
        more_headers: dict[str, str],
        extra_timeout_s: float,
    ) -> Response:
        connection = self._connected()
        assert connection.sock is not None, "a connected connection has a socket"
        connection.sock.settimeout(ANSWER_TIMEOUT_S + extra_timeout_s)
        try:
            connection.request(method, target, body, self._headers(body) | more_headers)
            response = connection.getresponse()
            data = http_answer.read(response, ANSWER_BYTES_MAX + 1)
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise _lost(method, connection.host, error) from error
        if len(data) > ANSWER_BYTES_MAX:
            self.close()
            raise UnexpectedAnswer(f"the response is larger than {ANSWER_BYTES_MAX} bytes")
        headers = _headers_of(response)
        answer = Response(response.status, headers, data)
        self.continue_after(answer)
        if response.status == HTTPStatus.SERVICE_UNAVAILABLE:
            self._prefer_next_endpoint()
        if response.status >= HTTPStatus.BAD_REQUEST:
            raise _refusal(answer, response.reason)
        return answer

    def _prefer_next_endpoint(self) -> None:
        """Send the next request to another replica: this one may have lost etcd."""
        if len(self._endpoints) > 1:
            self.close()
            self._endpoints.append(self._endpoints.pop(0))

    def _headers(self, body: object) -> dict[str, str]:
        headers = {"Accept": f"{JSON}, */*;q=0.5", "traceparent": self.traceparent}
        if token := self._token():
            headers["Authorization"] = f"Bearer {token}"
        if body is not None:
            headers["Content-Type"] = JSON
        if self._tenant:
            headers["X-Novacron-Tenant"] = self._tenant
        if self._revision:
            headers["X-Novacron-Min-Revision"] = self._revision
        return headers

    def _connected(self) -> http.client.HTTPSConnection:
        """Return an open connection to the first endpoint that accepts one.

        Trying the next endpoint is safe for every method: nothing has been sent yet.
        """
        if self._connection is not None and self._connection.sock is not None:
            return self._connection
        faults = []
        untrusted = 0
        clock_hint = ""
        for endpoint in tuple(self._endpoints):
            try:
                self._connection = self._connect(endpoint)
            except (OSError, http.client.HTTPException, UnicodeError) as error:
                faults.append(f"{endpoint.url}: {_reason(error)}")
                if isinstance(error, ssl.SSLCertVerificationError):
                    untrusted += 1
                    clock_hint = clock_hint or clock_remedy(getattr(error, "verify_code", 0))
                continue
            # Later connections try the endpoint that answered first.
            self._endpoints.remove(endpoint)
            self._endpoints.insert(0, endpoint)
            return self._connection
        message = f"cannot reach the API: {'; '.join(faults)}"
        if untrusted == len(faults):
            hint = clock_hint or "check the address, and log in with this cluster's CA (--ca FILE)"
            raise Untrusted(message, hint + _public_url_hint(self._endpoints[0], self._ca))
        raise Unreachable(message, "check the address, and that the control plane is running")

    def _connect(self, endpoint: Endpoint) -> http.client.HTTPSConnection:
        connection = ApiConnection(
            endpoint.host, endpoint.port, self._connect_timeout_s, self._tls, self._ca
        )
        try:
            connection.connect()
            _check_speaks_for_replica(connection)
        except BaseException:
            connection.close()
            raise
        return connection


def _check_streamed(target: str, response: http.client.HTTPResponse, kind: str) -> None:
    """Raise ApiProblem for an error response, UnexpectedAnswer for another content type."""
    found = response.headers.get("content-type", "")
    if response.status >= HTTPStatus.BAD_REQUEST:
        answer = Response(response.status, _headers_of(response), response.read(LINE_BYTES_MAX))
        raise _refusal(answer, response.reason)
    if not found.startswith(kind):
        path = target.partition("?")[0]
        raise UnexpectedAnswer(f"{path} sent {found!r} instead of {kind}")


def _until_broken(pieces: Iterator[bytes], host: str) -> Iterator[bytes]:
    """Yield the pieces, and raise Unreachable if the connection breaks."""
    try:
        yield from pieces
    except (OSError, http.client.HTTPException) as error:
        raise _lost("GET", host, error) from error


def _lines(response: http.client.HTTPResponse) -> Iterator[bytes]:
    while line := response.readline(LINE_BYTES_MAX + 1):
        if len(line) > LINE_BYTES_MAX:
            raise UnexpectedAnswer(f"a line of the stream is longer than {LINE_BYTES_MAX} bytes")
        yield line.rstrip(b"\r\n")


def _public_url_hint(endpoint: Endpoint, ca_pem: str) -> str:
    """Return the remedy for a DNS name, which may have the cluster's public certificate."""
    if ":" in endpoint.host or endpoint.host.replace(".", "").isdecimal():
        return ""
    if ca_pem:
        return (
            "; if this is the public URL with its own certificate, log in again without --ca and "
            f"NOVACRON_CA: novacron login --endpoint {endpoint.url}"
        )
    return "; if the public certificate is expired or removed, use --ca and a replica's address"


def _tls_context(ca_pem: str) -> ssl.SSLContext:
    try:
        return client_tls.trusting(ca_pem=ca_pem or None)
    except (ssl.SSLError, ValueError) as error:
        raise NotLoggedIn(
            f"the CA certificate is not valid PEM: {error}", "log in again with --ca FILE"
        ) from error


def _check_speaks_for_replica(connection: http.client.HTTPSConnection) -> None:
    """Refuse a node's certificate: the same CA issued it, and it is valid for the loopback too.

    A certificate without a NovaCron identity passes: it may belong to a proxy.
    """
    assert isinstance(connection.sock, ssl.SSLSocket), "HTTPS connects with TLS"
    names: Mapping[str, object] = connection.sock.getpeercert() or {}
    alternatives = names.get("subjectAltName", ())
    assert isinstance(alternatives, tuple), "the type that the ssl module documents"
    for kind, value in alternatives:
        if kind != "URI" or not value.startswith(f"{SCHEME}://"):
            continue
        try:
            identity = parse_identity(value)
        except Unauthenticated as error:
            raise ssl.SSLCertVerificationError(str(error)) from error
        if identity.role is not ProcessRole.REPLICA:
            raise ssl.SSLCertVerificationError(
                f"the certificate belongs to {identity}, not to a replica"
            )


def _headers_of(response: http.client.HTTPResponse) -> dict[str, str]:
    return {name.lower(): value for name, value in response.getheaders()}


def _refusal(answer: Response, reason: str) -> ApiProblem:
    """Return the error for a response with a status of 400 or above."""
    problem, trace = _problem(answer, reason), _trace_in(answer.headers.get("traceparent", ""))
    if problem.code != TooManyRequests.code:
        return ApiProblem(problem, trace=trace)
    header = answer.headers.get("retry-after", "")[:9]
    after_s = int(header) if header.isdecimal() else 1
    return OverLimit(problem, min(max(after_s, 1), RETRY_AFTER_MAX_S), trace)


def _problem(answer: Response, reason: str) -> Problem:
    """Return the response's problem, or build one if a proxy sent another body."""
    if "problem+json" in answer.headers.get("content-type", ""):
        try:
            problem = msgspec.json.decode(answer.body, type=Problem)
        except msgspec.DecodeError:
            problem = Problem()
        if problem.status == answer.status:
            return problem
    text = answer.body[:200].decode("utf-8", "replace").strip()
    return Problem(title=reason or "the request failed", status=answer.status, detail=text)


def _trace_in(traceparent: str) -> str:
    """Return the trace id in a response's header; replicas of release 0.4 send none."""
    return "".join(traceparent.split("-")[1:2])


def _is_temporary(error: CliError) -> bool:
    if isinstance(error, OverLimit):
        return False  # It has been waited for already.
    if isinstance(error, ApiProblem):
        if error.problem.code == SourceUnreachable.code:
            return False  # No election explains it, and each attempt can take most of a minute.
        return error.problem.retryable or error.problem.status in {502, 503, 504}
    return not isinstance(error, Untrusted)


def _lost(method: str, host: str, error: Exception) -> Unreachable:
    message = f"the connection to {host} was lost: {_reason(error)}"
    if method == "GET":
        return Unreachable(message)
    return Interrupted(
        f"{message}; the change may or may not have been made",
        "check whether the change was made before you retry",
    )


def _reason(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not trusted: {getattr(error, 'verify_message', error)}"
    if isinstance(error, TimeoutError):
        return "timed out"
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


def _with_query(path: str, query: Query) -> str:
    return f"{path}?{urlencode(query)}" if query else path
