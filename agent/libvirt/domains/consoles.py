"""Connects to guests' consoles through libvirt: serial ports as streams, screens as sockets.

QEMU's VNC server does not listen on the network: libvirt passes one end of a socket pair to QEMU,
and the other to the agent. An open serial port has its own connection and thread: the thread sends
the input, and libvirt's event loop receives the output. Output is always read at once, since a
guest blocks when its serial output is not read.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import queue
import socket
from collections import deque
from collections.abc import Callable

import libvirt

from agent.hypervisor.consoles import ConsoleEnd
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.domains import lifecycle as libvirt_domains
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.consoles import PART_BYTES_MAX
from shared.text.units import KIB, MIB

# Unread output that is buffered for a slow reader of a serial port.
BEHIND_BYTES_MAX = 256 * KIB
# Pieces of input that libvirt has not accepted yet; further input is lost.
INPUT_PIECES_MAX = 64
INPUT_PIECE_BYTES_MAX = 16 * KIB
# Only a stopped libvirtd makes this wait; the thread then ends later by itself.
CLOSE_TIMEOUT_S = 2.0
# Enough for a 4K screen full of noise.
SCREENSHOT_BYTES_MAX = 32 * MIB
PNG = "image/png"

_FORCE = libvirt.VIR_DOMAIN_CONSOLE_FORCE | libvirt.VIR_DOMAIN_CONSOLE_SAFE
_ANY_EVENT = (
    libvirt.VIR_STREAM_EVENT_READABLE
    | libvirt.VIR_STREAM_EVENT_HANGUP
    | libvirt.VIR_STREAM_EVENT_ERROR
)


class LibvirtConsoles:
    """Implements ``agent.hypervisor.consoles.Consoles``."""

    def __init__(self, link: LibvirtLink) -> None:
        self._link = link

    async def open_serial(self, name: str, generation: int) -> ConsoleEnd:
        end = SerialEnd()
        await end.open(self._link, name, generation)
        return end

    async def open_graphics(self, name: str, generation: int) -> ConsoleEnd:
        ours = await self._link.act(
            functools.partial(_open_graphics, name=name, generation=generation)
        )
        return SocketEnd(*await asyncio.open_unix_connection(sock=ours, limit=PART_BYTES_MAX))

    async def screenshot(self, name: str, generation: int) -> bytes:
        return await self._link.read_job(
            functools.partial(_screenshot, name=name, generation=generation)
        )


class SocketEnd:
    """A socket of QEMU."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        part_bytes: int = PART_BYTES_MAX,
    ) -> None:
        self._part_bytes = part_bytes
        self._reader = reader
        self._writer = writer

    async def read(self) -> bytes:
        with contextlib.suppress(OSError):
            return await self._reader.read(self._part_bytes)
        return b""

    async def write(self, data: bytes) -> None:
        with contextlib.suppress(OSError):  # the reader notices it as well
            self._writer.write(data)
            await self._writer.drain()

    async def close(self) -> None:
        self._writer.close()
        with contextlib.suppress(OSError):
            await self._writer.wait_closed()


