"""Sends requests to the API, with retries, failover, paging and waiting, but without its types.

Each write has an idempotency key and is repeated with the same key, so that the control plane makes
the change only once. A write whose route ignores keys is repeated only if it has changed nothing.
"""

from __future__ import annotations

import math
import random
import re
import secrets
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Any, Generic, TypeVar
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Struct

from . import event_stream, retries
from .errors import (
    ApiError,
    ClientError,
    InvalidArgument,
    OperationFailed,
    OutcomeUnknown,
    Problem,
    RateLimited,
    UnexpectedResponse,
    Unreachable,
    UnsupportedServer,
    WaitTimeout,
)
from .event_stream import Frame
from .replicas import ConnectionLost, Replicas, Response, Stream
from .route_facts import PREVIOUS_RELEASE, VERSION

__all__ = ["BASE", "Page", "Query", "Response", "Transport"]

BASE = "/api/v1"
ALL_CELLS = "*"
JSON = "application/json"
BYTES = "application/octet-stream"
CONNECT_TIMEOUT_S = 5.0
# Longer than the API takes for any request; the wait time of a long poll is added.
RESPONSE_TIMEOUT_S = 30.0
# A replica writes an upload to disk and checks it before it responds. It also converts a container
# image, possibly after waiting for the conversion of others.
UPLOAD_TIMEOUT_S = 1800.0
PAGE_LIMIT = 500
# 500 pages are 250,000 objects, more than twice what a cluster is built for.
PAGES_MAX = 500
# After so many attempts the list changes faster than the client can read it.
WALKS_MAX = 3
# One long poll; well below the minute after which proxies close a silent connection.
POLL_S = 20
# Minimum time between two polls, for responses that come back at once.
POLL_PERIOD_MIN_S = 0.5
# An election or a replica's restart takes less than this; the API may not respond meanwhile.
PATIENCE_S = 60.0
# Refusals of the sender, which say nothing about an earlier attempt of the same write.
BEFORE_THE_KEY = frozenset({401, 403, 429})

T = TypeVar("T")
Query = Sequence[tuple[str, str | int]]


class Page(Struct, Generic[T], frozen=True):
    """One page of a list; ``Page[msgspec.Raw]`` leaves the items undecoded."""

    items: tuple[T, ...]
    next_cursor: str | None = None
    revision: str = ""


class _Versioned(Struct, frozen=True):
    version: str


class _Document(Struct, frozen=True):
    info: _Versioned


def new_key() -> str:
    """Return a new idempotency key."""
    return secrets.token_hex(16)


def new_traceparent() -> str:
    """Return the header that ties all requests of a task together, for the replicas' logs."""
    return f"00-{secrets.token_hex(16)}-{secrets.token_hex(8)}-00"


