"""Creates the cluster's certificate authorities, and certificates for replicas, agents and QEMUs.

It writes all private keys and sets the modes of their files, and holds a key only during a call.
Agents do not import this module: ``cryptography`` stays out of their memory.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable
from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from shared.errors import FieldError, ValidationFailed
from shared.transport.tls import Identity, ProcessRole

_COMMON_NAME_MAX = 64
CA_LIFETIME = timedelta(days=3653)
# The longest that common TLS stacks accept; for certificates that an operator renews.
LEAF_LIFETIME = timedelta(days=825)
# Nodes whose clocks are a little behind must accept a certificate made right now.
BACKDATED = timedelta(minutes=5)

KEY_MODE = 0o400
SECRET_MODE = 0o600
PUBLIC_MODE = 0o644
KEY_DIRECTORY_MODE = 0o700


class Authority(Struct, frozen=True):
    """A CA of one cluster."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    def certificate_pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def new_serial() -> int:
    return x509.random_serial_number()


def key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def load_key(pem: bytes, source: Path) -> ec.EllipticCurvePrivateKey:
    """Return the key in ``pem``; raises ValidationFailed that names ``source``."""
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (ValueError, TypeError) as error:
        raise _invalid(
            source, "not_a_key", f"does not contain a readable private key: {error}"
        ) from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise _invalid(source, "not_a_key", "contains a key that is not an EC key")
    return key


def make_authority(title: str, key: ec.EllipticCurvePrivateKey, now: datetime) -> Authority:
    """Return a new CA for ``key`` with the name ``title``."""
    name = _named(title)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(new_serial())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + CA_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    return Authority(certificate, key)


def without_names(authorities: bytes, names: Iterable[str | tuple[str, int]]) -> bytes:
    """Return a trust store that accepts what the CAs in a PEM accept, except some names.

    A name with a number stands for the certificates of that enrolment only.

    It is for servers that read no revocation list. A new root, whose key is thrown away, certifies
    each CA again with name constraints (RFC 5280, 4.2.1.10). Raises ValueError.
    """
    originals, key = x509.load_pem_x509_certificates(authorities), new_key()
    subjects: list[x509.Name] = []
    for name in sorted(names, key=str):
        # A constraint matches each subject that begins with it.
        if isinstance(name, str):
            subjects += _named(name), x509.Name([_unit(name)])
        else:
            subjects.append(_named(*name))
    excluded: list[x509.GeneralName] = list(map(x509.DirectoryName, subjects))
    issuer = _named("NovaCron revocations")
    root = (
        x509.CertificateBuilder()
        .issuer_name(issuer)
        .not_valid_before(min(ca.not_valid_before_utc for ca in originals))
        .not_valid_after(max(ca.not_valid_after_utc for ca in originals))
        .add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
        .subject_name(issuer)
        .public_key(key.public_key())
    )
    builders = [root]
    for ca in originals:
        builder = x509.CertificateBuilder(
            issuer_name=issuer,
            subject_name=ca.subject,
            public_key=ca.public_key(),
            not_valid_before=ca.not_valid_before_utc,
            not_valid_after=ca.not_valid_after_utc,
            extensions=list(ca.extensions),
        )
        builders.append(builder.add_extension(x509.NameConstraints(None, excluded), critical=True))
    signed = (
        builder.serial_number(new_serial()).sign(key, hashes.SHA256()) for builder in builders
    )
    return b"".join(certificate.public_bytes(serialization.Encoding.PEM) for certificate in signed)


def load_authority(certificate_file: Path, key_file: Path) -> Authority:
    """Read a CA; raises ValidationFailed when the two files are not a pair."""
    try:
        certificate = x509.load_pem_x509_certificate(certificate_file.read_bytes())
    except ValueError as error:
        raise _invalid(certificate_file, "not_a_certificate", str(error)) from error
    key = load_key(key_file.read_bytes(), key_file)
    if certificate.public_key() != key.public_key():
        raise _invalid(
            key_file, "not_a_pair", f"does not belong to the certificate {certificate_file}"
        )
    return Authority(certificate, key)


def issue(
    authority: Authority,
    identity: Identity,
    addresses: Iterable[str],
    key: ec.EllipticCurvePublicKey,
    now: datetime,
    *,
    lifetime: timedelta = LEAF_LIFETIME,
    serial: int | None = None,
    enrolment: int = 0,
) -> bytes:
    """Return the PEM certificate of ``identity`` for the holder of ``key``.

    ``serial`` is random if it is not given. ``addresses`` are host names or IP addresses at which
    peers reach it, besides its name and, except for QEMU, the loopback. Every role is server and
    client: replicas dial replicas, agents dial agents, and QEMUs send guests to QEMUs.
    ``enrolment`` is that of a node's ``Admission``.
    """
    is_qemu = identity.role is ProcessRole.QEMU
    issuer_key_id = authority.certificate.extensions.get_extension_for_class(
        x509.SubjectKeyIdentifier
    ).value
    certificate = (
        x509.CertificateBuilder()
        .subject_name(_named(_common_name(identity), enrolment))
        .issuer_name(authority.certificate.subject)
        .public_key(key)
        .serial_number(serial or new_serial())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(min(now + lifetime, authority.certificate.not_valid_after_utc))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False, enciphers_keys=is_qemu), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage(
                [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
            ),
            critical=False,
        )
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(issuer_key_id),
            critical=False,
        )
        .add_extension(
            x509.SubjectAlternativeName(_alternative_names(identity, addresses)), critical=False
        )
        .sign(authority.key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM)


