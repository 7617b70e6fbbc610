"""Implements the port ``Relays`` for one node, and reads the node's own certificate."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from agent.config import AgentConfig, TlsConfig
from agent.relay.exports import ExportRelays
from agent.relay.files import used_file
from agent.relay.listener import RelayListener
from agent.relay.orders import OfferedFiles
from agent.relay.outgoing import OutgoingRelays
from agent.relay.port import RelayTarget
from agent.relay.settings import RelaySettings
from agent.relay.spawn import RelaySpawner
from shared.errors import ConfigInvalid, FieldError, Unauthenticated
from shared.messages.protocol import ForeignNode
from shared.messages.queries import MigrationPath, PathCheck, PathTest
from shared.messages.vault import VaultPlace
from shared.relay.credentials import TlsFiles, identity_in
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.transport.tls import Identity, parse_identity

# Reading a certificate takes some ten milliseconds, on a busy node seconds.
READ_LIMIT_S = 60.0 * TIMEOUT_FACTOR
_CERTIFICATE_READER = (
    "import sys; sys.path.append(sys.argv[1]); from agent.relay.own_certificate import main; main()"
)
_ROOT = Path(__file__).parents[2]


class NodeRelays:
    """Implements ``Relays`` with real processes; accepts connections from ``start`` to ``stop``."""

    def __init__(self, settings: RelaySettings, environment: Mapping[str, str]) -> None:
        """``environment`` is this agent's own; relay processes run in it."""
        self.settings = settings
        self.spawner = RelaySpawner(environment)
        self._listener = RelayListener(settings, self.spawner)
        self._outgoing = OutgoingRelays(settings, self.spawner)
        self.exports = ExportRelays(settings, self.spawner)

    def start(self, host: str, port: int) -> int:
        """Listen and return the port (for ``port`` 0). Raises OSError if the port is taken."""
        return self._listener.start(host, port)

    async def run(self) -> None:
        """Accept connections, until cancelled."""
        await self._listener.run()

    def stop(self) -> None:
        """Stop listening; the relay processes run on."""
        self._listener.stop()
        self.spawner.forget()

    async def admit(
        self, name: str, source_node: str | ForeignNode, files: OfferedFiles | None = None
    ) -> str:
        return await self._listener.admit(name, self.settings.peer(source_node), files)

    def used_names(self, prefix: str) -> list[str]:
        pattern = used_file(self.settings.directory, f"{prefix}*")
        return [path.stem for path in pattern.parent.glob(pattern.name)]

    async def withdraw(self, name: str) -> None:
        await self._listener.withdraw(name)

    async def revoke(self, name: str) -> None:
        await self._listener.revoke(name)

    async def open(
        self, name: str, target: RelayTarget, token: str, *, for_agent: bool = False
    ) -> str:
        return await self._outgoing.open(name, target, token, for_agent=for_agent)

    async def check_path(self, path: MigrationPath, test: PathTest) -> PathCheck:
        from agent.relay.path_check import check_path

        return await check_path(path, test)

    async def send(self, name: str, vault: VaultPlace, token: str, socket: str) -> None:
        await self._outgoing.send(name, vault, token, socket)

    async def is_open(self, name: str) -> bool:
        return self._outgoing.is_open(name)

    async def close(self, name: str) -> None:
        await self._outgoing.close(name)


def relay_settings(config: AgentConfig) -> RelaySettings:
    """Return the settings of an agent's relays. Raises ConfigInvalid for unusable TLS files."""
    tls = relay_files(config.tls)
    return RelaySettings(
        directory=config.state_dir.absolute() / "relay",
        libvirt_socket=config.relay.libvirt_socket,
        files_socket=config.relay.files_socket,
        cell=own_identity(tls).cell,
        tls=tls,
    )


def relay_files(config: TlsConfig) -> TlsFiles:
    """Return the TLS files that this agent uses with other nodes' agents."""
    return TlsFiles(
        ca=str((config.peers_ca or config.ca).absolute()),
        certificate=str(config.certificate.absolute()),
        key=str(config.key.absolute()),
    )


def own_identity(files: TlsFiles) -> Identity:
    """Return the identity in the certificate of ``files``, as a peer would read it.

    An expired certificate is read, too. Raises ConfigInvalid.
    """
    try:
        return parse_identity(identity_in(own_certificate(files)))
    except (OSError, Unauthenticated) as error:
        raise _unusable(error) from error


def own_certificate(files: TlsFiles) -> dict[str, Any]:
    """Return the content of the certificate of ``files``, as ``ssl.SSLSocket.getpeercert`` does.

    An expired certificate is read, too. Blocks for some ten milliseconds. Raises ConfigInvalid.
    """
    try:
        done = subprocess.run(
            (sys.executable, "-P", "-s", "-S", "-c", _CERTIFICATE_READER, str(_ROOT), *files),
            capture_output=True,
            text=True,
            timeout=READ_LIMIT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise _unusable(error) from error
    if done.returncode:
        raise _unusable(done.stderr.strip().rpartition("\n")[2])
    certificate: dict[str, Any] = json.loads(done.stdout)
    return certificate


def _unusable(error: object) -> ConfigInvalid:
    return ConfigInvalid("of TLS", (FieldError("/tls", "unusable", str(error)),))
