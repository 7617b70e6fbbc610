"""Sends every HTTP request to a provider: only to allowed hosts, without proxies or redirects.

Each request has a new connection. A failure to connect then proves that nothing was sent, which a
failure on a reused connection does not. Only requests that may be repeated reuse one.
"""

from __future__ import annotations

import http.client
import math
import re
from collections.abc import Callable, Iterable, Mapping
from urllib.parse import urlsplit

from msgspec import Struct

from shared.errors import CloudNotAsked, CloudThrottled, CloudUnreachable
from shared.runtime.clock import SystemClock
from shared.text.units import MIB
from shared.transport import client_tls

CONNECT_S = 10
READ_S = 60
# A page of 1,000 instances has about 6 MiB.
ANSWER_BYTES_MAX = 64 * MIB
MESSAGE_CHARACTERS_MAX = 500
REPLICA, VAULT = "replica", "vault"
_CONFIGURATIONS = {REPLICA: "every replica's configuration", VAULT: "its vault.toml"}
_PORTS = {"https": 443, "http": 80}
# Encoded authorization messages, ARNs, access key ids, AWS accounts, and Keystone's ids.
_PRIVATE = re.compile(
    r"(?<=Encoded authorization failure message: )\S+|arn:aws[\w-]*:[^\s\"']+"
    r"|\bA[KS]IA[A-Z0-9]{12,}|(?<![\w-])([0-9]{12}|[0-9a-f]{32})(?![\w-])"
)


class Reply(Struct, frozen=True):
    """The names of ``headers`` are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes


class NotConnected(CloudNotAsked):
    """Unlike a forbidden host or a failed login, this may pass by itself."""


class Transport:
    """``changing``: a request that may change something has been sent since ``begin``."""

    def __init__(
        self, origins: frozenset[tuple[str, int]], ca: str, allow_http: bool, caller: str = REPLICA
    ) -> None:
        self._origins, self._allow_http, self._caller = origins, allow_http, caller
        self._idle: dict[tuple[str, int], list[http.client.HTTPConnection]] = {}
        self._tls = client_tls.trusting()
        if ca:
            self._tls.load_verify_locations(ca)
        self.clock = SystemClock()
        self.begin(math.inf)

    def begin(self, send_by_s: float) -> None:
        """Begin a call, of which no request is sent after a time on the boot-time clock."""
        self._send_by_s, self.changing = send_by_s, False

    def check(self, *urls: str) -> None:
        """Raise CloudNotAsked, which names all missing hosts, unless the URLs may be called."""
        missing = {_entry(url): url for url in urls if _origin(url) not in self._origins}
        section = f"[clouds] of {_CONFIGURATIONS[self._caller]}"
        if missing:
            raise CloudNotAsked(
                f"this {self._caller} may not call {' and '.join(missing)}; "
                f"add to `hosts` in {section}: " + ", ".join(f'"{entry}"' for entry in missing)
            )
        for url in urls:
            if urlsplit(url).scheme != "https" and not self._allow_http:
                raise CloudNotAsked(
                    f"{_entry(url)} would be called without TLS; use https, or set `allow_http` "
                    f"in {section}"
                )

    def send(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | Iterable[bytes] | None,
        changes: bool,
        *,
        takes_choices: bool = False,
        reuses: bool = False,
        sink: Callable[[bytes], None] | None = None,
    ) -> Reply:
        """With ``takes_choices``, the status 300 is an answer, and no redirect.

        ``sink`` gets the body of a 200 in pieces, and must not raise OSError. Several threads may
        send at once.
        """
        self.check(url)
        parts, name = urlsplit(url), _entry(url)
        idle = self._idle.setdefault(_origin(url), []) if reuses else []
        try:
            connection = idle.pop()
        except IndexError:
            connection = self._connect(url)
        is_kept = False
        try:
            if self.clock.boottime_s() > self._send_by_s:
                raise CloudNotAsked("the request was not sent, because its deadline had passed")
            self.changing |= changes
            target = parts._replace(scheme="", netloc="").geturl() or "/"
            with _request(connection, method, target, body, headers) as response:
                while sink and response.status == 200 and (piece := response.read(MIB)):
                    sink(piece)
                data = response.read(ANSWER_BYTES_MAX)
                if response.length or response.read(1):
                    raise CloudUnreachable(f"the answer of {name} is incomplete or too large")
            is_kept = reuses and not response.will_close
        except (OSError, http.client.HTTPException) as error:
            reason = error if isinstance(error, OSError) else "it is not valid HTTP"
            raise CloudUnreachable(f"no answer from {name}: {reason}") from None
        finally:
            if is_kept:
                idle.append(connection)
            else:
                connection.close()
        reply = Reply(response.status, {k.lower(): v for k, v in response.getheaders()}, data)
        if reply.status == 429:
            raise CloudThrottled(f"{name} limits the rate of requests")
        if 300 <= reply.status < 400 and not (takes_choices and reply.status == 300):
            # 302 and 303 may point to the result of a request that was carried out.
            failure = CloudNotAsked if reply.status in (301, 307, 308) else CloudUnreachable
            place = urlsplit(reply.headers.get("location", "")).netloc.rpartition("@")[2] or name
            raise failure(
                f"{name} redirects to {place[:255]}, and redirects are not followed; use the "
                "final URL for the cloud, and add its host to `hosts` in [clouds]"
            )
        return reply

    def _connect(self, url: str) -> http.client.HTTPConnection:
        host, port = _origin(url)
        connection = (
            http.client.HTTPSConnection(host, port, timeout=CONNECT_S, context=self._tls)
            if urlsplit(url).scheme == "https"
            else http.client.HTTPConnection(host, port, timeout=CONNECT_S)
        )
        try:
            connection.connect()
        except OSError as error:
            connection.close()
            raise NotConnected(f"cannot connect to {_entry(url)}: {error}") from None
        connection.sock.settimeout(READ_S)
        return connection


def _request(
    connection: http.client.HTTPConnection,
    method: str,
    target: str,
    body: bytes | Iterable[bytes] | None,
    headers: Mapping[str, str],
) -> http.client.HTTPResponse:
    try:
        connection.request(method, target, body, headers)
    except ConnectionError:
        # A server that refuses a long body answers, and closes, before it has read it.
        if body is None or isinstance(body, bytes):
            raise
    return connection.getresponse()


def public_message(code: str, message: str) -> str:
    """Return a provider's error as one line, without what identifies the account."""
    text = "".join(c for c in " ".join(f"{code}: {message}".split()) if c.isprintable())
    return _PRIVATE.sub("…", text)[:MESSAGE_CHARACTERS_MAX]


def check_account(expected: str, found: str) -> None:
    if expected and found != expected:
        raise CloudNotAsked(
            f"the credentials belong to the account {found}, not to {expected}; "
            "give credentials of the cloud's own account"
        )


def _origin(url: str) -> tuple[str, int]:
    parts = urlsplit(url)
    return parts.hostname or "", parts.port or _PORTS[parts.scheme]


def _entry(url: str) -> str:
    """Return a URL's host as it is written in ``[clouds] hosts``."""
    host, port = _origin(url)
    return (f"[{host}]" if ":" in host else host) + ("" if port == 443 else f":{port}")
