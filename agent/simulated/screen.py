"""Simulates a guest's screen, which never changes, behind a small VNC server (RFC 6143)."""

from __future__ import annotations

import asyncio
import functools
import struct
import zlib
from collections.abc import Callable

WIDTH, HEIGHT = 720, 400
VERSION = b"RFB 003.008\n"
NO_AUTHENTICATION = b"\x01\x01"
# QEMU's format: 32 bits for each pixel, little endian.
PIXEL_FORMAT = struct.pack(">BBBBHHHBBB3x", 32, 24, 0, 1, 255, 255, 255, 16, 8, 0)
# The screen shows this text in grey.
TEXT = (
    "#### # #   # #  # #    #### ##### #### ### ",
    "#    # ## ## #  # #    #  #   #   #    #  #",
    "#### # # # # #  # #    ####   #   ###  #  #",
    "   # # #   # #  # #    #  #   #   #    #  #",
    "#### # #   # #### #### #  #   #   #### ### ",
)
TEXT_SCALE = 12
INK, GROUND = 0xD0, 0x18
NAME = b"simulated"
# The length of each client message by type; two types contain a length field as well.
_SET_ENCODINGS, _UPDATE_REQUEST, _CUT_TEXT = 2, 3, 6
_LENGTHS = {0: 20, _SET_ENCODINGS: 4, _UPDATE_REQUEST: 10, 4: 8, 5: 6, _CUT_TEXT: 8}
# The period of checks whether the guest still runs.
POLL_S = 0.2


class SimulatedScreen:
    """One client's connection; implements ``agent.hypervisor.consoles.ConsoleEnd``."""

    def __init__(self, is_running: Callable[[], bool]) -> None:
        """``is_running`` returns whether the guest still runs."""
        self._is_running = is_running
        self._closed = False
        self._received = b""
        self._steps = [(len(VERSION), NO_AUTHENTICATION), (1, bytes(4)), (1, _greeting())]
        self._answers: asyncio.Queue[bytes] = asyncio.Queue()
        self._answers.put_nowait(VERSION)

    async def read(self) -> bytes:
        while self._is_running() and not self._closed:
            try:
                async with asyncio.timeout(POLL_S):
                    return await self._answers.get()
            except TimeoutError:
                continue
        return b""

    async def write(self, data: bytes) -> None:
        self._received += data
        while self._steps and len(self._received) >= self._steps[0][0]:
            length, answer = self._steps.pop(0)
            self._received = self._received[length:]
            self._answers.put_nowait(answer)
        while not self._steps and (length := _next_length(self._received)):
            message, self._received = self._received[:length], self._received[length:]
            # A request for what has changed is answered when something has.
            if message[0] == _UPDATE_REQUEST and not message[1]:
                self._answers.put_nowait(_update(message))

    async def close(self) -> None:
        self._closed = True


def screenshot() -> bytes:
    """Return the screen's content as a PNG."""
    header = struct.pack(">IIBBBBB", WIDTH, HEIGHT, 8, 0, 0, 0, 0)
    rows = b"".join(b"\x00" + row for row in _rows())
    chunks = ((b"IHDR", header), (b"IDAT", zlib.compress(rows)), (b"IEND", b""))
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))
        for kind, data in chunks
    )


def _greeting() -> bytes:
    return struct.pack(">HH", WIDTH, HEIGHT) + PIXEL_FORMAT + struct.pack(">I", len(NAME)) + NAME


def _next_length(received: bytes) -> int:
    """Return the length of the first message, or 0 until it is complete."""
    length = _LENGTHS[received[0]] if received else 0
    if not length or len(received) < length:
        return 0
    if received[0] == _SET_ENCODINGS:
        length += 4 * int.from_bytes(received[2:4], "big")
    elif received[0] == _CUT_TEXT:
        length += int.from_bytes(received[4:8], "big")
    return length if len(received) >= length else 0


def _update(request: bytes) -> bytes:
    """Return the requested rectangle, pixel by pixel."""
    left, top, width, height = struct.unpack(">2xHHHH", request)
    head = struct.pack(">BxHHHHHi", 0, 1, left, top, width, height, 0)
    greys = b"".join(row[left : left + width] for row in _rows()[top : top + height])
    pixels = bytearray(4 * len(greys))
    pixels[0::4] = pixels[1::4] = pixels[2::4] = greys
    return head + pixels


@functools.cache
def _rows() -> tuple[bytes, ...]:
    """Return the screen's rows, with one byte for each pixel."""
    left = (WIDTH - len(TEXT[0]) * TEXT_SCALE) // 2
    empty = bytes((GROUND,)) * WIDTH
    written = []
    for line in TEXT:
        ink = bytes(INK if each == "#" else GROUND for each in line for _ in range(TEXT_SCALE))
        written += [empty[:left] + ink + empty[left + len(ink) :]] * TEXT_SCALE
    above = (HEIGHT - len(written)) // 2
    return (*[empty] * above, *written, *[empty] * (HEIGHT - above - len(written)))
