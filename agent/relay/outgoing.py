"""Opens and closes relays on the source: sockets that lead to other nodes.

Each relay is a process of its own (``agent.relay.dial``), which records its identity in a file
before it listens: so an agent finds the relays of an earlier one, and can end them.
"""

from __future__ import annotations

import os
from urllib.parse import quote

from agent.relay.files import NOBODY, dial_file, holder, lives, socket_file, sweep
from agent.relay.gate import gate_file
from agent.relay.orders import DialOrder, encode
from agent.relay.port import RelayTarget
from agent.relay.settings import RelaySettings, checked
from agent.relay.spawn import RelaySpawner, kill
from shared.errors import StateConflict
from shared.messages.vault import VaultPlace
from shared.runtime.tracing import log_fields

DIAL_MODULE = "agent.relay.dial"


class OutgoingRelays:
    """Keeps its state in files only: they show which relays are open."""

    def __init__(self, settings: RelaySettings, spawner: RelaySpawner) -> None:
        self._settings = settings
        self._spawner = spawner
        settings.directory.mkdir(parents=True, exist_ok=True, mode=0o700)

    def is_open(self, name: str) -> bool:
        """Return whether a relay of that name runs, started by this or an earlier agent."""
        return lives(holder(dial_file(self._settings.directory, checked(name))) or NOBODY)

    async def open(self, name: str, target: RelayTarget, token: str, *, for_agent: bool) -> str:
        """Return the URI of a relay that listens; see ``Relays.open``."""
        settings = self._settings
        peer = settings.agent_identity(target.node_name)
        order = self._order(name, target.address, peer, token)
        if for_agent:
            order = order._replace(client_uid=os.getuid())
        await self._start(order)
        path = socket_file(settings.directory, name)
        return f"qemu+unix:///system?socket={quote(str(path))}"

    async def send(self, name: str, vault: VaultPlace, token: str, socket: str) -> None:
        """Connect a socket of this node with a vault; see ``Relays.send``."""
        peer = self._settings.vault_identity(vault.name)
        order = self._order(name, vault.address, peer, token)._replace(local=socket)
        await self._start(order)

    async def _start(self, order: DialOrder) -> None:
        """Start a relay process; return once it is ready."""
        name, directory = order.name, self._settings.directory
        if self.is_open(name):
            raise StateConflict(f"relay {name} is already open")
        sweep(directory)
        dial_file(directory, name).unlink(missing_ok=True)  # left by a relay that was killed
        await self._spawner.start(DIAL_MODULE, name, encode(order))

    async def close(self, name: str) -> None:
        """End the relay if it runs; see ``Relays.close``."""
        directory = self._settings.directory
        mark = dial_file(directory, checked(name))
        await kill(holder(mark) or NOBODY)
        path = socket_file(directory, name)
        path.unlink(missing_ok=True)
        gate_file(path).unlink(missing_ok=True)
        mark.unlink(missing_ok=True)

    def _order(self, name: str, address: str, peer: str, token: str) -> DialOrder:
        settings = self._settings
        return DialOrder(
            name=name,
            directory=str(settings.directory),
            address=address,
            peer=peer,
            token=token,
            tls=settings.tls,
            client_uid=settings.client_uid,
            idle_limit_s=settings.idle_limit_s,
            linger_limit_s=settings.linger_limit_s,
            log_fields=log_fields(),
            in_journal=self._spawner.in_journal,
        )
