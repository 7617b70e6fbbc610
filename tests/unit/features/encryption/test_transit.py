"""Tests what a key server's responses prove, and which servers the control plane contacts."""

from __future__ import annotations

import base64
import json
from unittest.mock import AsyncMock, Mock

import pytest

from controlplane.features.encryption import https, transit
from controlplane.features.encryption.port import (
    KeyServerRefused,
    KeyServerUnreachable,
    ServerAccess,
)
from controlplane.images.settings import ImageSettings
from tests.worlds.api.key_server import TOKEN, URL

ACCESS = ServerAccess(url=URL, ca="", token=TOKEN)
FINGERPRINT = transit.fingerprint(b"right")


def plaintext(text: bytes) -> bytes:
    return json.dumps({"data": {"plaintext": base64.b64encode(text).decode()}}).encode()


@pytest.mark.parametrize(
    ("status", "body", "error"),
    [
        (400, b'{"errors": ["cipher: message authentication failed"]}', KeyServerRefused),
        (403, b'{"errors": ["permission denied"]}', KeyServerRefused),
        (404, b'{"errors": ["no handler for route"]}', KeyServerRefused),
        (503, b'{"errors": ["Vault is sealed"]}', KeyServerUnreachable),
        (500, b'{"errors": ["local node not active"]}', KeyServerUnreachable),
        (429, b'{"errors": ["rate limit quota exceeded"]}', KeyServerUnreachable),
        (412, b'{"errors": ["required index state not present"]}', KeyServerUnreachable),
        (307, b"", KeyServerUnreachable),
        (403, b"<html>Forbidden by the proxy</html>", KeyServerUnreachable),
        (404, b'{"errors": []}', KeyServerUnreachable),
        (200, b"<html>Log in</html>", KeyServerUnreachable),
        (200, b'{"data": {"plaintext": "not base64!"}}', KeyServerUnreachable),
        (200, plaintext(b"wrong"), KeyServerUnreachable),
    ],
)
async def test_only_the_transit_api_can_refuse(status: int, body: bytes, error: type) -> None:
    servers = Mock(post=AsyncMock(return_value=(status, body)))
    with pytest.raises(error):
        await transit.unwrap(servers, ACCESS, "vault:v1:a", FINGERPRINT)


async def test_reason_is_one_short_line_without_the_token() -> None:
    said = {"errors": [f"1 error occurred:\n\t* bad \x1b[2J{TOKEN}\n\n" + "x" * 999]}
    servers = Mock(post=AsyncMock(return_value=(403, json.dumps(said).encode())))
    with pytest.raises(KeyServerRefused, match=r"status 403: bad \[2J… x{100,200}$"):
        await transit.unwrap(servers, ACCESS, "vault:v1:a", FINGERPRINT)


async def test_ciphertext_that_cannot_be_unwrapped_is_never_used() -> None:
    answers = [(200, b'{"data": {"ciphertext": "vault:v1:a"}}'), (403, b'{"errors": ["denied"]}')]
    with pytest.raises(KeyServerRefused, match="responds to decrypt"):
        await transit.wrap(Mock(post=AsyncMock(side_effect=answers)), ACCESS, "right")


async def test_namespaces_and_nested_mounts_stay_in_the_path() -> None:
    servers = Mock(post=AsyncMock(return_value=(200, plaintext(b"right"))))
    access = ServerAccess(url="https://kms:8200/v1/org/keys/transit/keys/a.b", ca="", token=TOKEN)
    assert await transit.unwrap(servers, access, "vault:v1:a", FINGERPRINT) == "right"
    assert servers.post.call_args.args[1] == "/v1/org/keys/transit/decrypt/a.b"


@pytest.mark.parametrize(
    "url",
    [
        "http://kms/v1/transit/keys/web",
        "https://kms",
        "https://kms/v1/keys/web",
        "https://kms/v1/transit/keys/web?x=1",
        "https://kms/v1/../sys/keys/web",
        "https://me:secret@kms/v1/transit/keys/web",
        "https://kms:99999/v1/transit/keys/web",
        "https://kms/v1/transit/keys/web\n",
    ],
)
def test_other_urls_are_refused(url: str) -> None:
    with pytest.raises(ValueError, match=r"transit key|range"):
        transit.parse_url(url)


async def test_private_address_is_not_contacted_by_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(https, "resolve", AsyncMock(return_value=["10.0.0.8", "127.0.0.1"]))
    monkeypatch.setattr(https, "connect", connect := AsyncMock(side_effect=OSError("refused")))
    with pytest.raises(KeyServerUnreachable, match="allow_private_sources"):
        await https.HttpsKeyServers(ImageSettings()).post(ACCESS, "/", b"")
    connect.assert_not_called()
    with pytest.raises(KeyServerUnreachable, match="does not respond: refused"):
        await https.HttpsKeyServers(ImageSettings(allow_private_sources=True)).post(
            ACCESS, "/", b""
        )
