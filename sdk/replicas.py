"""Sends one request to the first replica that accepts a connection, and keeps idle connections."""

from __future__ import annotations

import http.client
import os
import ssl
import threading
from collections.abc import Iterable, Iterator, Sequence
from http import HTTPStatus
from typing import TypeVar

import msgspec
from msgspec import Struct

from .connection import (
    CONNECT_ERRORS,
    ApiConnection,
    Endpoint,
    parse_endpoint,
    read_body,
    reason_of,
    tls_context,
)
from .errors import (
    ApiError,
    InvalidArgument,
    Problem,
    RateLimited,
    UnexpectedResponse,
    Unreachable,
    Untrusted,
)

# A page of 500 objects is below 2 MiB; this limit stops an endless response.
RESPONSE_BYTES_MAX = 64 * 1024 * 1024
# An event is below 10 kB, and so is a problem.
LINE_BYTES_MAX = 1024 * 1024
PIECE_BYTES = 256 * 1024
# The API sends a keep-alive every 15 s.
STREAM_IDLE_TIMEOUT_S = 45.0
DISK_STREAM = "application/vnd.novacron.disks"
# An export cannot be resumed, and a replica waits five minutes for a slow node or vault.
DISKS_IDLE_TIMEOUT_S = 330.0
# A proxy may ask for hours; the API's own limit recovers within seconds.
RETRY_AFTER_MAX_S = 60

T = TypeVar("T")


class ConnectionLost(Unreachable):
    """The connection broke after the request may have been sent."""


