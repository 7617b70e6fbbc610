"""Opens an HTTPS connection to a replica, and checks that it is one."""

from __future__ import annotations

import http.client
import re
import socket
import ssl
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from msgspec import Struct

from .errors import InvalidArgument

DEFAULT_PORT = 8443
# What a connection that cannot be opened raises; UnicodeError is for an invalid host name.
CONNECT_ERRORS = (OSError, http.client.HTTPException, UnicodeError)

_IDENTITY_SCHEME = "novacron://"
_REPLICA_IDENTITY = re.compile(rf"{_IDENTITY_SCHEME}[0-9a-v]+/replica/[a-z0-9.-]+")


class Endpoint(Struct, frozen=True):
    """The address of one replica, parsed from ``https://name[:port]``."""

    host: str
    port: int

    @property
    def url(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"https://{host}:{self.port}"


def parse_endpoint(url: str) -> Endpoint:
    """Parse ``https://name[:port]``. Raises InvalidArgument for anything else."""
    shown = re.sub("//[^/]*@", "//…@", url)  # It may contain a password.
    try:
        parts = urlsplit(url.strip())
        port = parts.port or DEFAULT_PORT
    except ValueError as error:
        raise InvalidArgument(f"{shown!r} is not a URL: {error}") from error
    if parts.scheme != "https" or not parts.hostname:
        raise InvalidArgument(
            f"{shown!r} is not an HTTPS endpoint",
            "write https://NAME:8443; tokens are sent only over HTTPS",
        )
    endpoint = Endpoint(parts.hostname, port)
    if parts.path.strip("/") or parts.query or parts.fragment or parts.username:
        raise InvalidArgument(f"{shown!r} contains more than an address", f"write {endpoint.url}")
    return endpoint


def tls_context(ca_pem: str) -> ssl.SSLContext:
    """Return a context that trusts only this CA or, without one, those of the system.

    Raises InvalidArgument.
    """
    try:
        context = ssl.create_default_context(cadata=ca_pem or None)
    except (ssl.SSLError, ValueError, TypeError) as error:
        raise InvalidArgument(f"the CA certificate is not valid PEM: {error}") from error
    # From 3.13 on Python refuses CAs without a key usage, which most home-made ones lack.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


class ApiConnection(http.client.HTTPSConnection):
    """``pinned_ca`` is the PEM that ``context`` trusts, or empty.

    If that CA does not verify the server, a second handshake omits the name (SNI), so a replica
    serves its own certificate. Chain and host name are verified both times.
    """

    def __init__(
        self, host: str, port: int, timeout_s: float, context: ssl.SSLContext, pinned_ca: str
    ) -> None:
        super().__init__(host, port, timeout=timeout_s, context=context)
        self._pinned_ca = pinned_ca
        self._minimum_version = context.minimum_version

    def connect(self) -> None:
        try:
            super().connect()
        except ssl.SSLCertVerificationError:
            if not (self._pinned_ca and self._connect_without_sni()):
                raise

    def _connect_without_sni(self) -> bool:
        context = tls_context(self._pinned_ca)
        context.minimum_version = self._minimum_version
        # The ssl module checks only a name that it has sent.
        context.check_hostname = False
        with suppress(ssl.SSLError):
            plain = socket.create_connection((self.host, self.port), self.timeout)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            link = context.wrap_socket(plain)
            if self.host.lower() in (name.lower() for name in _alternative_names(link, "DNS")):
                self.sock = link
                return True
            link.close()
        return False

    def check_replica(self) -> None:
        """Refuse a node's certificate: the same CA issued it, and it is valid for the loopback too.

        A certificate without a NovaCron identity passes: it may belong to a proxy.
        """
        for uri in _alternative_names(self.sock, "URI"):
            if uri.startswith(_IDENTITY_SCHEME) and not _REPLICA_IDENTITY.fullmatch(uri):
                raise ssl.SSLCertVerificationError(
                    f"the certificate belongs to {uri[:200]}, not to a replica"
                )

    def is_reusable(self) -> bool:
        """Return whether this idle connection is still open at both ends."""
        if self.sock is None:
            return False
        try:
            self.sock.settimeout(0)
            self.sock.recv(1)
        except OSError as error:
            return isinstance(error, ssl.SSLWantReadError)
        return False


def _alternative_names(link: ssl.SSLSocket, kind: str) -> list[str]:
    names: Any = (link.getpeercert() or {}).get("subjectAltName", ())
    return [name for found, name in names if found == kind]


def read_body(response: http.client.HTTPResponse, at_most_bytes: int) -> bytes:
    """Read up to ``at_most_bytes``; raise IncompleteRead if the response is cut short before that.

    With a size ``http.client`` itself takes that for a normal end.
    """
    data = response.read(at_most_bytes)
    if len(data) < at_most_bytes and response.length:
        raise http.client.IncompleteRead(data, response.length)
    return data


def reason_of(error: Exception) -> str:
    """Return why a connection failed, for a message."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not trusted: {getattr(error, 'verify_message', error)}"
    if isinstance(error, TimeoutError):
        return "timed out"
    return getattr(error, "strerror", None) or str(error) or type(error).__name__
