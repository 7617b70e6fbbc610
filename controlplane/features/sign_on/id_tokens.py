"""Verifies the JSON Web Tokens of identity providers, and reads what they say of a person."""

from __future__ import annotations

import math
from collections.abc import Sequence
from datetime import datetime
from typing import Any

import jwt
import msgspec

from shared.errors import SignOnRefused
from shared.records.sign_on import IdentityProvider, Person
from shared.text.user_names import ascii_name

Claims = dict[str, Any]

# Never "none", nor one whose key is a shared secret.
ALGORITHMS = frozenset(
    {f"{kind}{bits}" for kind in ("RS", "PS", "ES") for bits in (256, 384, 512)} | {"EdDSA"}
)
# How far the provider's clock may be off.
LEEWAY_S = 60
# Of a log-out token, which need not have an end.
LOG_OUT_AGE_MAX_S = 3600
LOG_OUT_EVENT = "http://schemas.openid.net/event/backchannel-logout"
KEYS_MAX = 100
SUBJECT_MAX = 255
GROUPS_MAX = 5000
_SHOWN_MAX = 300
# The first that gives a usable name counts. AD FS sends only upn and unique_name.
_NAME_CLAIMS = ("preferred_username", "email", "upn", "unique_name", "name")


class BadToken(ValueError):
    """A token proves nothing; the text follows the words "the token"."""


class UnknownKey(BadToken):
    """The provider may have a new key."""


def printable(value: object) -> str:
    """Return what others have sent, fit for a message on a terminal."""
    text = "".join(each if each.isprintable() else " " for each in str(value)[:_SHOWN_MAX])
    return " ".join(text.split())


def read_keys(text: bytes | str) -> tuple[jwt.PyJWK, ...]:
    """Return the public keys of a JSON Web Key Set that can sign. Raises ValueError."""
    try:
        listed = msgspec.json.decode(text, type=dict[str, Any]).get("keys")
    except (msgspec.DecodeError, RecursionError, UnicodeError):
        listed = None
    if not isinstance(listed, list) or not all(isinstance(each, dict) for each in listed):
        raise ValueError('is not a JSON Web Key Set, such as {"keys": [{"kty": "RSA", …}]}')
    if any("d" in each for each in listed):
        raise ValueError("contains a private key: only public keys are allowed")
    keys = []
    for each in listed[:KEYS_MAX]:
        if each.get("kty") in ("RSA", "EC", "OKP") and each.get("use", "sig") == "sig":
            try:
                keys.append(jwt.PyJWK(each))
            except (jwt.PyJWTError, ValueError, TypeError, KeyError, NotImplementedError):
                continue  # of a kind that came later
    if not keys:
        raise ValueError("has no public RSA, ECDSA or EdDSA signing key")
    return tuple(keys)


def stated_issuer(token: str) -> str:
    """Return who a token claims to be from, unverified. Raises BadToken."""
    try:
        return str(jwt.decode(token, options={"verify_signature": False}).get("iss", ""))
    except (jwt.PyJWTError, RecursionError, UnicodeError):
        raise BadToken("is not a JSON Web Token") from None


def verified(token: str, keys: Sequence[jwt.PyJWK], issuer: str, audience: str) -> Claims:
    """Return the claims of a token that an issuer has made for an audience. Raises BadToken."""
    claims = _signed(token, keys)
    if claims.get("iss") != issuer:
        raise BadToken(f"is from {printable(claims.get('iss'))}, not from {issuer}")
    stated = claims.get("aud")
    if audience not in (stated if isinstance(stated, list) else [stated]):
        raise BadToken(f"is for the audience {printable(stated)}, not for {audience}")
    return claims


def check_current(claims: Claims, now: datetime) -> None:
    """Raise BadToken unless a token holds now."""
    at_s, clocks = (
        now.timestamp(),
        f"if it is new, check the clocks: the server time is {now:%H:%M:%S} UTC",
    )
    if moment(claims, "exp") + LEEWAY_S <= at_s:
        raise BadToken(f"has expired; {clocks}")
    if any(moment(claims, each) - LEEWAY_S > at_s for each in ("nbf", "iat") if each in claims):
        raise BadToken(f"is not valid yet; {clocks}")