class Transport:
    """Sends requests to the first replica that responds. Several threads may share it.

    ``token`` may be a function, which is called for each request. ``ca_pem`` is the only CA that is
    trusted; without it those of the system are. ``notify`` is told about retries. Paths are below
    ``base``, and ``tenant`` of a method overrides the transport's. ``cell`` names another cell of
    the federation whose hub the endpoints are; ``*`` is all of them.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        token: str | Callable[[], str] = "",
        *,
        ca_pem: str = "",
        tenant: str = "",
        cell: str = "",
        traceparent: str = "",
        connect_timeout_s: float = CONNECT_TIMEOUT_S,
        response_timeout_s: float = RESPONSE_TIMEOUT_S,
        notify: Callable[[str], None] = lambda _: None,
        clock: retries.Clock | None = None,
        rng: random.Random | None = None,
    ) -> None:
        self.replicas = Replicas(endpoints, ca_pem, connect_timeout_s)
        self.tenant = tenant
        self.cell = cell
        self.traceparent = traceparent or new_traceparent()
        self._token = token
        self._response_timeout_s = response_timeout_s
        self._notify = notify
        self._clock = clock or retries.SystemClock()
        self._rng = rng or random.Random()
        self._lock = threading.Lock()
        self._token_lock = threading.RLock()
        self._revision = ""
        # Of the last other cell that has responded, as ``CELL_ID:REVISION``.
        self._cell_revision = ""
        self._cell_id = ""
        self._reported: set[str] = set()

    @property
    def revision(self) -> str:
        """The latest revision of the cluster, or of its ``cell``, in any response so far."""
        cell_id, _, revision = self._cell_revision.partition(":")
        return revision if self._cell_id and cell_id == self._cell_id else self._revision

    def cell_id(self) -> str:
        """Return the id of the one ``cell``; empty without one. Raises as ``request``.

        Raises UnsupportedServer for a release that would ignore the cell, and act on itself.
        """
        if self.cell not in ("", ALL_CELLS) and not self._cell_id:
            response = self._request("GET", f"{BASE}/me", None, "", {})
            if "x-novacron-cell" not in response.headers:
                version = self.server_version()
                raise UnsupportedServer(
                    f"the cluster runs NovaCron {version}, which cannot reach the cell {self.cell}",
                    "use the endpoints of the federation's hub",
                    version,
                )
            self._cell_id = response.headers["x-novacron-cell"]
        return self._cell_id

    def close(self) -> None:
        """Close the idle connections; a later request opens a new one."""
        self.replicas.close()

    def continue_after(self, response: Response) -> None:
        """Have each replica respond with at least the state of an earlier response."""
        revision = response.headers.get("x-novacron-revision")
        cell_id, _, of_cell = response.headers.get("x-novacron-cell-revision", "").partition(":")
        with self._lock:
            if revision and _numbers(revision) >= _numbers(self._revision):
                self._revision = revision
            known_id, _, known = self._cell_revision.partition(":")
            if of_cell and (cell_id != known_id or _numbers(of_cell) >= _numbers(known)):
                self._cell_revision = f"{cell_id}:{of_cell}"

    def continue_from(self, revision: str) -> None:
        """Have each replica respond with at least a ``revision`` of an earlier transport."""
        headers = {"x-novacron-revision": revision}
        if self.cell_id() and self._cell_revision.startswith(self._cell_id):
            headers = {"x-novacron-cell-revision": f"{self._cell_id}:{revision}"}
        self.continue_after(Response(200, headers, b""))

    def request(
        self,
        method: str,
        path: str,
        *,
        query: Query = (),
        body: object = None,
        key: str = "",
        if_match: str = "",
        tenant: str | None = None,
        base: str = BASE,
        media_type: str = JSON,
        extra_timeout_s: float = 0.0,
        attempts: int = retries.ATTEMPTS,
    ) -> Response:
        """Send a request, and repeat it for a while if that is safe and may help.

        ``body`` is anything that msgspec encodes; bytes are sent as they are. ``key`` is a write's
        idempotency key, by default a new one. Raises ApiError, Unreachable, OutcomeUnknown.
        """
        target = _target(base, path, query)
        data = body if body is None or isinstance(body, bytes) else msgspec.json.encode(body)
        more = {"If-Match": if_match}
        if method != "GET":
            more["Idempotency-Key"] = key or new_key()
        if data is not None:
            more["Content-Type"] = media_type
        self.cell_id()
        return self._request(method, target, data, tenant, more, extra_timeout_s, attempts)

    def _request(
        self,
        method: str,
        target: str,
        data: bytes | None,
        tenant: str | None,
        more: dict[str, str],
        extra_timeout_s: float = 0.0,
        attempts: int = retries.ATTEMPTS,
    ) -> Response:
        is_write, is_repeatable = method != "GET", retries.is_repeatable(method, target)
        key = more.get("Idempotency-Key", "")
        timeout_s = self._response_timeout_s + extra_timeout_s

        def send() -> Response:
            headers = self._headers(tenant, more)
            response = self.replicas.exchange(
                method, target, data, headers, timeout_s, reuse=is_repeatable
            )
            self.continue_after(response)
            return response

        delays = retries.delays(self._rng)
        is_open = False
        for attempt in range(1, attempts + 1):
            try:
                return self._within_limit(send)
            except (Unreachable, ApiError) as error:
                is_open = is_open or (is_write and retries.leaves_outcome_open(error))
                gives_up = not is_repeatable if is_open else retries.is_cell_away(error)
                is_last = attempt == attempts or gives_up
                if is_last or not retries.is_temporary(error):
                    if is_open and not _is_verdict(error):
                        raise OutcomeUnknown(error.message, key if is_repeatable else "") from error
                    raise
                if attempt == 1:
                    self._notify(f"{error.message}; retrying")
            self._clock.sleep(next(delays))
        raise AssertionError("the last attempt returns or raises")

    def pages(
        self, path: str, query: Query = (), *, tenant: str | None = None, base: str = BASE
    ) -> Iterator[Page[msgspec.Raw]]:
        """Fetch a list page by page; all pages show the same revision."""
        cursor: Query = ()
        for _ in range(PAGES_MAX):
            asked = (*query, ("limit", PAGE_LIMIT), *cursor)
            response = self.request("GET", path, query=asked, tenant=tenant, base=base)
            page = response.decode(Page[msgspec.Raw])
            yield page
            if page.next_cursor is None:
                return
            cursor = (("cursor", page.next_cursor),)
        raise UnexpectedResponse(f"{path} has more than {PAGES_MAX} pages")

    def collect(
        self,
        path: str,
        query: Query = (),
        at_most: int | None = None,
        *,
        tenant: str | None = None,
        base: str = BASE,
    ) -> Page[msgspec.Raw]:
        """Fetch a whole list, or its first ``at_most`` items, as one page.

        Starts again if the control plane has discarded the list's revision meanwhile.
        """
        for _ in range(WALKS_MAX - 1):
            try:
                return _joined(self.pages(path, query, tenant=tenant, base=base), at_most)
            except ApiError as error:
                if error.problem.code != "cursor_expired":
                    raise
        return _joined(self.pages(path, query, tenant=tenant, base=base), at_most)

    def items(
        self, path: str, query: Query = (), *, tenant: str | None = None
    ) -> list[msgspec.Raw]:
        """Return all items of a list, undecoded."""
        return list(self.collect(path, query, tenant=tenant).items)

    def wait(
        self,
        operation_id: str,
        timeout_s: float | None = None,
        *,
        tenant: str | None = None,
        phase: str = "",
    ) -> dict[str, Any]:
        """Return an operation as JSON when it has succeeded, or is in the given ``phase``.

        Raises OperationFailed, WaitTimeout; Unreachable or ApiError after a minute without a
        replica.
        """
        path = f"/operations/{quote(operation_id, safe='')}"
        responded_at_s = self._clock.monotonic_s()
        until_s = math.inf if timeout_s is None else responded_at_s + timeout_s
        waits = ""
        while True:
            began_at_s = self._clock.monotonic_s()
            # A long poll ends only with the operation.
            wait_s = 0 if phase else math.ceil(min(POLL_S, max(0.0, until_s - began_at_s)))
            try:
                operation = self.request(
                    "GET",
                    path,
                    query=(("wait", wait_s),) if wait_s else (),
                    tenant=tenant,
                    extra_timeout_s=wait_s,
                    attempts=1,
                ).decode(dict[str, Any])
            except (Unreachable, ApiError) as error:
                if not retries.is_temporary(error) or began_at_s > responded_at_s + PATIENCE_S:
                    raise
                waits = error.message
            else:
                if has_succeeded(operation) or (phase and operation.get("phase") == phase):
                    return operation
                responded_at_s, waits = self._clock.monotonic_s(), operation.get("waits") or ""
            if self._clock.monotonic_s() >= until_s:
                message = f"operation {operation_id} did not finish in time; it continues"
                raise WaitTimeout(f"{message}: {waits}" if waits else message, operation_id)
            if self._clock.monotonic_s() - began_at_s < POLL_PERIOD_MIN_S:
                self._clock.sleep(POLL_PERIOD_MIN_S)

    def follow(
        self, query: Query = (), since: str = "", *, tenant: str | None = None
    ) -> Generator[Frame, None, None]:
        """Yield the frames of the event stream after the id ``since``, without end.

        Each new stream begins after the last frame that the caller has processed, so a restart or
        an election neither skips nor repeats events. Raises errors that do not pass by waiting.
        """
        delays = retries.delays(self._rng)
        while True:
            more = {"Accept": event_stream.MEDIA_TYPE, "Last-Event-ID": since}
            target = _target(BASE, "/events", query)
            try:
                with self._open(target, event_stream.MEDIA_TYPE, tenant, more) as stream:
                    for frame in event_stream.frames(stream.lines()):
                        yield frame
                        since = frame.id or since
                        delays = retries.delays(self._rng)
            except (Unreachable, ApiError) as error:
                if not (retries.is_temporary(error) or isinstance(error, RateLimited)):
                    raise
                self._notify(f"{error.message}; retrying")
            self._clock.sleep(next(delays))

    def download(
        self,
        path: str,
        query: Query = (),
        media_type: str = BYTES,
        *,
        tenant: str | None = None,
        base: str = BASE,
        offset: int = 0,
        timeout_s: float = 0.0,
    ) -> Stream:
        """Open a response of any size, for a ``with`` block; ``media_type`` begins its type.

        ``offset`` asks for the bytes from there on; the stream's ``offset`` says where they begin.
        ``timeout_s`` replaces the usual limit of the wait for each byte.
        """
        more = {"Accept": f"{BYTES}, */*;q=0.5", "Range": f"bytes={offset}-" if offset else ""}
        return self._open(_target(base, path, query), media_type, tenant, more, timeout_s)

    def upload(
        self,
        path: str,
        query: Query,
        pieces: Iterable[bytes],
        size_bytes: int,
        *,
        tenant: str | None = None,
        base: str = BASE,
    ) -> Response:
        """Send ``pieces`` once, with PUT. Raises ApiError, Unreachable, OutcomeUnknown."""
        self.cell_id()
        headers = self._headers(tenant, {"Content-Type": BYTES, "Content-Length": str(size_bytes)})
        timeout_s = UPLOAD_TIMEOUT_S * max(1.0, self._response_timeout_s / RESPONSE_TIMEOUT_S)
        try:
            response = self.replicas.exchange(
                "PUT", _target(base, path, query), pieces, headers, timeout_s, reuse=False
            )
        except ConnectionLost as error:
            raise OutcomeUnknown(error.message) from error
        self.continue_after(response)
        return response

    def server_version(self) -> str:
        """Return the version of the replica that responds."""
        # Unlike /cluster, it needs no permission and no etcd.
        response = self._request("GET", f"{BASE}/openapi.json", None, None, {})
        return response.decode(_Document).info.version

    def check_version(self) -> str:
        """Return the server's version. Raises UnsupportedServer unless it is this or the last."""
        version = self.server_version()
        if release_of(version) not in (release_of(VERSION), release_of(PREVIOUS_RELEASE)):
            release = VERSION.rpartition(".")[0]
            raise UnsupportedServer(
                f"the cluster runs NovaCron {version}, and this client works with "
                f"{PREVIOUS_RELEASE} and {release}",
                "install the client of the cluster's release",
                version,
            )
        return version

    def _open(
        self,
        target: str,
        media_type: str,
        tenant: str | None,
        more: dict[str, str],
        timeout_s: float = 0.0,
    ) -> Stream:
        self.cell_id()
        return self._within_limit(
            lambda: self.replicas.open(target, self._headers(tenant, more), media_type, timeout_s)
        )

    def _within_limit(self, send: Callable[[], T]) -> T:
        """Send a request, and again while a rate limit or a backup's helper asks to wait."""
        until_s: dict[str, float] = {}
        while True:
            try:
                return send()
            except ApiError as error:
                code, limit_s, delay_s = error.problem.code, retries.HELPER_START_S, 1
                note = "waiting for the backup's helper to start"
                if isinstance(error, RateLimited):
                    limit_s, delay_s = retries.OVER_LIMIT_S, error.after_s
                    note = f"{error.message}; waiting"
                elif code != "helper_starting":
                    raise
                now_s = self._clock.monotonic_s()
                if now_s >= until_s.setdefault(code, now_s + limit_s):
                    raise
                if code not in self._reported:
                    self._reported.add(code)
                    self._notify(note)
                self._clock.sleep(delay_s)

    def _headers(self, tenant: str | None, more: dict[str, str]) -> dict[str, str]:
        with self._token_lock:  # A refresh token works once: only one thread may renew a login.
            token = self._token if isinstance(self._token, str) else self._token()
        headers = {
            "Accept": f"{JSON}, */*;q=0.5",
            "traceparent": self.traceparent,
            "Authorization": token and f"Bearer {token}",
            "X-Novacron-Tenant": self.tenant if tenant is None else tenant,
            "X-Novacron-Cell": self.cell,
            "X-Novacron-Min-Revision": self._revision,
            "X-Novacron-Min-Cell-Revision": self._cell_revision,
            **more,
        }
        for name, value in headers.items():
            # http.client's own error would show the value, which may be the token.
            if not (value.isascii() and value.isprintable()):
                raise InvalidArgument(f"the header {name} may contain only printable ASCII")
        return {name: value for name, value in headers.items() if value}