class SerialEnd:
    """Connects three threads: libvirt's event loop, the thread that sends input, and asyncio."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._input: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._output: deque[bytes] = deque()
        self._output_bytes = 0
        self._over = False
        self._changed = asyncio.Event()
        self._opened: asyncio.Future[None] = self._loop.create_future()
        self._serving: asyncio.Task[None] | None = None

    async def open(self, link: LibvirtLink, name: str, generation: int) -> None:
        """Return once the serial port is open. Raises the same as ``Consoles.open_serial``."""
        serve = functools.partial(self._serve, name=name, generation=generation)
        self._serving = asyncio.create_task(link.run_long(serve), name="serial-console")
        self._serving.add_done_callback(self._ended)
        try:
            await self._opened
        except asyncio.CancelledError:
            await self.close()
            raise

    async def read(self) -> bytes:
        while not self._output and not self._over:
            self._changed.clear()
            await self._changed.wait()
        if not self._output:
            return b""
        data = self._output.popleft()
        self._output_bytes -= len(data)
        return data

    async def write(self, data: bytes) -> None:
        for start in range(0, len(data), INPUT_PIECE_BYTES_MAX):
            if self._input.qsize() < INPUT_PIECES_MAX:
                self._input.put(data[start : start + INPUT_PIECE_BYTES_MAX])

    async def close(self) -> None:
        self._input.put(None)
        if self._serving is not None:
            await asyncio.wait({self._serving}, timeout=CLOSE_TIMEOUT_S)

    def _serve(self, connection: libvirt.virConnect, name: str, generation: int) -> None:
        """Send input until the port is closed; runs in a thread with its own connection."""
        stream = connection.newStream(libvirt.VIR_STREAM_NONBLOCK)

        def open_console(domain: libvirt.virDomain) -> None:
            domain.openConsole(None, stream, _FORCE)

        libvirt_domains.act_on(connection, name, generation, open_console)
        stream.eventAddCallback(_ANY_EVENT, self._take, None)
        self._call_on_loop(self._record_opened)
        try:
            while (data := self._input.get()) is not None:
                stream.send(data)
        finally:
            with contextlib.suppress(libvirt.libvirtError):
                stream.eventRemoveCallback()
            with contextlib.suppress(libvirt.libvirtError):
                stream.abort()

    def _take(self, stream: libvirt.virStream, _events: int, _opaque: object) -> None:
        """Receive the guest's output; runs on libvirt's event loop."""
        try:
            data = stream.recv(PART_BYTES_MAX)
        except libvirt.libvirtError:  # another client has opened the port
            data = b""
        if isinstance(data, int):  # no data is available yet
            return
        if not data:
            with contextlib.suppress(libvirt.libvirtError):
                stream.eventRemoveCallback()
            self._input.put(None)
            return
        self._call_on_loop(self._record_output, data)

    def _call_on_loop(self, callback: Callable[..., None], *arguments: object) -> None:
        with contextlib.suppress(RuntimeError):  # the process ends
            self._loop.call_soon_threadsafe(callback, *arguments)

    def _record_opened(self) -> None:
        if not self._opened.done():
            self._opened.set_result(None)

    def _record_output(self, data: bytes) -> None:
        self._output.append(data)
        self._output_bytes += len(data)
        while self._output_bytes > BEHIND_BYTES_MAX:
            self._output_bytes -= len(self._output.popleft())
        self._changed.set()

    def _ended(self, serving: asyncio.Task[None]) -> None:
        """Handle the end of the thread or of libvirtd; in the second case, stop the thread."""
        self._over = True
        self._changed.set()
        self._input.put(None)
        error = None if serving.cancelled() else serving.exception()
        if not self._opened.done():
            self._opened.set_exception(
                error or HypervisorUnavailable("the console was closed while it was being opened")
            )


def _open_graphics(connection: libvirt.virConnect, name: str, generation: int) -> socket.socket:
    opened: list[socket.socket] = []

    def open_graphics(domain: libvirt.virDomain) -> None:
        opened.append(socket.socket(fileno=domain.openGraphicsFD(0)))

    libvirt_domains.act_on(connection, name, generation, open_graphics)
    return opened[0]


def _screenshot(connection: libvirt.virConnect, name: str, generation: int) -> bytes:
    stream = connection.newStream(0)
    kinds: list[str] = []

    def take(domain: libvirt.virDomain) -> None:
        kinds.append(domain.screenshot(stream, 0))

    libvirt_domains.act_on(connection, name, generation, take)
    image = bytearray()
    while part := stream.recv(PART_BYTES_MAX):
        image += part
        if len(image) > SCREENSHOT_BYTES_MAX:
            stream.abort()
            raise HypervisorError(f"the screen of {name!r} is too large for a screenshot")
    stream.finish()
    if kinds != [PNG]:
        raise HypervisorError(f"this node's QEMU takes screenshots of type {kinds[0]}, not {PNG}")
    return bytes(image)
