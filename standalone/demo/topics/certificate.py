"""Uploads a certificate for a sample host name."""

from __future__ import annotations

from datetime import timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from controlplane.features.certificate.keys import key_pem
from standalone.demo.builder import Builder, Step

HOST = "cloud.example.com"


async def _upload(builder: Builder) -> None:
    key, now = ec.generate_private_key(ec.SECP256R1()), builder.clock.now()
    name = x509.Name.from_rfc4514_string(f"CN={HOST},O=Example")
    pem = (
        x509.CertificateBuilder(name, name, key.public_key(), 1)
        .not_valid_before(now)
        .not_valid_after(now + timedelta(days=200))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(HOST)]), critical=False)
        .sign(key, hashes.SHA256())
        .public_bytes(serialization.Encoding.PEM)
    )
    await _set_public_url(builder, f"https://{HOST}")
    body = {"certificate": pem.decode(), "key": key_pem(key).decode()}
    await builder.request("PUT", "/cluster/certificate", body)
    # Login links must lead to the demo's own address.
    await _set_public_url(builder, "")


async def _set_public_url(builder: Builder, url: str) -> None:
    await builder.request("PATCH", "/cluster/settings", {"proxy": {"public_url": url}})


STEPS = (Step(20, _upload),)
