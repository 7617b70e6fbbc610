"""Diagnoses why a replica refuses this agent's TLS connection, which gRPC does not report.

It makes a handshake of its own with the same certificates, after gRPC has failed. Blocking;
bounded.
"""

from __future__ import annotations

import socket
import ssl

from agent.config import TlsConfig
from shared.text.addresses import host_and_port
from shared.transport import client_tls
from shared.transport.tls import clock_remedy

LIMIT_S = 3.0
REFUSED = "it rejects this node's certificate: see its log"


def diagnose_connection(address: str, tls: TlsConfig) -> str:
    """Return why a TLS connection to ``address`` fails, or an empty string."""
    host, port = host_and_port(address)
    try:
        context = client_tls.trusting(ca_file=str(tls.ca))
        context.load_cert_chain(tls.certificate, tls.key)
        context.set_alpn_protocols(["h2"])
    except OSError as error:
        return f"this node's certificates cannot be read: {error}"
    try:
        with (
            socket.create_connection((host, port), LIMIT_S) as connection,
            context.wrap_socket(connection, server_hostname=host) as link,
        ):
            # In TLS 1.3 a client learns of a refusal of its certificate only after the handshake;
            # gRPC's servers close without a reason, and write that into their own log.
            return "" if link.recv(1) else REFUSED
    except ssl.SSLCertVerificationError as error:
        reason = clock_remedy(error.verify_code) or error.verify_message
        return f"its certificate is not valid here: {reason}"
    except ssl.SSLError:
        return REFUSED
    except OSError as error:
        return (error.strerror or str(error)).lower()
