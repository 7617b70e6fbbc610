"""Records the certificate that replicas serve under the host name of the public URL."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.model import Record

PUBLIC_CERTIFICATE = "public-certificate"


class EncryptedKey(Struct, frozen=True, gc=False):
    key_id: str
    private: bytes


class IssuedCertificate(Struct, frozen=True, kw_only=True, gc=False):
    """``chain`` is PEM, leaf first. ``host`` is the name that it was uploaded or ordered for."""

    host: str
    chain: bytes
    key: EncryptedKey
    names: tuple[str, ...]
    issuer: str
    fingerprint: str
    not_before: datetime
    not_after: datetime


class AcmeOrder(Struct, frozen=True, gc=False):
    """An order in progress, which the next leader continues."""

    url: str
    key: EncryptedKey


class AcmeState(Struct, frozen=True, kw_only=True, gc=False):
    """An ACME account, and the schedule of its orders for ``host``.

    ``due_at`` is the next renewal or retry; None while an attempt is requested or in progress.
    ``failures`` counts the attempts since the last success, and ``error`` is the last one's.
    """

    host: str
    directory: str
    ca: str = ""
    email: str = ""
    http_port: int
    account_key: EncryptedKey
    thumbprint: str
    order: AcmeOrder | None = None
    due_at: datetime | None = None
    failures: int = 0
    error: str = ""


class PublicCertificate(Record, frozen=True, kw_only=True):
    """A singleton. An uploaded certificate has no ``acme``."""

    id: str = PUBLIC_CERTIFICATE
    issued: IssuedCertificate | None = None
    acme: AcmeState | None = None
