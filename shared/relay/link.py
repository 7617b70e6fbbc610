"""Opens and verifies the mTLS connection between the two ends of a relay, and exchanges greetings.

TLS 1.3 only, with certificates of the cluster's CA on both ends. Host names are not checked: a
peer's certificate must contain the one expected identity. After the handshake the caller sends a
magic word and the token, and the callee one byte once its own side is open; it closes to refuse.
The caller names its token's digest as the server's name. So a busy callee can tell it from
strangers, and trusts only that token's CA for a caller from another cluster: in one trust store, a
CA could shadow another of the same name.
All faults are raised as OSError. Standard library only, since relay processes use it.
"""

from __future__ import annotations

import hashlib
import socket
import ssl
import time

from shared.relay.credentials import (
    GREETING_LIMIT_S,
    TOKEN_BYTES,
    TlsFiles,
    identity_in,
    server_name,
)
from shared.transport import client_tls

MAGIC = b"nvr1"
ACCEPTED = b"\x01"


# libvirt gives up on an unresponsive connection after 30 s. The relay must not give up first.
SILENCE_LIMIT_S = 60
KEEPALIVE_IDLE_S = 15
KEEPALIVE_PERIOD_S = 15
KEEPALIVE_COUNT = 3


def client_context(files: TlsFiles, other_ca: str = "") -> ssl.SSLContext:
    """``other_ca`` is the PEM of another cluster, which is trusted instead of this one's."""
    trusted = {"ca_pem": other_ca} if other_ca else {"ca_file": files.ca}
    context = _with_files(client_tls.trusting(**trusted), files)
    context.check_hostname = False  # ``call`` checks the peer's identity instead
    return context


def server_context(files: TlsFiles, other_ca: str = "") -> ssl.SSLContext:
    context = _with_files(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), files)
    context.load_verify_locations(None if other_ca else files.ca, cadata=other_ca or None)
    context.num_tickets = (
        0  # no session is resumed, and a peer that only sends would never read the tickets
    )
    return context


def call(
    address: tuple[str, int],
    files: TlsFiles,
    peer: str,
    token: bytes,
    other_ca: str = "",
    *,
    agents_ca: bytes = b"",
) -> ssl.SSLSocket:
    """Connect to the relays at ``address``, check that they are ``peer``, and send the token.

    ``agents_ca`` signs the machines that have joined this cluster, if ``files`` lack it.
    """
    deadline_s = time.monotonic() + GREETING_LIMIT_S
    context = client_context(files, other_ca)
    if agents_ca:
        context.load_verify_locations(cadata=agents_ca.decode("ascii"))
    name = server_name(hashlib.sha256(token).hexdigest())
    connection = socket.create_connection(address, GREETING_LIMIT_S)
    link = _shake_hands(context, connection, deadline_s, name)
    try:
        if identity(link) != peer:
            raise PermissionError(f"expected {peer}, found {identity(link)}")
        link.sendall(MAGIC + token)
        _read(link, len(ACCEPTED), deadline_s)
    except BaseException:
        link.close()
        raise
    return link


def answer(connection: socket.socket, files: TlsFiles, deadline_s: float) -> ssl.SSLSocket:
    """Return the encrypted connection to a peer with a certificate of the CA."""
    return accept(server_context(files), connection, deadline_s)


def accept(context: ssl.SSLContext, connection: socket.socket, deadline_s: float) -> ssl.SSLSocket:
    """Return the encrypted connection to a peer that ``context`` trusts."""
    return _shake_hands(context, connection, deadline_s)


def greeting_deadline_s() -> float:
    """Return until when a peer that connects now has to greet, on the monotonic clock."""
    return time.monotonic() + GREETING_LIMIT_S


def read_token(link: ssl.SSLSocket, deadline_s: float) -> bytes:
    greeting = _read(link, len(MAGIC) + TOKEN_BYTES, deadline_s)
    if not greeting.startswith(MAGIC):
        raise PermissionError("the peer is not a relay, or a relay of another version")
    return greeting.removeprefix(MAGIC)


def identity(link: ssl.SSLSocket | ssl.SSLObject) -> str:
    """Return the NovaCron identity in the peer's verified certificate.

    Raises PermissionError unless there is exactly one.
    """
    return identity_in(link.getpeercert() or {})


def _with_files(context: ssl.SSLContext, files: TlsFiles) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(files.certificate, files.key)
    return context


def _shake_hands(
    context: ssl.SSLContext, connection: socket.socket, deadline_s: float, name: str | None = None
) -> ssl.SSLSocket:
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_PERIOD_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_COUNT)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, SILENCE_LIMIT_S * 1000)
    connection.settimeout(_left_s(deadline_s))
    # This closes the connection if it fails.
    is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
    return context.wrap_socket(connection, server_side=is_server, server_hostname=name)


def _read(link: ssl.SSLSocket, count: int, deadline_s: float) -> bytes:
    data = b""
    while len(data) < count:
        link.settimeout(_left_s(deadline_s))
        part = link.recv(count - len(data))
        if not part:
            raise ConnectionAbortedError("the peer closed the connection during the handshake")
        data += part
    return data


def _left_s(deadline_s: float) -> float:
    left_s = deadline_s - time.monotonic()
    if left_s <= 0:
        raise TimeoutError("the handshake with the peer timed out")
    return left_s
