"""Sends a command's requests through the SDK's transport, and raises its errors as the CLI's."""

from __future__ import annotations

import contextlib
import http.client
import random
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar
from urllib.parse import quote

import msgspec

from controlplane.cli.core.context import ClientContext, parse_endpoint
from controlplane.cli.core.errors import CliError, NotLoggedIn, Untrusted, from_sdk
from controlplane.cli.core.output import printable
from controlplane.cli.core.terminal import Terminal
from controlplane.cli.core.views import Listing
from sdk import replicas, transport
from sdk.connection import Endpoint
from sdk.errors import ClientError, InvalidArgument
from sdk.event_stream import Frame
from sdk.transport import BYTES, Page, Transport
from shared.runtime.timeouts import TIMEOUT_FACTOR

BASE = transport.BASE
CONNECT_TIMEOUT_S = transport.CONNECT_TIMEOUT_S * TIMEOUT_FACTOR
ANSWER_TIMEOUT_S = transport.RESPONSE_TIMEOUT_S * TIMEOUT_FACTOR

T = TypeVar("T")
Query = tuple[tuple[str, str | int], ...]


class Response(replicas.Response, frozen=True):
    def decode(self, kind: type[T]) -> T:
        return decode(self.body, kind)


def decode(body: bytes | msgspec.Raw, kind: type[T]) -> T:
    """Decode a response as a view. Raises UnexpectedAnswer."""
    try:
        return replicas.decode(body, kind)
    except ClientError as error:
        error.hint = "compare `novacron version` with `novacron cluster status`"
        raise from_sdk(error) from error


def path_of(collection: str, *names: str) -> str:
    """Return an API path with each name quoted, so that a name cannot select another route."""
    return "/".join((f"{BASE}/{collection}", *(quote(name, safe="") for name in names)))


class Client:
    """Sends requests to the first replica of a context that answers; paths begin at the root.

    ``token`` returns the token for each request; by default it is the context's. ``traceparent`` is
    sent with each request; clients of one command share it. ``written`` has the bodies of the
    responses to its changes. Methods raise ApiProblem, Unreachable and UnexpectedAnswer.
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
        urls = [parse_endpoint(url).url for url in context.endpoints]
        try:
            self.transport = Transport(
                urls,
                token or context.token,
                ca_pem=context.ca,
                tenant=context.tenant,
                traceparent=traceparent,
                connect_timeout_s=connect_timeout_s or CONNECT_TIMEOUT_S,
                response_timeout_s=ANSWER_TIMEOUT_S,
                notify=lambda text: terminal.tell(printable(text)),
                clock=terminal,
                rng=rng,
            )
        except InvalidArgument as error:
            raise NotLoggedIn(error.message, "log in again with --ca FILE") from error
        self.traceparent = self.transport.traceparent
        self.written: list[bytes] = []
        self._ca = context.ca

    @property
    def address(self) -> str:
        """The URL of the replica that answered last."""
        return self.transport.replicas.preferred.url

    def continue_after(self, answer: Response) -> None:
        """Have each replica answer with at least the state of an earlier answer."""
        self.transport.continue_after(answer)

    def close(self) -> None:
        self.transport.close()

    def get(self, path: str, query: Query = (), extra_timeout_s: float = 0.0) -> Response:
        """Send a GET; repeat it for a while if no replica answers or the error is retryable."""
        with self.cli_errors():
            response = self.transport.request(
                "GET", path, query=query, base="", extra_timeout_s=extra_timeout_s
            )
        return _own(response)

    def get_once(self, path: str) -> Response:
        """Send a GET without repeating it after a failure; it only waits for the rate limit."""
        with self.cli_errors():
            return _own(self.transport.request("GET", path, base="", attempts=1))

    def get_as(self, kind: type[T], path: str, query: Query = ()) -> T:
        return self.get(path, query).decode(kind)

    def pages(self, path: str, query: Query = ()) -> Iterator[Page[msgspec.Raw]]:
        """Fetch a list page by page; all pages show the same revision."""
        with self.cli_errors():
            yield from self.transport.pages(path, query, base="")

    def collect(self, path: str, query: Query = (), at_most: int | None = None) -> Listing:
        """Fetch a whole list, or its first ``at_most`` items, without decoding them."""
        with self.cli_errors():
            page = self.transport.collect(path, query, at_most, base="")
        return Listing(page.items, page.revision)

    def follow(self, query: Query, since: str) -> Iterator[Frame]:
        """Yield the frames of the event stream after ``since``, until Ctrl-C."""
        with self.cli_errors():
            yield from self.transport.follow(query, since)

    @contextlib.contextmanager
    def download(self, path: str, kind: str = BYTES) -> Iterator[Iterator[bytes]]:
        """Yield a response of any size in pieces; ``kind`` is how its content type must begin."""

        def pieces() -> Iterator[bytes]:
            with self.cli_errors():
                yield from stream.pieces()

        with self.cli_errors(), self.transport.download(path, (), kind, base="") as stream:
            yield pieces()

    def connect_to(self, url: str) -> http.client.HTTPSConnection:
        """Return a new connection to the replica at ``url``."""
        with self.cli_errors():
            return self.transport.replicas.connect_to(url)

    def post(
        self,
        path: str,
        body: object = None,
        query: Query = (),
        extra_timeout_s: float = 0.0,
        *,
        key: str = "",
        if_match: str = "",
    ) -> Response:
        encoded = msgspec.json.encode({} if body is None else body)
        return self.write(
            "POST", path, encoded, extra_timeout_s, key=key, query=query, if_match=if_match
        )

    def delete(self, path: str, query: Query = ()) -> Response:
        return self.write("DELETE", path, None, query=query)

    def patch(self, path: str, body: object, query: Query = ()) -> Response:
        return self.write("PATCH", path, msgspec.json.encode(body), query=query)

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
        query: Query = (),
        if_match: str = "",
    ) -> Response:
        """Send a change that is made only once; ``key`` is by default a new idempotency key."""
        with self.cli_errors():
            response = self.transport.request(
                method,
                path,
                query=query,
                body=body,
                key=key,
                if_match=if_match,
                base="",
                extra_timeout_s=extra_timeout_s,
            )
        self.written.append(response.body)
        return _own(response)

    def upload(self, path: str, query: Query, pieces: Iterable[bytes], size_bytes: int) -> Response:
        """Send ``pieces`` once."""
        with self.cli_errors():
            return _own(self.transport.upload(path, query, pieces, size_bytes, base=""))

    @contextlib.contextmanager
    def cli_errors(self) -> Iterator[None]:
        """Raise the SDK's errors in the block as those of the CLI."""
        try:
            yield
        except ClientError as error:
            raise self.explain(error) from error

    def explain(self, error: ClientError) -> CliError:
        """Return an error of this client's transport as that of the CLI."""
        explained = from_sdk(error)
        if isinstance(explained, Untrusted):
            explained.hint += _public_url_hint(self.transport.replicas.preferred, self._ca)
        return explained


def _own(response: replicas.Response) -> Response:
    return Response(response.status, response.headers, response.body)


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
