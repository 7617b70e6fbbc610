"""Gives the VMs of a cluster in memory consoles without nodes: a still screen, and an echo."""

from __future__ import annotations

import asyncio

from agent.hypervisor.consoles import ConsoleEnd
from agent.simulated.screen import SimulatedScreen, screenshot
from shared.messages.consoles import ConsoleKind
from shared.model import Vm


async def open_sample(vm: Vm, node_id: str, kind: ConsoleKind, generation: int) -> SampleLine:
    """Open a console of any VM; implements ``controlplane.services.context.OpenConsole``."""
    if kind is ConsoleKind.VNC:
        return SampleLine(SimulatedScreen(lambda: True))
    if kind is ConsoleKind.SCREENSHOT:
        return SampleLine(_Echo(screenshot(), b""))
    return SampleLine(_Echo(b"login: "))


class SampleLine:
    """Implements ``controlplane.services.context.ConsoleConnection``."""

    taken_over = False

    def __init__(self, end: ConsoleEnd) -> None:
        self._end = end

    async def receive(self) -> bytes:
        return await self._end.read()

    async def send(self, data: bytes) -> None:
        await self._end.write(data)

    async def stay_alive(self) -> None:
        await asyncio.Event().wait()

    def close(self) -> None:
        """Leave the guest's end to the garbage collector."""


class _Echo:
    """Says something first, then repeats what it is sent."""

    def __init__(self, *first: bytes) -> None:
        self._parts: asyncio.Queue[bytes] = asyncio.Queue()
        for part in first:
            self._parts.put_nowait(part)

    async def read(self) -> bytes:
        return await self._parts.get()

    async def write(self, data: bytes) -> None:
        self._parts.put_nowait(data)

    async def close(self) -> None:
        self._parts.put_nowait(b"")
