"""The sample of a public certificate."""

from __future__ import annotations

from shared.records.public_certificate import (
    AcmeOrder,
    AcmeState,
    EncryptedKey,
    IssuedCertificate,
    PublicCertificate,
)
from tests.worlds.samples.library import AT

CERTIFICATE = PublicCertificate(
    id="certificate-1",
    issued=IssuedCertificate(
        host="cloud.example.com",
        chain=b"chain",
        key=EncryptedKey("k1", b"certificate"),
        names=("*.example.com",),
        issuer="CN=Example CA",
        fingerprint="5e1f",
        not_before=AT,
        not_after=AT,
    ),
    acme=AcmeState(
        host="cloud.example.com",
        directory="https://ca.test/directory",
        ca="ca",
        email="ops@example.com",
        http_port=80,
        account_key=EncryptedKey("k1", b"account"),
        thumbprint="dGh1bWI",
        order=AcmeOrder("https://ca.test/order/1", EncryptedKey("k1", b"order")),
        due_at=AT,
        failures=1,
        error="timed out",
    ),
)
