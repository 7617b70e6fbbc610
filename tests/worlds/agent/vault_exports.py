"""Shares the fixtures of ``tests/unit/agent/relay/test_exports.py``."""

from __future__ import annotations

import contextlib
import socket
import threading
import time

from shared.messages.vault import VaultPlace
from shared.relay import link as relay_link
from shared.relay.credentials import TOKEN_BYTES, TlsFiles
from shared.relay.pump import Pump
from tests.worlds.agent.relay_world import WAIT_LIMIT_S, echo

TOKEN, LATER = "ab" * TOKEN_BYTES, "cd" * TOKEN_BYTES


class FakeVault:
    """Takes connections with a known token, as often as they come, and sends all data back."""

    def __init__(self, tls: TlsFiles) -> None:
        self.tls = tls
        self.tokens = {TOKEN}
        self.open: list[socket.socket] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.place = VaultPlace(name="v1", address=f"127.0.0.1:{self._listener.getsockname()[1]}")
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def cut(self) -> None:
        """Break all connections, as the end of the process does."""
        for each in self.open:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        self.open.clear()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._accepting.join(WAIT_LIMIT_S)
        self._listener.close()
        self.cut()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        end_s = time.monotonic() + WAIT_LIMIT_S
        with contextlib.suppress(OSError), relay_link.answer(connection, self.tls, end_s) as link:
            if relay_link.read_token(link, end_s).hex() not in self.tokens:
                return
            self.open.append(link)
            link.sendall(relay_link.ACCEPTED)
            ours, theirs = socket.socketpair()
            with ours, theirs:
                threading.Thread(target=_echo, args=(theirs.dup(),), daemon=True).start()
                Pump(ours, link, 1.0).run()


def _echo(connection: socket.socket) -> None:
    with connection, contextlib.suppress(OSError):
        echo(connection)
