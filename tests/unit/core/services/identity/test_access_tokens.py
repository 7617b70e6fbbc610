"""Tests that only access tokens count that this cell has signed, whatever their header says."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from controlplane.services.access_tokens import Claims, sign, verify
from shared.errors import Unauthenticated
from shared.records.identity import SigningKey

CELL, KEY_ID = "abc123", "signing-key-1"
NOW = datetime(2026, 11, 1, tzinfo=UTC)
PRIVATE = bytes(range(32))
PUBLIC = Ed25519PrivateKey.from_private_bytes(PRIVATE).public_key()
RAW = PUBLIC.public_bytes(Encoding.Raw, PublicFormat.Raw)
PEM = PUBLIC.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
DER = PUBLIC.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
KEY = SigningKey(id=KEY_ID, public=RAW, private=b"", key_id="", created_at=NOW)
CLAIMS = Claims("session-1", "user-1", NOW + timedelta(minutes=10))
STATED = {
    "iss": f"novacron:{CELL}",
    "sub": "user-1",
    "sid": "session-1",
    "iat": int(NOW.timestamp()),
    "exp": int(CLAIMS.expires_at.timestamp()),
}
HEADER = {"alg": "EdDSA", "typ": "JWT", "kid": KEY_ID}


def part(value: Any) -> bytes:
    raw = value if isinstance(value, bytes) else json.dumps(value).encode()
    return base64.urlsafe_b64encode(raw).rstrip(b"=")


def signed(header: Any, stated: Any, private: bytes = PRIVATE) -> str:
    """Return a token with any header and content, and a true signature."""
    text = part(header) + b"." + part(stated)
    signature = Ed25519PrivateKey.from_private_bytes(private).sign(text)
    return (text + b"." + part(signature)).decode()


def with_hmac(alg: str, secret: bytes) -> str:
    text = part({**HEADER, "alg": alg}) + b"." + part(STATED)
    kind = {"HS256": hashlib.sha256, "HS384": hashlib.sha384, "HS512": hashlib.sha512}[alg]
    return (text + b"." + part(hmac.new(secret, text, kind).digest())).decode()


def unsigned(alg: Any) -> str:
    return (part({**HEADER, "alg": alg}) + b"." + part(STATED) + b".").decode()


def check(token: str) -> Claims:
    return verify(token, CELL, lambda key_id: KEY if key_id == KEY_ID else None)


def test_a_token_states_who_logged_in() -> None:
    assert check(sign(KEY_ID, PRIVATE, CELL, CLAIMS, NOW)) == CLAIMS
    assert check(signed(HEADER, STATED)) == CLAIMS


OWN_KEY = {"kty": "OKP", "crv": "Ed25519", "x": part(RAW).decode()}
FORGED: dict[str, str] = {
    **{f"alg {alg!r}": unsigned(alg) for alg in ("none", "None", "nOnE", "NONE", "", None, [], 1)},
    **{
        f"{alg} with the public key's {name}": with_hmac(alg, secret)
        for alg in ("HS256", "HS384", "HS512")
        for name, secret in (("PEM", PEM), ("DER", DER), ("bytes", RAW), ("nothing", b""))
    },
    **{
        f"alg {alg} with a true signature": signed({**HEADER, "alg": alg}, STATED)
        for alg in ("HS256", "RS256", "ES256", "none")
    },
    **{
        f"kid {kid!r}": signed({**HEADER, "kid": kid}, STATED)
        for kid in ("", "../../etc/passwd", "x' OR '1'='1", None, 1, [KEY_ID], {"a": 1}, "x" * 9999)
    },
    "no kid": signed({"alg": "EdDSA"}, STATED),
    **{
        f"{name} names another key": signed({**HEADER, name: value}, STATED, bytes(32))
        for name, value in (
            ("jwk", OWN_KEY),
            ("jku", "https://api.example/jwks.json"),
            ("x5u", "https://api.example/key.pem"),
            ("x5c", [part(DER).decode()]),
        )
    },
    "an extension that must be known": signed({**HEADER, "crit": ["exp2"], "exp2": 1}, STATED),
    "content that is not encoded": signed({**HEADER, "b64": False, "crit": ["b64"]}, STATED),
    "another cell": signed(HEADER, {**STATED, "iss": "novacron:other1"}),
    **{
        f"without {name}": signed(HEADER, {k: v for k, v in STATED.items() if k != name})
        for name in STATED
    },
    **{
        f"exp {end!r}": signed(HEADER, {**STATED, "exp": end})
        for end in ("never", None, [], {}, 1e300, -1e300, 10**30)
    },
    "a list for content": signed(HEADER, [STATED]),
    "a text for content": signed(HEADER, "x"),
    "no JSON for content": signed(HEADER, b"\xff\x00"),
    "a list for a header": signed([HEADER], STATED),
    "deep content": signed(HEADER, b"[" * 5000),
    "another signature": signed(HEADER, STATED, bytes(32)),
    "a cut signature": signed(HEADER, STATED)[:-4],
    "no signature": signed(HEADER, STATED).rpartition(".")[0] + ".",
    "nothing": "..",
    "two points more": signed(HEADER, STATED) + "..",
    "not base64": "ü.ü.ü",
    "a token in a token": signed(HEADER, signed(HEADER, STATED).encode()),
}


@pytest.mark.parametrize("name", FORGED)
def test_forged_access_token_is_refused(name: str) -> None:
    with pytest.raises(Unauthenticated):
        check(FORGED[name])


def test_changed_content_does_not_fit_the_signature() -> None:
    header, _, signature = signed(HEADER, STATED).split(".")
    other = part({**STATED, "sid": "session-2"}).decode()
    with pytest.raises(Unauthenticated):
        check(f"{header}.{other}.{signature}")
