"""Issues certificates as a public CA does: below a root and an intermediate."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from controlplane.features.certificate.keys import key_pem

HOST = "cloud.example.test"


class Issued:
    """A certificate with its key; that of a CA if the name ends with ``CA``."""

    def __init__(
        self,
        name: str = HOST,
        issuer: Issued | None = None,
        start: datetime | None = None,
        days: int = 90,
        key: Any = None,
    ) -> None:
        self.key: Any = key or ec.generate_private_key(ec.SECP256R1())
        self.name: x509.Name = x509.Name.from_rfc4514_string(f"CN={name}")
        issuer, start = issuer or self, start or datetime.now(UTC)
        is_ca = name.endswith("CA")
        names = x509.SubjectAlternativeName([x509.DNSName(name)])
        self.pem = (
            x509.CertificateBuilder(issuer.name, self.name, self.key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(start)
            .not_valid_after(start + timedelta(days=days))
            .add_extension(x509.BasicConstraints(True, None) if is_ca else names, critical=is_ca)
            .sign(issuer.key, hashes.SHA256())
            .public_bytes(serialization.Encoding.PEM)
            .decode()
        )
        self.key_pem = key_pem(self.key).decode()
        self.body = {"certificate": self.pem, "key": self.key_pem}
