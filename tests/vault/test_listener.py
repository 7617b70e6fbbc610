"""The vault's port: what a certificate allows, and what it does not."""

from __future__ import annotations

import contextlib
import socket

import pytest

from shared.messages.vault import CALL_MAGIC, ReadStatus, VaultStatus
from shared.relay import link as relay_link
from shared.relay.credentials import TOKEN_BYTES, TlsFiles
from shared.transport.tls import Identity, ProcessRole
from tests.vault.vault_process import NAME, VaultProcess
from tests.worlds.agent.relay_world import CELL, Certificates


def said(vault: VaultProcess, files: TlsFiles, data: bytes) -> bytes:
    """Return the vault's first byte after some data; nothing if it closes the connection."""
    context = relay_link.client_context(files)
    with (
        socket.create_connection(("127.0.0.1", vault.port), 10) as connection,
        context.wrap_socket(connection) as link,
        contextlib.suppress(OSError),
    ):
        link.sendall(data)
        return link.recv(1)
    return b""


@pytest.mark.parametrize(
    "role", [ProcessRole.AGENT, ProcessRole.VAULT, ProcessRole.QEMU, ProcessRole.MEMBER]
)
def test_only_replicas_call(
    vault: VaultProcess, certificates: Certificates, role: ProcessRole
) -> None:
    assert said(vault, certificates.issue("n1", role=role), CALL_MAGIC + bytes(64)) == b""


def test_a_stranger_gets_nothing(vault: VaultProcess, certificates: Certificates) -> None:
    theirs = certificates.issue("r1", role=ProcessRole.REPLICA, authority="theirs")
    stranger = theirs._replace(ca=certificates.issue("r1").ca)
    assert said(vault, stranger, CALL_MAGIC + bytes(64)) == b""
    assert vault.call(ReadStatus(), VaultStatus).targets != ()


def test_a_node_needs_a_token(vault: VaultProcess, certificates: Certificates) -> None:
    peer = str(Identity(CELL, ProcessRole.VAULT, NAME))
    address = ("127.0.0.1", vault.port)
    with pytest.raises(ConnectionError):
        relay_link.call(address, certificates.issue("n1"), peer, bytes(TOKEN_BYTES))
