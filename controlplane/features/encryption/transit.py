"""Wraps and unwraps passphrases with the transit API of Vault and OpenBao."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import re
from http import HTTPStatus
from urllib.parse import urlsplit

import msgspec
from msgspec import Struct

from controlplane.features.encryption.port import (
    KeyServerRefused,
    KeyServers,
    KeyServerUnreachable,
    ServerAccess,
)
from controlplane.outbound.http_client import HttpUrl

REASON_CHARS_MAX = 200
# That of an RSA key with 4096 bits has 700 characters.
CIPHERTEXT_CHARS_MAX = 4096

_PART = r"\w[\w.-]*"
_KEY_PATH = re.compile(rf"/v1(/{_PART})+/keys/{_PART}", re.ASCII)
_REFUSALS = (HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


class _Data(Struct):
    ciphertext: str = ""
    plaintext: bytes = b""


class _Response(Struct):
    data: _Data | None = None
    errors: list[str] | None = None


def parse_url(url: str) -> HttpUrl:
    """Return the parts of a transit key's URL. Raises ValueError."""
    parts = urlsplit(url)
    is_plain = "@" not in parts.netloc and not (parts.query or parts.fragment)
    is_https = re.fullmatch(r"https://[!-~]{1,1000}", url) and is_plain
    if not (is_https and parts.hostname and _KEY_PATH.fullmatch(parts.path)):
        raise ValueError("not the https URL of a transit key")
    return HttpUrl("https", parts.hostname, parts.port or 443, parts.path)


def fingerprint(passphrase: bytes) -> str:
    """Return what identifies a passphrase, and reveals nothing of it."""
    return hashlib.sha256(b"novacron tenant key" + passphrase).hexdigest()[:32]


async def wrap(servers: KeyServers, access: ServerAccess, passphrase: str) -> str:
    """Return a ciphertext that the server has just unwrapped again.

    Raises KeyServerRefused, KeyServerUnreachable.
    """
    text = passphrase.encode()
    data = await _call(servers, access, "encrypt", plaintext=base64.b64encode(text).decode())
    if not 0 < len(data.ciphertext) <= CIPHERTEXT_CHARS_MAX:
        raise KeyServerUnreachable(f"{parse_url(access.url).origin} has sent no usable ciphertext")
    await unwrap(servers, access, data.ciphertext, fingerprint(text))
    return data.ciphertext


async def unwrap(servers: KeyServers, access: ServerAccess, ciphertext: str, expected: str) -> str:
    """Return the passphrase with the ``expected`` fingerprint. Raises as ``wrap``."""
    data = await _call(servers, access, "decrypt", ciphertext=ciphertext)
    if fingerprint(data.plaintext) != expected:
        raise KeyServerUnreachable(f"{parse_url(access.url).origin} has sent another key")
    return data.plaintext.decode()


async def renew_token(servers: KeyServers, access: ServerAccess) -> None:
    """Extend a periodic token's life. Other tokens need no renewal, or cannot have one."""
    with contextlib.suppress(KeyServerUnreachable):
        await servers.post(access, "/v1/auth/token/renew-self", b"{}")


async def _call(servers: KeyServers, access: ServerAccess, verb: str, **fields: str) -> _Data:
    url = parse_url(access.url)
    mount, _, name = url.target.rpartition("/keys/")
    status, body = await servers.post(access, f"{mount}/{verb}/{name}", msgspec.json.encode(fields))
    try:
        response = msgspec.json.decode(body, type=_Response)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        response = _Response()
    if status == HTTPStatus.OK and response.data is not None:
        return response.data
    said = " ".join("; ".join(response.errors or ()).replace(access.token, "…").split())
    said = re.sub(r"^1 error occurred: \* ", "", said)
    said = "".join(filter(str.isprintable, said))[:REASON_CHARS_MAX]
    reason = f"{url.origin} responds to {verb} with status {status}"
    # A proxy's error page says nothing about the key.
    if status in _REFUSALS and response.errors:
        raise KeyServerRefused(f"{reason}: {said}")
    raise KeyServerUnreachable(f"{reason}: {said or 'not in the format of the transit API'}")
