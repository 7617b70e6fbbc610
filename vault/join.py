"""Joins this vault to a cluster, with a token that an operator made: `novacron-vault join`.

The key is made here and never leaves the machine. It is on the disk before the token is sent, so
that an interrupted join can simply be run again. A vault whose certificate ends soon joins again,
and keeps its targets.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from shared.errors import FieldError, ValidationFailed
from shared.records.admission import IssuedToVault
from shared.runtime.durable_files import replace_text
from shared.transport.certificate_request import KeyAndRequest, make_request
from shared.transport.joining import Joining, add_arguments
from vault.config import VaultConfig, advertised, tls_files

__all__ = ("add_arguments", "join")

KEY_MODE = 0o600
PUBLIC_MODE = 0o644


def join(config: VaultConfig, arguments: argparse.Namespace) -> None:
    """Join the cluster and write the certificates. Raises NovacronError for a permanent error."""
    joining = Joining(arguments)
    files = tls_files(config)
    key_file = files.key.with_name("joining.key")
    try:
        files.key.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        made = _stored_request(config.name, key_file)
        fields = {"name": config.name, "address": advertised(config), "request": made.request}
        issued = joining.ask(
            "/api/v1/vault-enrolments", fields, IssuedToVault, "novacron backup vault join-token"
        )
        replace_text(files.ca, issued.ca, PUBLIC_MODE)
        replace_text(files.peers, issued.peers_ca, PUBLIC_MODE)
        if files.certificate == files.key:
            replace_text(files.key, issued.certificate + made.key, KEY_MODE)
        else:
            replace_text(files.key, made.key, KEY_MODE)
            replace_text(files.certificate, issued.certificate, PUBLIC_MODE)
        key_file.unlink(missing_ok=True)
    except OSError as error:
        detail = f"{error.filename}: {error.strerror}; run this as the vault's user, or as root"
        raise ValidationFailed((FieldError("/tls", "unwritable", detail),)) from error
    sys.stdout.write(
        f"{config.name} has joined; its certificate is valid until "
        f"{issued.expires_at:%Y-%m-%d %H:%M} UTC. A running vault uses it immediately\n"
    )


def _stored_request(name: str, path: Path) -> KeyAndRequest:
    """Return a request for this vault's new key, which is written to disk before it is used."""
    if path.exists():
        return make_request(name, path.read_text(encoding="ascii"))
    made = make_request(name)
    replace_text(path, made.key, KEY_MODE)
    return made
