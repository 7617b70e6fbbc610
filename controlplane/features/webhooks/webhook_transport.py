"""Posts messages to webhooks over connections that stay open.

The URL is checked before the first message, the address for each connection. Redirects are never
followed. No reason has the URL's path or a part of an answer. Those of a tenant's webhook also name
no address that a name led to, and nothing of the replicas' configuration.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import ssl
from collections.abc import Sequence
from http import HTTPStatus

from controlplane.features.alerts.settings import AlertSettings
from controlplane.features.alerts.webhook import (
    CONNECT_LIMIT_S,
    TIME_LIMIT_S,
    WebhookRefused,
    allowed_origin,
    message_headers,
    parse_url,
    pause_after,
    target_of,
)
from controlplane.features.webhooks.lookups import NameLookups, Resolver, system_resolver
from controlplane.features.webhooks.port import Hosts, NotDelivered
from controlplane.http_client import (
    Connection,
    HttpAnswer,
    HttpUrl,
    connect,
    is_usable,
    request_bytes,
    tls_trusting,
)
from shared.errors import Disconnected, SourceFailed
from shared.runtime.clock import Clock
from shared.text.units import KIB

# As many as a webhook has messages under way.
KEPT_MAX = 8
# Firewalls forget idle connections without telling either end.
IDLE_S = 30.0
# The status decides. The body is read only to use the connection again, which is not worth more.
# Head, framing and trailers count: in tiny pieces, this much takes a millisecond to parse.
ANSWER_BYTES_MAX = 32 * KIB
BODY_LIMIT_S = 1.0
# Between the starts of two TLS handshakes. Each takes milliseconds of the event loop, and a new
# leader begins up to eight for each webhook: all at once, they would hold up commits for seconds.
HANDSHAKE_GAP_S = 0.005
_LABELS = re.compile(r"([a-z0-9_-]+\.)+")


class HttpWebhooks:
    """Implements ``WebhookTransport``. Raises ConfigInvalid if the file of CAs cannot be read."""

    def __init__(
        self, settings: AlertSettings, clock: Clock, resolver: Resolver = system_resolver
    ) -> None:
        self._settings = settings
        self._tls = tls_trusting(settings.ca, "/alerts/ca", "of alerts")
        self._lookups = NameLookups(resolver)
        self._handshakes = asyncio.Lock()
        self.clock = clock

    def url_fault(self, url: str, hosts: Hosts) -> str:
        try:
            self.target(url, hosts)
        except WebhookRefused as refused:
            return str(refused)
        return ""

    def line(self, url: str, hosts: Hosts) -> HttpConnection:
        return HttpConnection(self, url, hosts)

    def target(self, url: str, hosts: Hosts) -> HttpUrl:
        """Parse a URL. Raises WebhookRefused unless its host is allowed."""
        if hosts is None:
            return target_of(url, self._settings)
        target = parse_url(url)
        names = [name for name, port in map(allowed_origin, hosts) if port == target.port]
        is_named = target.host in names and not target.host.startswith("*")
        # Whoever has a name below a star can lead it anywhere: only a certificate rules that out.
        if target.scheme == "http" and not (is_named and self._settings.allow_http):
            raise WebhookRefused(
                f"must be an https URL: a cluster-admin has not allowed http to {target.origin}"
            )
        if not is_named and not any(_is_below(target.host, name) for name in names):
            raise WebhookRefused(
                f"leads to {target.origin}, which tenants' webhooks may not reach: ask a "
                "cluster-admin to add it to the hosts of `novacron cluster settings --webhook-host`"
            )
        return target

    async def connect(self, target: HttpUrl, *, is_tenants: bool) -> Connection:
        """Return a new connection to an address that has passed the check. Raises NotDelivered."""
        try:
            addresses = await self._lookups.addresses(target.host)
        except OSError as error:
            why = error.strerror or error
            raise NotDelivered(f"the name {target.host} cannot be looked up: {why}") from error
        usable = [address for address in addresses if is_usable(target.host, address)]
        if not usable:
            raise NotDelivered(
                f"the name {target.host} leads to an address to which webhooks may not be sent"
                if is_tenants
                else f"the name {target.host} means {', '.join(addresses)}, an address that only "
                "the replica's machine or its network segment has: use that address in the URL, "
                "and in hosts of [alerts], if it is meant"
            )
        if target.scheme == "https":
            async with self._handshakes:
                await asyncio.sleep(HANDSHAKE_GAP_S)
        try:
            return await connect(target, usable, self._tls, CONNECT_LIMIT_S)
        except ssl.SSLCertVerificationError as error:
            remedy = (
                "give the receiver a valid one, or ask a cluster-admin to trust its CA"
                if is_tenants
                else "give the receiver a valid one, or name the file with its CA as ca in "
                "[alerts] of the replicas' configuration"
            )
            why = f"the certificate of {target.origin} is not trusted ({error.verify_message})"
            raise NotDelivered(f"{why}: {remedy}") from error
        except OSError as error:
            raise NotDelivered(f"{target.origin} cannot be reached: {_cause(error)}") from error


class HttpConnection:
    """Implements ``WebhookConnection``."""

    def __init__(self, wire: HttpWebhooks, url: str, hosts: Hosts) -> None:
        self._transport = wire
        self._url = url
        self._allowed = hosts
        self._target: HttpUrl | None = None
        # Each with the timer that closes it. The newest is used first, so that spare ones end.
        self._kept: dict[Connection, asyncio.TimerHandle] = {}
        self._is_closed = False

    async def post(self, keys: Sequence[bytes], message_id: str, body: bytes) -> None:
        target = self._allowed_target()
        headers = message_headers(target, keys, message_id, self._transport.clock.now(), body)
        request = request_bytes(f"POST {target.target}", headers, body)
        end_s = asyncio.get_running_loop().time() + TIME_LIMIT_S
        answer = await self._on_kept(target, request, end_s)
        self._check(target, answer or await self._on_new(target, request, end_s))

    async def probe(self) -> None:
        end_s = asyncio.get_running_loop().time() + TIME_LIMIT_S
        _, writer = await self._connect(self._allowed_target(), end_s)
        writer.transport.abort()

    def close(self) -> None:
        self._is_closed = True
        for connection in list(self._kept):
            self._drop(connection)

    def _allowed_target(self) -> HttpUrl:
        try:
            self._target = self._target or self._transport.target(self._url, self._allowed)
        except WebhookRefused as refused:
            raise NotDelivered(f"the URL is not allowed ({refused})") from refused
        return self._target

    async def _connect(self, target: HttpUrl, end_s: float) -> Connection:
        try:
            async with asyncio.timeout_at(end_s):
                return await self._transport.connect(target, is_tenants=self._allowed is not None)
        except TimeoutError:
            why = f"{target.origin} cannot be reached within {TIME_LIMIT_S:g} s"
            raise NotDelivered(why) from None

    async def _on_kept(self, target: HttpUrl, request: bytes, end_s: float) -> HttpAnswer | None:
        """Return the answer; None without a kept connection that the receiver still serves."""
        if not self._kept:
            return None
        connection, timer = self._kept.popitem()
        timer.cancel()
        try:
            answer = await self._exchange(target, connection, request, end_s, is_kept=True)
        except Disconnected:
            return None
        # Some servers say so when they close an idle connection.
        return None if answer.status == HTTPStatus.REQUEST_TIMEOUT else answer

    async def _on_new(self, target: HttpUrl, request: bytes, end_s: float) -> HttpAnswer:
        connection = await self._connect(target, end_s)
        try:
            return await self._exchange(target, connection, request, end_s, is_kept=False)
        except Disconnected as error:
            why = f"{target.origin} has closed the connection without an answer"
            raise NotDelivered(why, is_reached=True) from error

    async def _exchange(
        self,
        target: HttpUrl,
        connection: Connection,
        request: bytes,
        end_s: float,
        *,
        is_kept: bool,
    ) -> HttpAnswer:
        """Return the answer, and keep or close the connection.

        Raises NotDelivered, Disconnected.
        """
        reader, writer = connection
        answer, is_reusable = HttpAnswer(reader, ANSWER_BYTES_MAX), False
        try:
            if is_kept and not await _is_quiet(reader):
                raise Disconnected("the receiver has ended the connection")
            writer.write(request)
            async with asyncio.timeout_at(end_s):
                await answer.read_head()
            is_reusable = answer.keeps_open and await _read_body(answer)
        except TimeoutError:
            why = f"{target.origin} has not answered within {TIME_LIMIT_S:g} s"
            raise NotDelivered(why, is_reached=True) from None
        except SourceFailed as error:
            # A valid head counts, whatever follows it.
            if answer.status < HTTPStatus.OK:
                why = f"the answer of {target.origin} is not valid HTTP, or its head is too large"
                raise NotDelivered(why, is_reached=True) from error
        finally:
            if is_reusable and not self._is_closed and len(self._kept) < KEPT_MAX:
                loop = asyncio.get_running_loop()
                self._kept[connection] = loop.call_later(IDLE_S, self._drop, connection)
            else:
                writer.transport.abort()
        return answer

    def _drop(self, connection: Connection) -> None:
        self._kept.pop(connection).cancel()
        connection[1].transport.abort()

    def _check(self, target: HttpUrl, answer: HttpAnswer) -> None:
        """Raise NotDelivered unless the receiver has taken the message."""
        status = answer.status
        if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
            return
        if status == HTTPStatus.GONE:
            raise NotDelivered(
                f"{target.origin} wants no more messages (status 410): delete the webhook, or mend "
                "the receiver and test the webhook",
                status=status,
                is_gone=True,
            )
        why = f"{target.origin} answered with status {status}"
        if HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST:
            why += ", a redirect, which is not followed: create the webhook with the final URL"
        raise NotDelivered(
            why, status=status, pause_s=pause_after(answer, self._transport.clock.now())
        )


def _is_below(host: str, name: str) -> bool:
    """Return whether a name such as ``*.example.com`` stands for a host."""
    domain = name.removeprefix("*.")
    is_within = domain != name and host.endswith(domain)
    return is_within and _LABELS.fullmatch(host.removesuffix(domain)) is not None


def _cause(error: OSError) -> str:
    """Return why a connection has failed; the error's own text may have the address."""
    if isinstance(error, ssl.SSLError):
        return f"TLS has failed ({error.reason})"
    if isinstance(error, TimeoutError):
        return "it does not answer"
    return os.strerror(error.errno).lower() if error.errno else "it has closed the connection"


async def _is_quiet(reader: asyncio.StreamReader) -> bool:
    """Return whether nothing has come since the last answer, not even the connection's end."""
    try:
        async with asyncio.timeout(0):
            await reader.read(1)
    except OSError as error:
        return isinstance(error, TimeoutError) and error.errno is None
    return False


async def _read_body(answer: HttpAnswer) -> bool:
    """Discard an answer's body; return whether it has ended within the limits."""
    try:
        async with asyncio.timeout(BODY_LIMIT_S), contextlib.aclosing(answer.body()) as parts:
            async for _ in parts:
                pass
    except (TimeoutError, Disconnected, SourceFailed):
        return False
    return True
