"""Defines what the ends of a relay show each other, and how long they may take for that.

Unlike ``link.py`` it does not import ``ssl``, which the agent's own process never needs.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from shared.runtime.timeouts import TIMEOUT_FACTOR

TOKEN_BYTES = 32
# As in ``shared.transport.tls``, whose imports would double the start-up time.
SCHEME = "novacron://"
# The other node is near; its agent starts a process within some ten milliseconds.
GREETING_LIMIT_S = 10.0 * TIMEOUT_FACTOR


class TlsFiles(NamedTuple):
    """Paths of PEM files: the CA certificate, and this node's certificate and key."""

    ca: str
    certificate: str
    key: str


class Peer(NamedTuple):
    """The identity in a peer's certificate. ``ca`` is the PEM of another cluster that issued it."""

    identity: str
    ca: str = ""


def identity_in(certificate: Mapping[str, Any]) -> str:
    """Return the NovaCron identity in a certificate, given as by ``getpeercert``.

    Raises PermissionError unless there is exactly one.
    """
    names = certificate.get("subjectAltName", ())
    # Each entry is a pair of kind and value.
    uris = [str(entry[1]) for entry in names if entry[0] == "URI"]
    ours = [uri for uri in uris if uri.startswith(SCHEME)]
    if len(ours) != 1:
        raise PermissionError(f"the certificate has {len(ours)} NovaCron identities instead of one")
    return ours[0]


def server_name(digest: str) -> str:
    """Return the name that a caller asks for, given its token's SHA-256."""
    return f"copy-{digest[:32]}"