def check_log_out(claims: Claims, now: datetime) -> None:
    """Raise BadToken unless a token is one of a back-channel log-out (its section 2.6)."""
    events = claims.get("events")
    if not isinstance(events, dict) or LOG_OUT_EVENT not in events or "nonce" in claims:
        raise BadToken("is not a logout token")
    if not claims.get("jti") or not (text_of(claims, "sub") or text_of(claims, "sid")):
        raise BadToken("lacks jti, or both sub and sid")
    check_current({"exp": moment(claims, "iat") + LOG_OUT_AGE_MAX_S, **claims}, now)


def moment(claims: Claims, name: str) -> int:
    """Return a claim's time in seconds since 1970. Raises BadToken."""
    value = claims.get(name)
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < 2**62:
        raise BadToken(f"has no timestamp in {name}")
    return math.floor(value)


def text_of(claims: Claims, name: str) -> str:
    """Return a claim that names something; empty if it is missing, or no such text."""
    value = claims.get(name)
    return value if isinstance(value, str) and len(value) <= SUBJECT_MAX else ""


def claim_at(claims: Claims, path: str) -> Any:
    """Return a claim by its name, or by a path with dots such as realm_access.roles; or None."""
    if path in claims:
        return claims[path]
    for name, value in claims.items():
        if path.startswith(f"{name}.") and isinstance(value, dict):
            return claim_at(value, path[len(name) + 1 :])
    return None


def person_in(claims: Claims, provider: IdentityProvider) -> Person:
    """Return the person of an ID token. Raises BadToken; SignOnRefused if groups are left out."""
    subject, sub = text_of(claims, provider.subject_claim), text_of(claims, "sub")
    if not subject or not sub:
        raise BadToken(f"has no claim {'sub' if subject else provider.subject_claim}")
    names = (text_of(claims, claim) for claim in _NAME_CLAIMS)
    return Person(
        subject=subject,
        name=next(filter(ascii_name, names), subject),
        full_name=printable(text_of(claims, "name")),
        groups=_groups(claims, provider),
        sub=sub,
        sid=text_of(claims, "sid"),
        issued_at=moment(claims, "iat"),
    )


def are_groups_left_out(claims: Claims, provider: IdentityProvider) -> bool:
    """Return whether a token says that there are groups which it does not have."""
    elsewhere = claims.get("_claim_names")
    if isinstance(elsewhere, dict) and provider.groups_claim in elsewhere:
        return True
    return bool(claims.get("hasgroups")) and provider.groups_claim == "groups"


def _groups(claims: Claims, provider: IdentityProvider) -> tuple[str, ...]:
    found = claim_at(claims, provider.groups_claim)
    if found is None and are_groups_left_out(claims, provider):
        raise SignOnRefused(
            f"{provider.name} omitted your groups, because you are in too many. An administrator "
            "can configure it to send only the groups that are assigned to the application, or use "
            f"app roles (novacron identity-provider set {provider.name} --groups-claim roles)"
        )
    listed = found if isinstance(found, list) else [found]
    if len(listed) > GROUPS_MAX:
        raise BadToken(f"has more than {GROUPS_MAX} groups")
    return tuple(dict.fromkeys(str(each) for each in listed if isinstance(each, str | int)))


def _signed(token: str, keys: Sequence[jwt.PyJWK]) -> Claims:
    try:
        header = jwt.get_unverified_header(token)
    except (jwt.PyJWTError, RecursionError, UnicodeError):
        raise BadToken("is not a JSON Web Token") from None
    algorithm, key_id = header.get("alg"), header.get("kid")
    if not isinstance(algorithm, str) or algorithm not in ALGORITHMS:
        raise BadToken(
            f"is signed with {printable(algorithm)}: configure the provider to use RS256"
        )
    named = [key for key in keys if key_id is None or key.key_id in (key_id, None)]
    for key in named:
        try:
            content = jwt.api_jws.decode(token, jwt.Key.load(key.key, algorithm))
            return msgspec.json.decode(content, type=dict[str, Any])
        except (jwt.PyJWTError, ValueError, TypeError, RecursionError, msgspec.DecodeError):
            continue
    if key_id is None or all(key.key_id != key_id for key in named):
        raise UnknownKey("is signed with a key that the provider does not publish")
    raise BadToken("has an invalid signature")