def has_succeeded(operation: dict[str, Any]) -> bool:
    """Return whether an operation has succeeded. Raises OperationFailed if it never will."""
    state = operation.get("state")
    if state in ("failed", "cancelled"):
        error = operation.get("error") or {"code": state, "detail": f"the operation was {state}"}
        problem = msgspec.convert(error, Problem)
        raise OperationFailed(problem, operation.get("id", ""), operation.get("trace") or "")
    return state == "succeeded"


def release_of(version: str) -> list[int]:
    """Return the major and minor number of a version."""
    return _numbers(version)[:2]


def _is_verdict(error: ClientError) -> bool:
    """Return whether the API has looked up a write's key and then refused the write for good."""
    return (
        isinstance(error, ApiError)
        and error.problem.status not in BEFORE_THE_KEY
        and not retries.is_temporary(error)
    )


def _joined(pages: Iterator[Page[msgspec.Raw]], at_most: int | None) -> Page[msgspec.Raw]:
    items: list[msgspec.Raw] = []
    revision = ""
    for page in pages:
        items += page.items
        revision = revision or page.revision
        if at_most is not None and len(items) >= at_most:
            break
    return Page(tuple(items[:at_most]), None, revision)


def _target(base: str, path: str, query: Query) -> str:
    return f"{base}{path}?{urlencode(query)}" if query else f"{base}{path}"


def _numbers(text: str) -> list[int]:
    """Return the parts of a revision or a version, for comparisons."""
    return [int(part) for part in re.findall("[0-9]{1,20}", text)]
