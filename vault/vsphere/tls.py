"""Connects to a server that shows one confirmed certificate. The vault uses this module as well.

The pin is the certificate's SHA-256, whoever has signed it, and also after it has expired, as those
of many ESXi hosts have. pyvmomi's own ``thumbprint`` counts only after verification has failed.
"""

from __future__ import annotations

import base64
import hashlib
import http.client
import ssl
from http import HTTPStatus
from typing import Any

from shared.parts.import_sources import CERTIFICATE_KEY

TIMEOUT_S = 60.0
_VERSIONS_PATH = "/sdk/vimServiceVersions.xml"
_VERSIONS_BYTES_MAX = 65536


class OtherCertificate(Exception):
    pass


class NotVsphere(Exception):
    pass


class PinningContext(ssl.SSLContext):
    """Nothing is sent to a server with another certificate. Without a pin, it takes the first."""

    host_key = ""

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        wrapped = super().wrap_socket(*arguments, **options)
        digest = hashlib.sha256(wrapped.getpeercert(binary_form=True) or b"").digest()
        shown = f"{CERTIFICATE_KEY} {base64.b64encode(digest).decode()}"
        self.host_key = self.host_key or shown
        if shown != self.host_key:
            wrapped.close()
            raise OtherCertificate
        return wrapped


def pinning(host_key: str = "") -> PinningContext:
    context = PinningContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode, context.host_key = False, ssl.CERT_NONE, host_key
    return context


def api_versions(address: str, port: int, context: PinningContext, limit_s: float) -> str:
    """Return the document that lists a server's API versions; it needs no login.

    Raises NotVsphere, OtherCertificate, OSError, HTTPException.
    """
    connection = http.client.HTTPSConnection(address, port, timeout=limit_s, context=context)
    try:
        connection.request("GET", _VERSIONS_PATH)
        response = connection.getresponse()
        if response.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            raise http.client.HTTPException(f"{response.status} {response.reason}")
        document = response.read(_VERSIONS_BYTES_MAX).decode(errors="replace")
    finally:
        connection.close()
    if "<name>urn:vim25</name>" not in document:
        raise NotVsphere
    return document
