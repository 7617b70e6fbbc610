"""Orders a certificate for one name by ACME (RFC 8555) with the challenge ``http-01``."""

from __future__ import annotations

import asyncio
import hashlib
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any, TypeVar

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from jwt import Key, PyJWS
from jwt.algorithms import ECAlgorithm
from jwt.utils import base64url_encode
from msgspec import Struct

from controlplane.features.certificate.transport import AcmeFailed, AcmeResponse, AcmeTransport
from shared.records.public_certificate import AcmeState
from shared.runtime.clock import Clock

T = TypeVar("T")

# A CA behind a load balancer refuses a few percent of its own nonces.
NONCE_ATTEMPTS = 10
# A CA's replicas may not know a new object yet: the waits before a 404 is believed.
NOT_FOUND_WAITS_S = (1, 2, 4, 8)
# A finalized order counts against the CA's limits, so only every fifth failure drops it.
FINALIZED_ATTEMPTS = 5
POLL_S = 1.0
POLL_MAX_S = 30.0
# The longest window of Let's Encrypt's rate limits.
RETRY_AFTER_MAX_S = 7 * 86400
COMMON_NAME_CHARS_MAX = 64


class _Directory(Struct, rename="camel"):
    new_nonce: str
    new_account: str
    new_order: str


class _Problem(Struct):
    type: str = ""
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.detail} ({self.type.rpartition(':')[2]})" if self.type else self.detail


class _Challenge(Struct):
    type: str
    url: str
    status: str
    error: _Problem | None = None


class _Authorization(Struct):
    status: str
    challenges: tuple[_Challenge, ...] = ()


class _Order(Struct):
    status: str
    authorizations: tuple[str, ...]
    finalize: str
    certificate: str | None = None
    error: _Problem | None = None


def thumbprint(account_key: bytes) -> str:
    """Return the account's part of every challenge response (RFC 7638)."""
    canonical = msgspec.json.encode(_jwk(account_key), order="sorted")
    return base64url_encode(hashlib.sha256(canonical).digest()).decode()


