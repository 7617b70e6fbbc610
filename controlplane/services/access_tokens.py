"""Signs and verifies access tokens: JSON Web Tokens that prove a login for ten minutes.

A token holds ids only. Whoever accepts one reads the session and the account from the records, so
that a revoked one fails at once.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import jwt
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from msgspec import Struct

from shared.errors import Unauthenticated
from shared.records.identity import SigningKey

LIFETIME = timedelta(minutes=10)
# As PyJWT names Ed25519; the name of RFC 9864 is unknown to it.
ALGORITHM = "EdDSA"
_REQUIRED = ("iss", "sub", "sid", "iat", "exp")
_NOT_VALID = "the access token is not valid: log in again"


class Claims(Struct, frozen=True):
    """What a token states: the session and the user of a login, until a time."""

    session: str
    user: str
    expires_at: datetime


def issuer_of(cell: str) -> str:
    return f"novacron:{cell}"


def sign(key_id: str, private: bytes, cell: str, claims: Claims, now: datetime) -> str:
    """Return the token of a login; ``private`` is the raw key."""
    content = {
        "iss": issuer_of(cell),
        "sub": claims.user,
        "sid": claims.session,
        "iat": int(now.timestamp()),
        "exp": int(claims.expires_at.timestamp()),
    }
    key = Ed25519PrivateKey.from_private_bytes(private)
    return jwt.encode(content, jwt.Key.load(key, ALGORITHM), headers={"kid": key_id})


def verify(token: str, cell: str, key_of: Callable[[str], SigningKey | None]) -> Claims:
    """Return a token's claims, if this cluster signed it; the caller checks its expiry.

    Raises Unauthenticated, with the same text for every fault.
    """
    try:
        key = key_of(str(jwt.get_unverified_header(token).get("kid")))
        if key is None:
            raise Unauthenticated(_NOT_VALID)
        stated = jwt.decode(
            token,
            jwt.Key.load(Ed25519PublicKey.from_public_bytes(key.public), ALGORITHM),
            algorithms=[ALGORITHM],
            issuer=issuer_of(cell),
            # The time is that of the replica's own clock, which the caller has.
            options={
                "require": list(_REQUIRED),
                "verify_exp": False,
                "verify_iat": False,
                "verify_nbf": False,
                "verify_aud": False,
            },
        )
        expires_at = datetime.fromtimestamp(stated["exp"], UTC)
        return Claims(str(stated["sid"]), str(stated["sub"]), expires_at)
    except (jwt.InvalidTokenError, TypeError, ValueError, OverflowError) as fault:
        raise Unauthenticated(_NOT_VALID) from fault