class Response(Struct, frozen=True):
    """A successful response; the names of ``headers`` are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    def __repr__(self) -> str:
        return f"Response(status={self.status}, {len(self.body)} bytes)"  # It may hold a secret.

    def decode(self, kind: type[T]) -> T:
        return decode(self.body, kind)


def decode(body: bytes | msgspec.Raw, kind: type[T]) -> T:
    """Decode JSON. Raises UnexpectedResponse."""
    try:
        return msgspec.json.decode(body, type=kind)
    except msgspec.DecodeError as error:
        raise UnexpectedResponse(
            f"this version of novacron cannot read the response: {error}",
            "compare the versions of the client and the cluster",
        ) from error


class Stream:
    """A response that is still arriving. Reading raises Unreachable if it breaks or stalls."""

    def __init__(self, connection: ApiConnection, response: http.client.HTTPResponse) -> None:
        self._connection = connection
        self._response = response

    def __enter__(self) -> Stream:
        return self

    def __exit__(self, *_: object) -> None:
        self._response.close()
        self._connection.close()

    @property
    def offset(self) -> int:
        """The position of the first byte in the whole content; a proxy may ignore a range."""
        first = self._response.headers.get("content-range", "").partition("-")[0]
        return int(digits) if (digits := first.removeprefix("bytes ")).isdecimal() else 0

    def pieces(self) -> Iterator[bytes]:
        """Yield the body; of one that is cut short, also what has arrived of its last piece."""
        return self._until_broken(self._pieces())

    def _pieces(self) -> Iterator[bytes]:
        try:
            yield from iter(lambda: read_body(self._response, PIECE_BYTES), b"")
        except http.client.IncompleteRead as error:
            if error.partial:
                yield error.partial
            raise

    def lines(self) -> Iterator[bytes]:
        """Yield the lines without their line ends."""
        for line in self._until_broken(iter(self._line, b"")):
            if len(line) > LINE_BYTES_MAX:
                message = f"a line of the stream is longer than {LINE_BYTES_MAX} bytes"
                raise UnexpectedResponse(message)
            yield line.rstrip(b"\r\n")

    def _line(self) -> bytes:
        return self._response.readline(LINE_BYTES_MAX + 1)

    def _until_broken(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        try:
            yield from pieces
        except (OSError, http.client.HTTPException) as error:
            raise _lost(self._connection, error) from error


class Replicas:
    """The endpoints of a cluster, in the order in which they are tried. Thread-safe."""

    def __init__(self, urls: Sequence[str], ca_pem: str, connect_timeout_s: float) -> None:
        if not urls:
            raise InvalidArgument("no endpoint is set", "specify https://NAME:8443")
        self._endpoints = [parse_endpoint(url) for url in urls]
        self._ca_pem = ca_pem
        self._tls = tls_context(ca_pem)
        self._connect_timeout_s = connect_timeout_s
        self._lock = threading.Lock()
        self._idle: list[ApiConnection] = []
        self._pid = os.getpid()

    @property
    def preferred(self) -> Endpoint:
        """The endpoint that is tried first: the one that responded last."""
        return self._endpoints[0]

    def close(self) -> None:
        with self._lock:
            idle, self._idle = self._idle, []
        for connection in idle:
            connection.close()

    def exchange(
        self,
        method: str,
        target: str,
        body: bytes | Iterable[bytes] | None,
        headers: dict[str, str],
        timeout_s: float,
        *,
        reuse: bool,
    ) -> Response:
        """Send a request once. Raises ApiError, Unreachable, UnexpectedResponse."""
        connection = (self._take_idle() if reuse else None) or self._connect_to_any()
        try:
            response = self._send(connection, method, target, body, headers, timeout_s)
            data = _read(connection, response, RESPONSE_BYTES_MAX + 1)
            if len(data) > RESPONSE_BYTES_MAX:
                raise UnexpectedResponse(f"the response is larger than {RESPONSE_BYTES_MAX} bytes")
        except BaseException:
            connection.close()
            raise
        with self._lock:
            self._idle.append(connection)
        if response.status >= HTTPStatus.BAD_REQUEST:
            raise _refusal(response, data)
        return Response(response.status, _headers_of(response), data)

    def open(
        self, target: str, headers: dict[str, str], media_type: str, timeout_s: float = 0.0
    ) -> Stream:
        """Send a GET on a connection of its own. Raises like ``exchange``."""
        usual_s = DISKS_IDLE_TIMEOUT_S if media_type == DISK_STREAM else STREAM_IDLE_TIMEOUT_S
        connection = self._connect_to_any()
        try:
            response = self._send(connection, "GET", target, None, headers, timeout_s or usual_s)
            if response.status >= HTTPStatus.BAD_REQUEST:
                raise _refusal(response, _read(connection, response, LINE_BYTES_MAX))
            found = response.headers.get("content-type", "")
            if not found.startswith(media_type):
                response.close()
                path = target.partition("?")[0]
                raise UnexpectedResponse(f"{path} sent {found!r} instead of {media_type}")
        except BaseException:
            connection.close()
            raise
        return Stream(connection, response)

    def connect_to(self, url: str) -> ApiConnection:
        """Return a new connection to the replica at ``url``. Raises Unreachable."""
        try:
            return self._connect(parse_endpoint(url))
        except CONNECT_ERRORS as error:
            raise Unreachable(f"cannot reach {url}: {reason_of(error)}") from error

    def _send(
        self,
        connection: ApiConnection,
        method: str,
        target: str,
        body: bytes | Iterable[bytes] | None,
        headers: dict[str, str],
        timeout_s: float,
    ) -> http.client.HTTPResponse:
        try:
            connection.sock.settimeout(timeout_s)
            connection.request(method, target, body, headers)
            response = connection.getresponse()
        except (OSError, http.client.HTTPException) as error:
            if isinstance(error, TimeoutError):
                self._try_last(connection)
            raise _lost(connection, error) from error
        if response.status == HTTPStatus.SERVICE_UNAVAILABLE:
            self._try_last(connection)
        return response

    def _try_last(self, connection: ApiConnection) -> None:
        """Send the next request to another replica: this one hangs, or may have lost etcd."""
        failed = Endpoint(connection.host, connection.port)
        with self._lock:
            self._endpoints = sorted(self._endpoints, key=lambda endpoint: endpoint == failed)

    def _take_idle(self) -> ApiConnection | None:
        if self._pid != os.getpid():
            # A forked process must not share its parent's TLS sessions.
            self._pid = os.getpid()
            self.close()
        with self._lock:
            while self._idle:
                connection = self._idle.pop()
                is_preferred = Endpoint(connection.host, connection.port) == self.preferred
                if is_preferred and connection.is_reusable():
                    return connection
                connection.close()
        return None

    def _connect_to_any(self) -> ApiConnection:
        """Trying the next endpoint is safe for every method: nothing has been sent yet."""
        faults = []
        verify_codes = []
        for endpoint in self._endpoints:
            try:
                connection = self._connect(endpoint)
            except CONNECT_ERRORS as error:
                faults.append(f"{endpoint.url}: {reason_of(error)}")
                if isinstance(error, ssl.SSLCertVerificationError):
                    verify_codes.append(getattr(error, "verify_code", 0))
                continue
            with self._lock:
                self._endpoints = sorted(self._endpoints, key=lambda other: other != endpoint)
            return connection
        message = f"cannot reach the API: {'; '.join(faults)}"
        if len(verify_codes) == len(faults):
            raise Untrusted(message, tuple(verify_codes))
        raise Unreachable(message, "check the address, and that the control plane is running")

    def _connect(self, endpoint: Endpoint) -> ApiConnection:
        connection = ApiConnection(
            endpoint.host, endpoint.port, self._connect_timeout_s, self._tls, self._ca_pem
        )
        try:
            connection.connect()
            connection.check_replica()
        except BaseException:
            connection.close()
            raise
        return connection


def _read(connection: ApiConnection, response: http.client.HTTPResponse, at_most: int) -> bytes:
    try:
        with response:
            return read_body(response, at_most)
    except (OSError, http.client.HTTPException) as error:
        raise _lost(connection, error) from error


def _lost(connection: ApiConnection, error: Exception) -> ConnectionLost:
    return ConnectionLost(f"the connection to {connection.host} was lost: {reason_of(error)}")


def _headers_of(response: http.client.HTTPResponse) -> dict[str, str]:
    return {name.lower(): value for name, value in response.getheaders()}


def _refusal(response: http.client.HTTPResponse, body: bytes) -> ApiError:
    """Return the error for a response with a status of 400 or above."""
    problem = _problem(response, body)
    trace = "".join(response.headers.get("traceparent", "").split("-")[1:2])
    if problem.code != "too_many_requests":
        return ApiError(problem, trace)
    header = response.headers.get("retry-after", "")[:9]
    after_s = int(header) if header.isdecimal() else 1
    return RateLimited(problem, min(max(after_s, 1), RETRY_AFTER_MAX_S), trace)


def _problem(response: http.client.HTTPResponse, body: bytes) -> Problem:
    """Return the response's problem, or build one if a proxy sent another body."""
    if "problem+json" in response.headers.get("content-type", ""):
        try:
            problem = msgspec.json.decode(body, type=Problem)
        except msgspec.DecodeError:
            problem = Problem()
        if problem.status == response.status:
            return problem
    text = body[:200].decode("utf-8", "replace").strip()
    title = response.reason or "the request failed"
    return Problem(title=title, status=response.status, detail=text)
