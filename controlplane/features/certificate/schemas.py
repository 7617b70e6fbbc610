"""Defines the requests and views of the public certificate."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
# A long chain has 10 KiB.
Pem = Annotated[str, Meta(max_length=65536)]


class AcmeRequest(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``ca`` verifies a private directory. Replicas answer challenges on ``http_port``."""

    agree_tos: bool = False
    directory: Annotated[str, Meta(max_length=2000)] = LETS_ENCRYPT
    ca: Pem = ""
    email: Annotated[str, Meta(max_length=254)] = ""
    http_port: Annotated[int, Meta(ge=1, le=65535)] = 80


class CertificateRequest(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Either ``certificate`` with its intermediates and ``key``, both as PEM, or ``acme``."""

    certificate: Pem = ""
    key: Pem = ""
    acme: AcmeRequest | None = None

    def __repr__(self) -> str:
        return "CertificateRequest(…)"


class IssuedCertificateView(Struct, frozen=True, kw_only=True):
    """``fingerprint`` is SHA-256. ``chain_length`` includes the certificate itself."""

    names: tuple[str, ...]
    issuer: str
    fingerprint: str
    chain_length: int
    not_before: datetime
    not_after: datetime


class AcmeView(Struct, frozen=True, kw_only=True):
    """``due_at`` is the next renewal or retry, and null during one. ``error`` is the last one's."""

    directory: str
    ca: str
    email: str
    http_port: int
    due_at: datetime | None
    failures: int
    error: str


class CertificateView(Struct, frozen=True, kw_only=True):
    """``host`` is the public URL's DNS name, if it has one. ``issued`` is what replicas serve."""

    host: str
    issued: IssuedCertificateView | None
    acme: AcmeView | None
