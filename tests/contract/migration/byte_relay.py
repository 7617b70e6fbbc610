"""A relay of bytes between two unix sockets that a test can stop at a moment, and break at will.

It stands for the two processes of a real relay: libvirtd of a source connects to it, and it to the
destination's. One connection is its whole life.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from collections.abc import Callable
from pathlib import Path

from agent.relay.gate import gate_file, pass_gate

_PIECE_BYTES = 65536
# How a message of libvirt's begins: its size, the program, its version and the call.
_HEAD = struct.Struct(">IIII")
# The call by which a source has the destination go on with a guest that has all arrived.
_FINISH = 306


class ByteRelay:
    def __init__(self, path: Path, target: Path, *, holds_the_switch: bool = False) -> None:
        """``holds_the_switch``: keep what the target answers from when it is to go on with the
        guest until ``let_replies_go``, or until all breaks.
        """
        self._target = target
        self._holds_the_switch = holds_the_switch
        # Called before the destination is told to complete the migration.
        self.before_finish: Callable[[], None] = lambda: None
        self._heard = b""
        self._broken = False
        self._passing = threading.Event()
        self._passing.set()
        self._ends: list[socket.socket] = []
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self._listener.listen(1)
        self._gate = socket.socket(socket.AF_UNIX)
        gate_file(path).unlink(missing_ok=True)
        self._gate.bind(str(gate_file(path)))
        self._gate.listen(1)
        threading.Thread(target=self._serve, name="byte-relay", daemon=True).start()

    def let_replies_go(self) -> None:
        self._passing.set()

    def end(self) -> None:
        """Break the connection, with all that is held; does nothing the second time."""
        self._broken = True
        self._passing.set()
        for each in (self._listener, *self._ends):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _serve(self) -> None:
        with self._listener, self._gate:
            try:
                source, _ = self._listener.accept()
            except OSError:
                return
            try:
                pass_gate(self._gate)
            except OSError:
                source.close()
                return
        with source, socket.socket(socket.AF_UNIX) as target:
            target.connect(str(self._target))
            self._ends = [source, target]
            back = threading.Thread(target=self._pass_on, args=(target, source), daemon=True)
            back.start()
            self._pass_on(source, target, asks=True)
            back.join()

    def _pass_on(self, one: socket.socket, other: socket.socket, *, asks: bool = False) -> None:
        with contextlib.suppress(OSError):
            while piece := one.recv(_PIECE_BYTES):
                if not asks:
                    self._passing.wait()
                elif _FINISH in self._calls(piece):
                    self.before_finish()
                    if self._holds_the_switch:
                        self._passing.clear()
                if self._broken:
                    break
                other.sendall(piece)
        self.end()

    def _calls(self, piece: bytes) -> list[int]:
        """Return the numbers of the calls that are whole with this piece."""
        self._heard += piece
        calls = []
        while len(self._heard) >= _HEAD.size:
            size, _, _, call = _HEAD.unpack_from(self._heard)
            if len(self._heard) < size:
                break
            calls.append(call)
            self._heard = self._heard[size:]
        return calls
