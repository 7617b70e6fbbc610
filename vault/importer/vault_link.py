"""Connects the importer with its vault, through the standard input and output that ssh gives it."""

import os
import sys
import threading
import time
from queue import Empty, Queue
from typing import Callable, Optional, Tuple, Union

from vault.importer import frames

# The sums of a disk of 64 TiB.
FRAME_BYTES_MAX = 1 << 31
# A vault gives a sign of life every few seconds; TCP would notice a cut link only after hours.
IDLE_TIMEOUT_S = 90.0


class VaultLink:
    """Calls ``on_loss``, from a thread of its own, when the vault disconnects or times out."""

    def __init__(self, on_loss: Callable[[], None]) -> None:
        self._on_loss = on_loss
        self._sending = threading.Lock()
        self._output = os.fdopen(os.dup(1), "wb")
        os.dup2(2, 1)  # whatever else is printed must not get between the frames
        self._frames: Queue[Tuple[bytes, bytes]] = Queue()
        self._last_contact_s = time.monotonic()
        self._output.write(b"\n" + frames.GREETING)
        self._output.flush()
        for function in (self._listen, self._watch):
            threading.Thread(target=function, daemon=True).start()

    def send(self, kind: bytes, *pieces: Union[bytes, bytearray]) -> None:
        with self._sending:
            self._output.write(frames.HEADER.pack(kind, sum(len(each) for each in pieces)))
            for piece in pieces:
                self._output.write(piece)
            self._output.flush()

    def receive(self, kind: bytes, limit_s: Optional[float] = None) -> bytes:
        """Return the body of the next frame, which has to be of this kind. Raises
        SourceRequestFailed.
        """
        try:
            found, body = self._frames.get(timeout=limit_s)
        except Empty:
            raise frames.SourceRequestFailed(
                "the vault did not respond in time; nothing was done"
            ) from None
        if found != kind:
            raise frames.SourceRequestFailed(f"the vault sent {found!r} instead of {kind!r}")
        return body

    def _listen(self) -> None:
        try:
            while True:
                kind, body = frames.read_frame(sys.stdin.buffer, FRAME_BYTES_MAX)
                self._last_contact_s = time.monotonic()
                if kind != frames.ALIVE:
                    self._frames.put((kind, body))
        except (EOFError, OSError, ValueError):
            self._on_loss()

    def _watch(self) -> None:
        while time.monotonic() < self._last_contact_s + IDLE_TIMEOUT_S:
            time.sleep(frames.ALIVE_PERIOD_S)
        self._on_loss()
