"""Reads and replaces the node's keys and certificates: the agent's and QEMU's.

The agent's key and certificate are in one file, so that one rename replaces both. QEMU has its own
directory and fixed file names; its key stays the same as long as the node exists, so that each file
there fits every earlier one.
"""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime

from msgspec import Struct

from agent.config import AgentConfig
from agent.relay.node import own_certificate, relay_files
from shared.errors import ConfigInvalid, FieldError
from shared.records.admission import Issued
from shared.runtime import durable_files

KEY_MODE = 0o600
# QEMU's group, which new files inherit from the directory, reads its key.
QEMU_KEY_MODE = 0o640
PUBLIC_MODE = 0o644
# The file names that QEMU expects; it is both server and client of migrations.
QEMU_KEYS = ("server-key.pem", "client-key.pem")
QEMU_CERTIFICATES = ("server-cert.pem", "client-cert.pem")
QEMU_CA = "ca-cert.pem"
QEMU_TLS_FILES = (*QEMU_KEYS, *QEMU_CERTIFICATES, QEMU_CA)
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


class Validity(Struct, frozen=True):
    begins_at: datetime
    ends_at: datetime


class IdentityFiles:
    """Reads and replaces the files at their configured paths."""

    def __init__(self, config: AgentConfig) -> None:
        self._tls = config.tls
        self._qemu = config.hypervisor.qemu_tls_dir

    @property
    def are_own(self) -> bool:
        """Return whether this agent replaces the files; otherwise an operator or a tool does."""
        return self._tls.certificate == self._tls.key and self._tls.peers_ca is not None

    def check_own(self) -> None:
        """Raise ConfigInvalid unless this agent may replace the files."""
        if not self.are_own:
            message = (
                "an agent that joins with a token stores its key and certificate in one file: set "
                "certificate and key to the same path, and set peers_ca"
            )
            raise ConfigInvalid("of TLS", (FieldError("/tls", "not_joinable", message),))

    def validity(self) -> Validity:
        """Return the period in which the certificate is valid. Raises ConfigInvalid."""
        found = own_certificate(relay_files(self._tls))
        return Validity(_time(found["notBefore"]), _time(found["notAfter"]))

    def qemu_key(self) -> str:
        """Return the key of this node's QEMU; empty if there is none. Raises OSError."""
        with contextlib.suppress(FileNotFoundError):
            return (self._qemu / QEMU_KEYS[0]).read_text(encoding="ascii")
        return ""

    def replace(self, key: str, qemu_key: str, issued: Issued) -> None:
        """Write the certificates that were issued for these keys. Raises OSError.

        The CA certificates come first: peers that use the new certificates are verified with them.
        """
        self.check_own()
        assert self._tls.peers_ca is not None, "check_own has passed"
        durable_files.replace_text(self._tls.ca, issued.ca, PUBLIC_MODE)
        durable_files.replace_text(self._tls.peers_ca, issued.peers_ca, PUBLIC_MODE)
        for name in QEMU_KEYS:
            durable_files.replace_text(self._qemu / name, qemu_key, QEMU_KEY_MODE)
        durable_files.replace_text(self._qemu / QEMU_CA, issued.qemu_ca, PUBLIC_MODE)
        for name in QEMU_CERTIFICATES:
            durable_files.replace_text(self._qemu / name, issued.qemu_certificate, PUBLIC_MODE)
        durable_files.replace_text(self._tls.certificate, issued.certificate + key, KEY_MODE)


def _time(text: object) -> datetime:
    """Parse a time as OpenSSL prints it, ``Jan  5 09:34:43 2027 GMT``, without importing it."""
    month, day, clock, year, _ = str(text).split()
    hour, minute, second = map(int, clock.split(":"))
    return datetime(int(year), _MONTHS.index(month) + 1, int(day), hour, minute, second, tzinfo=UTC)
