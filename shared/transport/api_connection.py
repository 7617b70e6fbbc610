"""Connects to a replica's API, also under the name that has the cluster's public certificate."""

from __future__ import annotations

import http.client
import socket
import ssl
from contextlib import suppress
from typing import Any

from shared.transport import client_tls


class ApiConnection(http.client.HTTPSConnection):
    """``pinned_ca`` is the PEM that ``context`` trusts, or empty.

    If that CA does not verify the server, a second handshake omits the name (SNI), so a replica
    serves its own certificate. Chain and host name are verified both times.
    """

    def __init__(
        self, host: str, port: int, timeout_s: float, context: ssl.SSLContext, pinned_ca: str
    ) -> None:
        super().__init__(host, port, timeout=timeout_s, context=context)
        self._pinned_ca = pinned_ca
        self._minimum_version = context.minimum_version

    def connect(self) -> None:
        try:
            super().connect()
        except ssl.SSLCertVerificationError:
            if not (self._pinned_ca and self._connect_without_sni()):
                raise

    def _connect_without_sni(self) -> bool:
        context = client_tls.trusting(ca_pem=self._pinned_ca)
        context.minimum_version = self._minimum_version
        # The ssl module checks only a name that it has sent.
        context.check_hostname = False
        with suppress(ssl.SSLError):
            plain = socket.create_connection((self.host, self.port), self.timeout)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            link = context.wrap_socket(plain)
            names: Any = (link.getpeercert() or {}).get("subjectAltName", ())
            if self.host.lower() in (name.lower() for kind, name in names if kind == "DNS"):
                self.sock = link
                return True
            link.close()
        return False
