"""Defines how the control plane reaches key servers."""

from __future__ import annotations

from msgspec import Struct

from shared.errors import NovacronError


class KeyServerUnreachable(NovacronError):
    """The server has said nothing about the key: it is down, sealed, busy or no key server."""

    code = "key_server_unreachable"
    http_status = 502
    retryable = True


class KeyServerRefused(NovacronError):
    """The server has refused the token, the key or the ciphertext."""

    code = "key_server_refused"
    http_status = 409


class ServerAccess(Struct, frozen=True, kw_only=True):
    """``url`` is that of a transit key, and ``ca`` is PEM."""

    url: str
    ca: str
    token: str

    def __repr__(self) -> str:
        return f"ServerAccess({self.url!r}, …)"  # the token stays out of logs


class KeyServers:
    """The port, and its stand-in for simulated clusters."""

    async def post(self, access: ServerAccess, path: str, body: bytes) -> tuple[int, bytes]:
        """Return the status and body of the response. Raises KeyServerUnreachable."""
        raise KeyServerUnreachable("a simulated cluster contacts no key server")
