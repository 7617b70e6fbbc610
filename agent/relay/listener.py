"""Admits relay tokens on the destination, and passes connections on to relay processes.

The agent itself parses no byte of a connection: each goes to a process of its own
(``agent.relay.serve``). While all places are taken, it only searches a connection's first bytes for
the name of a token. An admitted, unused token exists in this process only, as a hash; a used one is
a file that records the process, for later agents.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import secrets
import socket
from functools import partial
from pathlib import Path

from agent.relay.files import NOBODY, claim, holder, sweep, used_file
from agent.relay.orders import Admitted, OfferedFiles, ServeOrder, encode
from agent.relay.settings import RelaySettings, checked
from agent.relay.spawn import RelaySpawner, SpareProcess, kill
from shared.errors import Overloaded, StateConflict
from shared.relay.credentials import TOKEN_BYTES, Peer, server_name
from shared.runtime.tracing import log_fields

log = logging.getLogger(__name__)

SERVE_MODULE = "agent.relay.serve"
# A node receives a few VMs at once. The other places are for strangers, which leave within the time
# for greetings; each process takes some 8 MB of its own. Each admitted token has one more place.
PROCESSES_MAX = 16
# One address gets only so many places for connections that may be a stranger's, or one for each
# admitted token.
UNPROVEN_MAX = PROCESSES_MAX // 2
# A node's incoming migrations are planned a few at a time; each process receives the whole list.
ADMITTED_MAX = 64
# A refused connection costs the start of a process, so its place stays empty for this long.
REFUSED_PAUSE_S = 1.0
# Accepting fails when file descriptors run out; they become free when a process ends.
ACCEPT_PAUSE_S = 1.0
# This many connections may wait while all places are taken; a further one displaces the oldest.
WAITING_MAX = 128
# The server's name is near the start of a TLS ClientHello.
HELLO_BYTES_MAX = 4096


class RelayListener:
    """Listens from ``start`` to ``stop``; running relays outlive it."""

    def __init__(self, settings: RelaySettings, spawner: RelaySpawner) -> None:
        self._settings = settings
        self._spawner = spawner
        self._admitted: dict[str, Admitted] = {}
        self._places: set[object] = set()
        # The addresses of connections that have no place yet, oldest first.
        self._waiting: dict[socket.socket, str] = {}
        # The addresses of connections that have a place, and are too young to be surely admitted.
        self._unproven: dict[object, str] = {}
        self._listening: socket.socket | None = None
        self._spare: SpareProcess | None = None
        settings.directory.mkdir(parents=True, exist_ok=True, mode=0o700)

    def start(self, host: str, port: int) -> int:
        """Listen and return the port (for ``port`` 0). Raises OSError if the port is taken."""
        assert self._listening is None, "a listener is started once"
        is_ipv6 = ":" in host
        self._listening = socket.create_server(
            (host, port),
            family=socket.AF_INET6 if is_ipv6 else socket.AF_INET,
            backlog=WAITING_MAX,
            dualstack_ipv6=is_ipv6,
        )
        self._listening.setblocking(False)
        bound: int = self._listening.getsockname()[1]
        return bound

    async def run(self) -> None:
        """Pass connections on to processes, until cancelled."""
        assert self._listening is not None, "start was called"
        loop = asyncio.get_running_loop()
        try:
            while True:
                try:
                    connection, address = await loop.sock_accept(self._listening)
                except OSError as error:
                    log.warning("cannot accept a relay connection", extra={"reason": str(error)})
                    await asyncio.sleep(ACCEPT_PAUSE_S)
                    continue
                if len(self._waiting) >= WAITING_MAX:
                    self._drop(next(iter(self._waiting)))
                self._waiting[connection] = address[0]
                loop.add_reader(connection, self._serve_if_expected, connection)
                self._serve_waiting()
                await asyncio.sleep(0)  # accepting does not wait during a flood
        finally:
            for connection in list(self._waiting):
                self._drop(connection)

    def stop(self) -> None:
        """Stop listening; do nothing if it never listened."""
        self._close_spare()
        if self._listening is not None:
            self._listening.close()

    async def admit(self, name: str, peer: Peer, files: OfferedFiles | None = None) -> str:
        """Return a new token for ``peer``; see ``Relays.admit`` and ``DirectCopies.admit``."""
        if peer.ca and files is None:
            raise StateConflict("a node of another cluster never reaches libvirtd")
        sweep(self._settings.directory)
        if holder(used_file(self._settings.directory, checked(name))) is not None:
            raise StateConflict(f"the token of relay {name} was used or revoked")
        if name not in self._admitted and len(self._admitted) >= ADMITTED_MAX:
            raise Overloaded(f"the limit of {ADMITTED_MAX} relays is reached")
        token = secrets.token_bytes(TOKEN_BYTES)
        digest = hashlib.sha256(token).hexdigest()
        self._admitted[name] = Admitted(name, digest, peer.identity, log_fields(), files, peer.ca)
        if self._spare is None or not self._spare.is_waiting:
            with contextlib.suppress(OSError):  # the connection then starts a process
                self._spare = SpareProcess(self._spawner, name)
        return token.hex()

    async def withdraw(self, name: str) -> None:
        """Refuse the token from this call on; see ``Relays.withdraw``."""
        self._refuse(name)

    async def revoke(self, name: str) -> None:
        """Refuse the token from this call on, and end the process that used it; see
        ``Relays.revoke``.
        """
        used = self._refuse(name)
        await kill(holder(used) or NOBODY)

    def _refuse(self, name: str) -> Path:
        """Mark the token as used; return the file that records its holder."""
        sweep(self._settings.directory)
        self._admitted.pop(checked(name), None)
        if not self._admitted:
            self._close_spare()
        used = used_file(self._settings.directory, name)
        # A process that has the token already finds it marked as used.
        claim(used, NOBODY)
        return used

    def _close_spare(self) -> None:
        if self._spare is not None:
            self._spare.close()

    def _has_its_share(self, address: str) -> bool:
        held = sum(each == address for each in self._unproven.values())
        return held >= max(UNPROVEN_MAX, len(self._admitted))

    def _serve_waiting(self) -> None:
        while self._waiting and len(self._places) < PROCESSES_MAX:
            connection, address = next(iter(self._waiting.items()))
            if self._has_its_share(address):
                self._drop(connection)
            else:
                self._serve(connection, object())

    def _serve_if_expected(self, connection: socket.socket) -> None:
        """Give a waiting connection the place of the token that its first bytes name, if any."""
        asyncio.get_running_loop().remove_reader(connection)
        try:
            hello = connection.recv(HELLO_BYTES_MAX, socket.MSG_PEEK)
        except OSError:
            hello = b""
        names = (server_name(admitted.digest).encode() for admitted in self._admitted.values())
        if not hello:
            self._drop(connection)
        elif named := [name for name in names if name in hello and name not in self._places]:
            self._serve(connection, named[0])

    def _serve(self, connection: socket.socket, place: object) -> None:
        self._places.add(place)
        try:
            self._hand_over(connection, self._waiting[connection], place)
        except OSError as error:
            log.warning("cannot accept a relay connection", extra={"reason": str(error)})
            asyncio.get_running_loop().call_later(ACCEPT_PAUSE_S, self._free, place)
        finally:
            self._drop(connection)

    def _drop(self, connection: socket.socket) -> None:
        del self._waiting[connection]
        asyncio.get_running_loop().remove_reader(connection)
        connection.close()

    def _hand_over(self, connection: socket.socket, address: str, place: object) -> None:
        self._unproven[place] = address
        # By then, a process has ended unless its peer had a token.
        proven_s = 2 * self._settings.greeting_limit_s + REFUSED_PAUSE_S
        asyncio.get_running_loop().call_later(proven_s, self._unproven.pop, place, None)
        if not self._admitted:
            log.info(
                "refused a relay connection: no migration is expected", extra={"address": address}
            )
            self._on_exit(place, status=1)
            return
        settings = self._settings
        order = ServeOrder(
            directory=str(settings.directory),
            libvirt_socket=str(settings.libvirt_socket),
            tls=settings.tls,
            admitted=tuple(self._admitted.values()),
            greeting_limit_s=settings.greeting_limit_s,
            linger_limit_s=settings.linger_limit_s,
            in_journal=self._spawner.in_journal,
            files_socket=str(settings.files_socket),
        )
        data, descriptor = encode(order), connection.fileno()
        ended = partial(self._on_exit, place)
        if self._spare is None or not self._spare.hand_over(data, descriptor, ended):
            self._spawner.spawn(SERVE_MODULE, address, data, connection=descriptor, ended=ended)

    def _on_exit(self, place: object, status: int) -> None:
        if status != 0:
            asyncio.get_running_loop().call_later(REFUSED_PAUSE_S, self._free, place)
        else:
            self._free(place)

    def _free(self, place: object) -> None:
        self._unproven.pop(place, None)
        self._places.remove(place)
        self._serve_waiting()
