"""Makes the TLS contexts with which this product's processes connect to others.

Python 3.13 refuses certificates whose issuer's leaves out a "key usage" or an "authority key
identifier", as most home-made CAs do: ``openssl req -x509`` writes neither. Other programs on the
same machine trust them, and they are no less safe, so these contexts do, too. Chains, dates and
host names are verified as ever.
"""

from __future__ import annotations

import ssl


def trusting(*, ca_file: str | None = None, ca_pem: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts the given CA alone or, without one, those of the system.

    Raises OSError (of which ssl.SSLError is one) for a CA that cannot be read.
    """
    context = ssl.create_default_context(cafile=ca_file, cadata=ca_pem)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def unverified() -> ssl.SSLContext:
    """Return a context that takes every certificate, for a caller that judges it by itself."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
