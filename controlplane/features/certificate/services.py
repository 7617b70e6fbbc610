"""Shows, sets, renews and removes the public certificate."""

from __future__ import annotations

import re
import ssl

from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.features.certificate.acme import thumbprint
from controlplane.features.certificate.chain import validated
from controlplane.features.certificate.commands import (
    RemovePublicCertificate,
    RenewPublicCertificate,
    SetPublicCertificate,
)
from controlplane.features.certificate.keys import encrypt_key, new_key
from controlplane.features.certificate.schemas import (
    AcmeRequest,
    AcmeView,
    CertificateRequest,
    CertificateView,
    IssuedCertificateView,
)
from controlplane.features.certificate.serving import public_host, stored_certificate
from controlplane.features.certificate.transport import https_url
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.scope import needs
from shared.errors import FieldError, TextUnreadable, ValidationFailed
from shared.records.public_certificate import AcmeState, PublicCertificate
from shared.text.pem import certificates
from shared.transport import client_tls

_NO_HOST = (
    "the cluster needs a public URL with a DNS name, not an address or localhost: run novacron "
    "cluster settings --public-url https://NAME:8443"
)


@needs(Permission.CLUSTER_READ)
async def get_certificate(context: Context, principal: Principal) -> CertificateView:
    return await certificate_view(context)


@needs(Permission.CLUSTER_WRITE)
async def set_certificate(
    context: Context, principal: Principal, request: CertificateRequest
) -> CertificateView:
    """Raises UpgradeUnfinished, ValidationFailed."""
    require_level(context.state, TOPOLOGY_LEVEL, "a public certificate")
    host, now = public_host(context.state), context.clock.now()
    errors = [] if host else [FieldError("", "no_public_url", _NO_HOST)]
    if request.acme and (request.certificate or request.key):
        errors.append(FieldError("/acme", "conflict", "omit either acme, or certificate and key"))
    try:
        if request.acme:
            record = PublicCertificate(acme=_new_account(context, request.acme, host))
        else:
            # Checking a large RSA key takes a second.
            issued = await context.offload(
                lambda: validated(request.certificate, request.key, host, now, context.encryptor)
            )
            record = PublicCertificate(issued=issued)
    except ValidationFailed as invalid:
        errors += invalid.errors
    if errors:
        raise ValidationFailed(tuple(errors))
    await context.execute(SetPublicCertificate(record=record, by=principal.author))
    return await certificate_view(context)


@needs(Permission.CLUSTER_WRITE)
async def renew_certificate(context: Context, principal: Principal) -> CertificateView:
    """Raises StateConflict without ACME."""
    await context.execute(RenewPublicCertificate(by=principal.author))
    return await certificate_view(context)


@needs(Permission.CLUSTER_WRITE)
async def remove_certificate(context: Context, principal: Principal) -> CertificateView:
    """Raises StateConflict if there is none."""
    await context.execute(RemovePublicCertificate(by=principal.author))
    return await certificate_view(context)


async def certificate_view(context: Context) -> CertificateView:
    record, host = stored_certificate(context.state), public_host(context.state)
    issued_view = acme_view = None
    if issued := record.issued:
        issued_view = IssuedCertificateView(
            names=issued.names,
            issuer=issued.issuer,
            fingerprint=issued.fingerprint,
            chain_length=issued.chain.count(b"-BEGIN "),
            not_before=issued.not_before,
            not_after=issued.not_after,
        )
    if acme := record.acme:
        acme_view = AcmeView(
            directory=acme.directory,
            ca=acme.ca,
            email=acme.email,
            http_port=acme.http_port,
            due_at=acme.due_at if host in ("", acme.host) else None,
            failures=acme.failures,
            error=acme.error,
        )
    return CertificateView(host=host, issued=issued_view, acme=acme_view)


def _new_account(context: Context, request: AcmeRequest, host: str) -> AcmeState:
    errors, ca = [], ""
    if not request.agree_tos:
        message = "read the CA's terms of service, and agree to them"
        errors.append(FieldError("/acme/agree_tos", "missing", message))
    try:
        https_url(request.directory)
    except ValueError:
        message = "must be an https URL without a user, such as https://ca.example.com/directory"
        errors.append(FieldError("/acme/directory", "bad_format", message))
    if request.email and not re.fullmatch(r"[\w.+'-]+@[\w.-]+", request.email, re.ASCII):
        message = "must be one address, such as ops@example.com"
        errors.append(FieldError("/acme/email", "bad_format", message))
    # A replica that restarts could otherwise lose its own port to the challenges.
    own = [end for replica in context.replicas() for end in (replica.url, replica.agent_address)]
    if any(address.rstrip("/").endswith(f":{request.http_port}") for address in own):
        message = "is the port of the API or of agents: choose a free one"
        errors.append(FieldError("/acme/http_port", "conflict", message))
    if request.ca:
        try:
            ca = "".join(certificates(request.ca.encode(), ""))
            client_tls.trusting(ca_pem=ca)
        except (TextUnreadable, ssl.SSLError, TypeError):
            errors.append(FieldError("/acme/ca", "bad_format", "must be a CA certificate as PEM"))
    if errors:
        raise ValidationFailed(tuple(errors))
    key = new_key()
    return AcmeState(
        host=host,
        directory=request.directory,
        ca=ca,
        email=request.email,
        http_port=request.http_port,
        account_key=encrypt_key(context.encryptor, key),
        thumbprint=thumbprint(key),
    )
