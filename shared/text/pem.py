"""Extracts the certificates from a PEM file, and ignores other text in it."""

from __future__ import annotations

import re

from shared.errors import TextUnreadable
from shared.text.text_files import decode_text

_CERTIFICATE = re.compile(
    r"-----BEGIN (?:X509 |TRUSTED )?CERTIFICATE-----[A-Za-z0-9+/=\s]+"
    r"-----END (?:X509 |TRUSTED )?CERTIFICATE-----"
)
# An ASN.1 sequence with a length of two bytes, as every certificate begins in DER.
_DER = b"\x30\x82"


def certificates(data: bytes, name: str) -> list[str]:
    """Return each certificate as PEM that ends with a line feed. Raises TextUnreadable."""
    if data.startswith(_DER):
        raise TextUnreadable(
            f"{name}: is a certificate in DER format: convert it to PEM (openssl x509 -inform der "
            f"-in {name} -out ca.pem)"
        )
    # The text of `openssl x509 -text` before a block may have any encoding.
    plain = bytes(byte for byte in data if byte < 128) if b"\0" not in data else data
    found = _CERTIFICATE.findall(decode_text(plain, name))
    if not found:
        raise TextUnreadable(f"{name}: contains no certificate (-----BEGIN CERTIFICATE-----)")
    return [f"{block}\n" for block in found]
