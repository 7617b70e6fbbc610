"""Connects the open consoles of this node's guests with streams to a replica.

The agent dials: a node accepts no connections for consoles. A stream outlives the session with the
leader, and ends with the guest, with its user, or when the replica stops responding.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Protocol

from agent.hypervisor.consoles import ConsoleEnd, Consoles
from shared.errors import Disconnected, HypervisorError, Overloaded
from shared.messages.consoles import (
    PART_BYTES_MAX,
    ConsoleData,
    ConsoleHello,
    ConsoleKind,
    ConsoleOrder,
    ConsoleOver,
    FromGuest,
)
from shared.messages.queries import Query
from shared.runtime.codec import unpack
from shared.transport.channel import Channel

log = logging.getLogger(__name__)

# Each holds a connection to libvirt or a socket of a QEMU.
CONSOLES_MAX = 64
# The replica sends a sign of life far more often.
IDLE_TIMEOUT_S = 60.0

ConsoleChannel = Channel[FromGuest, ConsoleData]


class DialConsole(Protocol):
    """Opens a stream for one console, on a connection of its own. Raises Disconnected."""

    async def __call__(self, address: str) -> ConsoleChannel: ...


class ConsoleStreams:
    def __init__(self, consoles: Consoles, dial: DialConsole) -> None:
        self._consoles = consoles
        self._dial = dial
        self._open: set[asyncio.Task[None]] = set()
        # Per domain, the stream on its serial port: libvirt allows one.
        self._serials: dict[str, _Stream] = {}

    async def open(self, query: Query) -> bytes:
        """Open the console that a ``ConsoleOrder`` names; return once the replica has the stream.

        Raises Overloaded, Disconnected, and the errors of opening a console.
        """
        order: ConsoleOrder = unpack(query.payload, ConsoleOrder)
        if len(self._open) >= CONSOLES_MAX:
            raise Overloaded(f"this node has reached the limit of {CONSOLES_MAX} open consoles")
        stream = _Stream(await self._end(query.domain_name, order))
        try:
            channel = await self._connect(order)
        except BaseException:
            await stream.end.close()
            raise
        if order.kind is ConsoleKind.SERIAL:
            self._serials[query.domain_name] = stream
        relaying = asyncio.create_task(self._relay(query.domain_name, stream, channel))
        self._open.add(relaying)
        relaying.add_done_callback(self._open.discard)
        return b""

    async def close(self) -> None:
        """End all streams."""
        for relaying in self._open:
            relaying.cancel()
        await asyncio.gather(*self._open, return_exceptions=True)

    async def _connect(self, order: ConsoleOrder) -> ConsoleChannel:
        channel = await self._dial(order.address)
        try:
            await channel.send(ConsoleHello(token=order.token))
        except BaseException:
            await channel.close()
            raise
        return channel

    async def _end(self, name: str, order: ConsoleOrder) -> ConsoleEnd:
        if order.kind is ConsoleKind.SERIAL:
            return await self._take_serial(name, order.generation)
        if order.kind is ConsoleKind.VNC:
            return await self._consoles.open_graphics(name, order.generation)
        if order.kind is ConsoleKind.SCREENSHOT:
            return _Screenshot(await self._consoles.screenshot(name, order.generation))
        raise HypervisorError("this agent does not support the requested kind of console")

    async def _take_serial(self, name: str, generation: int) -> ConsoleEnd:
        """Open a serial port; the stream that had it ends with ``taken_over``."""
        before = self._serials.get(name)
        if before is None:
            return await self._consoles.open_serial(name, generation)
        before.taken_over = True
        try:
            return await self._consoles.open_serial(name, generation)
        except BaseException:
            before.taken_over = False
            raise

    async def _relay(self, name: str, stream: _Stream, channel: ConsoleChannel) -> None:
        ends = (
            asyncio.create_task(_send_output(stream, channel)),
            asyncio.create_task(_write_input(stream.end, channel)),
        )
        try:
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        finally:
            if self._serials.get(name) is stream:
                del self._serials[name]
            await stream.end.close()
            # The channel ends first: gRPC drops unsent data when the reader stops.
            await channel.close()
            for end in ends:
                end.cancel()
            for fault in await asyncio.gather(*ends, return_exceptions=True):
                if isinstance(fault, Exception) and not isinstance(
                    fault, Disconnected | TimeoutError
                ):
                    log.error("a console connection of %s was lost", name, exc_info=fault)


class _Stream:
    def __init__(self, end: ConsoleEnd) -> None:
        self.end = end
        self.taken_over = False


class _Screenshot:
    """A screenshot as a console that shows it once; implements ``ConsoleEnd``."""

    def __init__(self, screenshot: bytes) -> None:
        self._left = screenshot

    async def read(self) -> bytes:
        screenshot, self._left = self._left, b""
        return screenshot

    async def write(self, data: bytes) -> None:
        """Ignore input: a screenshot takes none."""

    async def close(self) -> None:
        """Do nothing: a screenshot holds no connection."""


async def _send_output(stream: _Stream, channel: ConsoleChannel) -> None:
    while data := await stream.end.read():
        for start in range(0, len(data), PART_BYTES_MAX):
            await channel.send(ConsoleData(data=data[start : start + PART_BYTES_MAX]))
    await channel.send(ConsoleOver(taken_over=stream.taken_over))


async def _write_input(end: ConsoleEnd, channel: ConsoleChannel) -> None:
    while True:
        async with asyncio.timeout(IDLE_TIMEOUT_S):
            message = await channel.receive()
        if message.data:
            await end.write(message.data)
