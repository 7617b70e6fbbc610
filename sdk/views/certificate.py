"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class IssuedCertificateView(Struct, frozen=True):
    names: tuple[str, ...] = ()
    issuer: str = ""
    fingerprint: str = ""
    chain_length: int = 0
    not_before: datetime | None = None
    not_after: datetime | None = None


class AcmeView(Struct, frozen=True):
    directory: str = ""
    ca: str = ""
    email: str = ""
    http_port: int = 0
    due_at: datetime | None = None
    failures: int = 0
    error: str = ""


class CertificateView(Struct, frozen=True):
    host: str = ""
    issued: IssuedCertificateView | None = None
    acme: AcmeView | None = None
