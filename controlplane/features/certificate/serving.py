"""Chooses the certificate for the name that a TLS client asks for."""

from __future__ import annotations

import logging
import os
import ssl
from collections.abc import Iterable
from ipaddress import ip_address
from urllib.parse import urlsplit

from controlplane.crypto.encryption import Encryptor
from controlplane.features.certificate.keys import decrypt_key
from controlplane.state.cluster_state import ClusterState
from shared.errors import NovacronError
from shared.records.public_certificate import (
    PUBLIC_CERTIFICATE,
    IssuedCertificate,
    PublicCertificate,
)
from shared.runtime import linux

log = logging.getLogger(__name__)


def stored_certificate(state: ClusterState) -> PublicCertificate:
    """Return the record, or an empty one."""
    return state.find(PublicCertificate, PUBLIC_CERTIFICATE) or PublicCertificate()


def public_host(state: ClusterState) -> str:
    """Return the public URL's host; empty unless it can have a certificate of its own.

    Clients send no SNI for an address, and proxies ask for ``localhost`` to verify a replica.
    """
    cluster = state.cluster()
    host = (urlsplit(cluster.proxy.public_url).hostname or "") if cluster else ""
    try:
        ip_address(host)
    except ValueError:
        return "" if host == "localhost" else host.removesuffix(".")
    return ""


def covers(names: Iterable[str], host: str) -> bool:
    """Return whether a certificate's names match a host; a wildcard stands for one label."""
    return not {host, f"*.{host.partition('.')[2]}"}.isdisjoint(names)


def server_context(chain: bytes, key: bytes) -> ssl.SSLContext:
    """Return a context like the API's own; the key touches no disk. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_alpn_protocols(["http/1.1"])
    with os.fdopen(linux.memfd_create("certificate"), "wb", buffering=0) as file:
        file.write(chain + key)
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context


class CertificateSelector:
    """``error`` says why this replica could not load the certificate at the last handshake."""

    def __init__(self, state: ClusterState, encryptor: Encryptor | None) -> None:
        self._state = state
        self._encryptor = encryptor
        self._loaded: tuple[IssuedCertificate, ssl.SSLContext] | None = None
        self.error = ""

    def select(self, server_name: str) -> ssl.SSLContext | None:
        """Return the public certificate's context, or None for the replica's own."""
        issued = stored_certificate(self._state).issued
        if issued is None:
            return None
        name = server_name.lower().removesuffix(".")
        # The earlier host stays, so that a mistyped public URL locks nobody out.
        if name not in (issued.host, public_host(self._state)) or not covers(issued.names, name):
            return None
        if self._loaded is None or self._loaded[0] != issued:
            try:
                key = decrypt_key(self._encryptor, issued.key)
                self._loaded = issued, server_context(issued.chain, key)
            except (NovacronError, OSError) as error:
                if str(error) != self.error:
                    log.error("cannot load the public certificate: %s", error)
                self.error = str(error)
            else:
                self.error = ""
        return self._loaded[1] if self._loaded else None
