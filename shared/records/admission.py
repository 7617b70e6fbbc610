"""Defines the records and messages by which a node joins a cluster.

A **join token** admits one node or vault, once. An **admission** records the valid certificates of
one node, by its name; any other certificate is refused. A certificate request (PKCS #10, PEM)
proves that its sender has the key; the control plane uses nothing else from it, and decides itself
whom the certificate identifies.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.model import Problem, Record

RENEW_METHOD = "/novacron.Agents/Renew"

# A request for a certificate is 500 bytes.
REQUEST_BYTES_MAX = 8 * 1024
# One used generation identifies a machine that joins again; some may be of VMs that have left it.
GENERATIONS_SHOWN_MAX = 100


class JoinToken(Record, frozen=True, kw_only=True):
    """A token's record; its secret is 256 random bits, of which the SHA-256 is stored.

    ``nodes``: names, or patterns with ``*``, that may join with it; empty for any. ``vault``: the
    token admits the vault of this name, and no node. ``used_by`` is the machine that joined, with
    the key whose SHA-256 is ``used_key``: only that one may ask again.
    """

    sha256: str
    nodes: tuple[str, ...] = ()
    vault: str = ""
    needs_approval: bool = False
    created_at: datetime
    created_by: str
    expires_at: datetime
    used_by: str = ""
    used_key: str = ""


class Admission(Record, frozen=True, kw_only=True):
    """The valid certificates of the node whose name is the ``id``.

    ``serials`` are those of its newest certificate and of the one with which it asked for that, in
    hex: if the answer was lost, the node still has a valid one. A node that is not ``approved`` has
    none yet; one that is ``revoked`` needs a new join token to come back. ``key_sha256`` is of the
    key that it joined with. ``enrolment`` counts how often it has joined after a revocation. Its
    certificates have that number, by which OVN and a restored cluster tell them from the revoked
    ones.
    """

    address: str
    approved: bool
    key_sha256: str = ""
    serials: tuple[str, ...] = ()
    expires_at: datetime | None = None
    token: str = ""
    created_at: datetime
    revoked_at: datetime | None = None
    reason: str = ""
    enrolment: int = 0

    @property
    def is_restored(self) -> bool:
        """Whether a restore has left only the ``enrolment``, until the node's next renewal."""
        return self.approved and not (self.serials or self.token or self.revoked_at)


class Renewal(Struct, frozen=True, kw_only=True):
    """An agent's request for new certificates, over a connection that uses its present one.

    ``boot_id`` is its machine's; empty from agents of 0.7.
    """

    agent_request: str
    qemu_request: str
    boot_id: str = ""


class Issued(Struct, frozen=True, kw_only=True, tag="issued"):
    """New certificates, and the CA certificates to trust with them; all PEM.

    ``ca`` signs those of replicas, ``peers_ca`` those of other nodes' agents, ``qemu_ca`` those of
    their QEMUs.
    """

    certificate: str
    qemu_certificate: str
    ca: str
    peers_ca: str
    qemu_ca: str
    expires_at: datetime


class IssuedToVault(Struct, frozen=True, kw_only=True):
    """A vault's certificate, and the CA certificates that it trusts; all PEM.

    ``ca`` signs those of replicas, ``peers_ca`` those of nodes' agents.
    """

    certificate: str
    ca: str
    peers_ca: str
    expires_at: datetime


class RenewalRefused(Struct, frozen=True, kw_only=True, tag="refused"):
    problem: Problem


RenewalAnswer = Issued | RenewalRefused