class AcmeClient:
    """One attempt, which begins with ``log_in``. All methods raise AcmeFailed.

    ``challenge_error`` is the reason of a failed validation that the CA still retries.
    """

    _directory: _Directory

    def __init__(
        self, transport: AcmeTransport, acme: AcmeState, account_key: bytes, clock: Clock
    ) -> None:
        self._transport = transport
        self._acme = acme
        self._key = account_key
        self._clock = clock
        self._identity: dict[str, Any] = {"jwk": _jwk(account_key)}
        self._nonce = ""
        self._answered: set[str] = set()
        self._is_finalized = False
        self.challenge_error = ""

    async def log_in(self) -> None:
        """Create the account, or find the one that has this key."""
        self._directory = _decode(await self._get(self._acme.directory), _Directory)
        contact = {"contact": [f"mailto:{self._acme.email}"]} if self._acme.email else {}
        account = await self._post(
            self._directory.new_account, {"termsOfServiceAgreed": True, **contact}
        )
        url = _header(account, "location")
        self._identity = {"kid": url}
        if contact and account.status != HTTPStatus.CREATED:
            await self._post(url, contact)

    async def create_order(self) -> str:
        order = {"identifiers": [{"type": "dns", "value": self._acme.host}]}
        return _header(await self._post(self._directory.new_order, order), "location")

    async def complete_order(self, url: str, key: bytes) -> str:
        """Continue an order from any state, and return its chain. The caller limits the time."""
        while True:
            response = await self._post(url)
            order = _decode(response, _Order)
            self._is_finalized |= order.status in ("processing", "valid")
            if order.status == "valid" and order.certificate:
                return (await self._post(order.certificate)).body.decode("ascii", "replace")
            if order.status == "ready" and not self._is_finalized:
                await self._post(order.finalize, {"csr": _signing_request(self._acme.host, key)})
                self._is_finalized = True
            elif order.status not in ("ready", "processing"):
                for authorization in order.authorizations:
                    await self._authorize(authorization)
                if order.status != "pending":
                    raise AcmeFailed(f"the order is {order.status}: {order.error or 'no reason'}")
            await asyncio.sleep(min(max(self._retry_after_s(response), POLL_S), POLL_MAX_S))

    async def _authorize(self, url: str) -> None:
        authorization = _decode(await self._post(url), _Authorization)
        self.challenge_error = ""
        if authorization.status == "valid":
            return
        offered = {challenge.type: challenge for challenge in authorization.challenges}
        challenge = offered.get("http-01")
        if challenge is None:
            raise AcmeFailed("the CA does not offer the challenge http-01: upload a certificate")
        failure = (
            f"the CA could not validate {self._acme.host}, whose port 80 must lead to the "
            f"replicas: {challenge.error or authorization.status}"
        )
        if authorization.status != "pending":
            raise AcmeFailed(failure)
        if challenge.status == "pending" and url not in self._answered:
            self._answered.add(url)
            await self._post(challenge.url, {})
        elif challenge.error is not None:
            if challenge.status == "pending":  # smallstep's CA waits for another answer.
                raise AcmeFailed(failure, is_transient=True)
            self.challenge_error = failure

    async def _get(self, url: str) -> AcmeResponse:
        return self._checked(await self._transport.send(self._acme, url))

    async def _post(self, url: str, payload: object = None) -> AcmeResponse:
        """Send a signed request; without a payload it only reads."""
        content = b"" if payload is None else msgspec.json.encode(payload)
        response = await self._send_signed(url, content)
        for wait_s in NOT_FOUND_WAITS_S:
            if response.status != HTTPStatus.NOT_FOUND:
                break
            await asyncio.sleep(wait_s)
            response = await self._send_signed(url, content)
        return self._checked(response)

    async def _send_signed(self, url: str, content: bytes) -> AcmeResponse:
        for _ in range(NONCE_ATTEMPTS):
            if not self._nonce:
                self._nonce = _header(await self._get(self._directory.new_nonce), "replay-nonce")
            header = {"typ": None, "nonce": self._nonce, "url": url, **self._identity}
            parts = PyJWS().encode(content, Key.load(self._key, "ES256"), headers=header).split(".")
            signed = dict(zip(("protected", "payload", "signature"), parts, strict=True))
            response = await self._transport.send(self._acme, url, msgspec.json.encode(signed))
            self._nonce = response.headers.get("replay-nonce", "")
            if not _problem(response).type.endswith(":badNonce"):
                break
        return response

    def _checked(self, response: AcmeResponse) -> AcmeResponse:
        status = response.status
        if status < HTTPStatus.MULTIPLE_CHOICES:
            return response
        is_busy = status == HTTPStatus.TOO_MANY_REQUESTS or status >= HTTPStatus.BAD_GATEWAY
        is_kept = self._is_finalized and (self._acme.failures + 1) % FINALIZED_ATTEMPTS != 0
        raise AcmeFailed(
            f"the ACME server responded with status {status}: {_problem(response)}",
            is_transient=is_busy or is_kept,
            retry_after_s=self._retry_after_s(response),
        )

    def _retry_after_s(self, response: AcmeResponse) -> float:
        text = response.headers.get("retry-after", "0")
        try:
            if text.isdecimal():
                return min(int(text), RETRY_AFTER_MAX_S)
            wait = parsedate_to_datetime(text) - self._clock.now()
        except (ValueError, TypeError, OverflowError):
            return 0.0
        return min(wait.total_seconds(), RETRY_AFTER_MAX_S)


def _decode(response: AcmeResponse, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(response.body, type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise AcmeFailed(f"the response is not ACME ({error}): check --directory") from error


def _problem(response: AcmeResponse) -> _Problem:
    try:
        return _decode(response, _Problem)
    except AcmeFailed:
        return _Problem(detail="check --directory, and the CA's status")


def _header(response: AcmeResponse, name: str) -> str:
    if not response.headers.get(name):
        raise AcmeFailed(f"the ACME server's response lacks the header {name}")
    return response.headers[name]


def _load(pem: bytes) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(pem, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey), "new_key created it"
    return key


def _jwk(key: bytes) -> dict[str, Any]:
    return ECAlgorithm.to_jwk(_load(key).public_key(), as_dict=True)


def _signing_request(host: str, key: bytes) -> str:
    fits = len(host) <= COMMON_NAME_CHARS_MAX
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, host)] if fits else [])
    request = (
        x509.CertificateSigningRequestBuilder(subject)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=not fits)
        .sign(_load(key), hashes.SHA256())
    )
    return base64url_encode(request.public_bytes(serialization.Encoding.DER)).decode()
