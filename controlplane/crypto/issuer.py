"""Signs nodes' certificates with the CAs whose keys this replica holds.

It keeps those keys in memory and defines the certificates' contents. The commands of
``commands/node/admission.py`` decide who gets a certificate; nothing here is stored.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Protocol

from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct

from controlplane.crypto import pki
from shared.errors import FieldError, ValidationFailed
from shared.records.admission import REQUEST_BYTES_MAX, Issued, IssuedToVault, Renewal
from shared.runtime.clock import Clock
from shared.transport.tls import Identity, ProcessRole

# Nothing renews it: ``novacron doctor`` says in time that the vault has to join again.
VAULT_LIFETIME = pki.LEAF_LIFETIME


class CertificatePlan(Struct, frozen=True, kw_only=True):
    """Contents of a certificate before it is signed: key, serial number, expiry."""

    key: ec.EllipticCurvePublicKey
    serial: int
    expires_at: datetime

    @property
    def key_sha256(self) -> str:
        """The digest of the key, as in ``JoinToken.used_key``."""
        return pki.key_digest(self.key)

    @property
    def serial_text(self) -> str:
        """The serial number, as in ``Admission.serials``."""
        return f"{self.serial:x}"


class NodePlan(CertificatePlan, frozen=True, kw_only=True):
    """Contents of the certificates of a node's agent and of its QEMU."""

    qemu_key: ec.EllipticCurvePublicKey


class Trust(Struct, frozen=True):
    """The CAs that nodes trust, as PEM: see ``shared.records.admission.Issued``."""

    ca: bytes
    agents_ca: bytes
    qemu_ca: bytes


class CertificateIssuer(Protocol):
    """Issues certificates for the services."""

    @property
    def ca_sha256(self) -> str:
        """The fingerprint by which a joining node recognizes the control plane."""
        ...

    @property
    def ca(self) -> bytes: ...

    @property
    def agents_ca(self) -> bytes: ...

    def plan(self, request: Renewal) -> NodePlan: ...

    def issue(self, name: str, plan: NodePlan, enrolment: int) -> Issued: ...

    def plan_vault(self, request: str) -> CertificatePlan: ...

    def issue_vault(self, name: str, plan: CertificatePlan) -> IssuedToVault: ...


class Issuer:
    def __init__(
        self,
        cell: str,
        agents: pki.Authority,
        qemu: pki.Authority,
        trust: Trust,
        lifetime: timedelta,
        clock: Clock,
    ) -> None:
        self._cell = cell
        self._agents = agents
        self._qemu = qemu
        self._trust = trust
        self._lifetime = lifetime
        self._clock = clock
        self.ca_sha256 = pki.fingerprint(trust.ca)
        self.ca = trust.ca
        self.agents_ca = trust.agents_ca

    def plan(self, request: Renewal) -> NodePlan:
        """Check a node's certificate requests. Raises ValidationFailed with every fault."""
        faults: list[FieldError] = []
        agent_key = _key(request.agent_request, "/agent_request", faults)
        qemu_key = _key(request.qemu_request, "/qemu_request", faults)
        if agent_key is None or qemu_key is None:
            raise ValidationFailed(tuple(faults))
        expires_at = self._clock.now() + self._lifetime
        return NodePlan(
            key=agent_key,
            qemu_key=qemu_key,
            serial=pki.new_serial(),
            expires_at=expires_at.replace(microsecond=0),
        )

    def plan_vault(self, request: str) -> CertificatePlan:
        """Check a vault's certificate request. Raises ValidationFailed."""
        faults: list[FieldError] = []
        key = _key(request, "/request", faults)
        if key is None:
            raise ValidationFailed(tuple(faults))
        expires_at = (self._clock.now() + VAULT_LIFETIME).replace(microsecond=0)
        return CertificatePlan(key=key, serial=pki.new_serial(), expires_at=expires_at)

    def issue_vault(self, name: str, plan: CertificatePlan) -> IssuedToVault:
        """Return a vault's certificate: nobody but those who call a vault accepts it."""
        now = self._clock.now()
        certificate = pki.issue(
            self._agents,
            Identity(self._cell, ProcessRole.VAULT, name),
            [],
            plan.key,
            now,
            lifetime=plan.expires_at - now,
            serial=plan.serial,
        )
        return IssuedToVault(
            certificate=certificate.decode(),
            ca=self._trust.ca.decode(),
            peers_ca=(self._trust.agents_ca + self._trust.ca).decode(),
            expires_at=plan.expires_at,
        )

    def issue(self, name: str, plan: NodePlan, enrolment: int) -> Issued:
        """Return a node's certificates.

        The only name in them is the node's own, which peers check. An address is a machine's own
        claim, and might be another machine's.
        """
        now = self._clock.now()
        lifetime = plan.expires_at - now
        certificate = pki.issue(
            self._agents,
            Identity(self._cell, ProcessRole.AGENT, name),
            [],
            plan.key,
            now,
            lifetime=lifetime,
            serial=plan.serial,
            enrolment=enrolment,
        )
        qemu_certificate = pki.issue(
            self._qemu,
            Identity(self._cell, ProcessRole.QEMU, name),
            [],
            plan.qemu_key,
            now,
            lifetime=lifetime,
        )
        return Issued(
            certificate=certificate.decode(),
            qemu_certificate=qemu_certificate.decode(),
            ca=self._trust.ca.decode(),
            # Nodes set up by ``novacron init`` have certificates from the cluster CA.
            peers_ca=(self._trust.agents_ca + self._trust.ca).decode(),
            qemu_ca=self._trust.qemu_ca.decode(),
            expires_at=plan.expires_at,
        )


def _key(request: str, pointer: str, faults: list[FieldError]) -> ec.EllipticCurvePublicKey | None:
    if len(request) > REQUEST_BYTES_MAX:
        faults.append(FieldError(pointer, "too_long", f"is larger than {REQUEST_BYTES_MAX} bytes"))
        return None
    try:
        return pki.requested_key(request.encode())
    except ValueError as error:
        faults.append(
            FieldError(
                pointer, "not_a_request", f"is not a certificate request (PKCS #10): {error}"
            )
        )
        return None