def requested_key(pem: bytes) -> ec.EllipticCurvePublicKey:
    """Return the key of a certificate request, whose signature proves that the sender holds it.

    Raises ValueError that describes the fault.
    """
    request = x509.load_pem_x509_csr(pem)
    key = request.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey) or key.curve.name != "secp256r1":
        raise ValueError("its key does not use the curve P-256")
    if not request.is_signature_valid:
        raise ValueError("its signature was not made with its key")
    return key


def key_digest(key: ec.EllipticCurvePublicKey) -> str:
    """Return the SHA-256 of a public key, in hex."""
    der = key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return hashlib.sha256(der).hexdigest()


def fingerprint(pem: bytes) -> str:
    """Return the SHA-256 of the first certificate in ``pem``, in hex. Raises ValueError."""
    certificate = x509.load_pem_x509_certificates(pem)[0]
    return certificate.fingerprint(hashes.SHA256()).hex()


def shown_serial(pem: bytes) -> str:
    """Return a certificate's serial number in hex, then ``/`` and its enrolment if it has one.

    Raises ValueError.
    """
    certificate = x509.load_pem_x509_certificate(pem)
    enrolments = certificate.subject.get_attributes_for_oid(NameOID.SERIAL_NUMBER)
    return "/".join((f"{certificate.serial_number:x}", *(str(it.value) for it in enrolments)))


def end_of(pem: bytes) -> datetime:
    """Return when a certificate expires. Raises ValueError."""
    return x509.load_pem_x509_certificate(pem).not_valid_after_utc


def addresses_of(pem: bytes) -> tuple[str, ...]:
    """Return the host names and IP addresses that a certificate is valid for."""
    certificate = x509.load_pem_x509_certificate(pem)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    addresses = map(str, names.get_values_for_type(x509.IPAddress))
    return (*addresses, *names.get_values_for_type(x509.DNSName))


def make_directory(path: Path, mode: int = KEY_DIRECTORY_MODE) -> None:
    """Create ``path`` and its parents; an existing directory keeps its mode."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.mkdir(mode=mode, exist_ok=True)


def split(pem: bytes) -> list[bytes]:
    """Return the certificates of a file, each as PEM. Raises ValueError."""
    found = x509.load_pem_x509_certificates(pem)
    return [each.public_bytes(serialization.Encoding.PEM) for each in found]


def is_pair(certificate_pem: bytes, key_pem: bytes) -> bool:
    """Return whether a certificate belongs to a key."""
    key = serialization.load_pem_private_key(key_pem, password=None)
    return x509.load_pem_x509_certificate(certificate_pem).public_key() == key.public_key()


def _alternative_names(identity: Identity, addresses: Iterable[str]) -> list[x509.GeneralName]:
    names: dict[str, x509.GeneralName] = {
        str(identity): x509.UniformResourceIdentifier(str(identity)),
    }
    loopback = () if identity.role is ProcessRole.QEMU else ("localhost", "127.0.0.1")
    for address in (identity.name, *loopback, *addresses):
        names.setdefault(address, _host_name(address))
    return list(names.values())


def _named(common_name: str, enrolment: int = 0) -> x509.Name:
    """The common name comes last, or a constraint on the first enrolment would match them all."""
    number = x509.NameAttribute(NameOID.SERIAL_NUMBER, str(enrolment))
    before = (_unit(common_name), number) if enrolment else ()
    return x509.Name([*before, x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _unit(name: str) -> x509.NameAttribute[str]:
    return x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, name)


def _host_name(address: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(address))
    except ValueError:
        return x509.DNSName(address)


def _common_name(identity: Identity) -> str:
    """OVN takes a certificate of the agents' CA for the node that has its common name.

    A vault may be named like a node, so its common name gets a space, which no name has.
    """
    if identity.role is ProcessRole.VAULT:
        return f"vault {identity.name}"[:_COMMON_NAME_MAX]
    return identity.name


def _usage(*, signs_certificates: bool, enciphers_keys: bool = False) -> x509.KeyUsage:
    """Return the key usages; old QEMUs require ``enciphers_keys``, which EC keys do not need."""
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=enciphers_keys,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _invalid(source: Path, code: str, message: str) -> ValidationFailed:
    return ValidationFailed((FieldError(str(source), code, message),))
