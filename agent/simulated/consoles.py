"""Simulates guests' consoles, which echo their input as a terminal does."""

from __future__ import annotations

import asyncio

from agent.hypervisor.consoles import ConsoleEnd
from agent.simulated.guest import COUNT_PERIOD_S, SimulatedDomain
from agent.simulated.node import SimulatedNodeState
from agent.simulated.screen import SimulatedScreen, screenshot
from agent.simulated.selftest_guest import answer_digits
from shared.errors import (
    DomainNotFound,
    GenerationMismatch,
    HypervisorError,
    HypervisorUnavailable,
)


class SimulatedConsoles:
    """Implements ``agent.hypervisor.consoles.Consoles``."""

    def __init__(self, state: SimulatedNodeState) -> None:
        self._state = state
        self._serials: dict[str, SimulatedSerial] = {}

    async def open_serial(self, name: str, generation: int) -> ConsoleEnd:
        domain = self._running(name, generation)
        before = self._serials.pop(name, None)
        if before is not None:
            await before.close()
        self._serials[name] = SimulatedSerial(self._state, domain)
        return self._serials[name]

    async def open_graphics(self, name: str, generation: int) -> ConsoleEnd:
        return SimulatedScreen(self._with_screen(name, generation).is_active)

    async def screenshot(self, name: str, generation: int) -> bytes:
        self._with_screen(name, generation)
        return screenshot()

    def _with_screen(self, name: str, generation: int) -> SimulatedDomain:
        domain = self._running(name, generation)
        if domain.spec is None or not domain.spec.display:
            raise HypervisorError(f"domain {name!r} has no screen")
        return domain

    def _running(self, name: str, generation: int) -> SimulatedDomain:
        if not self._state.libvirtd_runs:
            raise HypervisorUnavailable("libvirtd is unreachable")
        domain = self._state.domains.get(name)
        if domain is None:
            raise DomainNotFound(f"this node has no domain {name!r}")
        if domain.vm_id is None or domain.generation != generation:
            raise GenerationMismatch(f"domain {name!r} is not of generation {generation}")
        if not domain.is_active():
            raise HypervisorError(f"domain {name!r} is not running")
        return domain


class SimulatedSerial:
    def __init__(self, state: SimulatedNodeState, domain: SimulatedDomain) -> None:
        self._state = state
        self._domain = domain
        self._closed = asyncio.Event()
        domain.catch_up()
        self._seen_bytes = domain.console.written_bytes

    async def read(self) -> bytes:
        log = self._domain.console
        while self._state.libvirtd_runs and not self._closed.is_set():
            if self._domain.is_active():
                self._domain.catch_up()
            output = log.since(self._seen_bytes)
            self._seen_bytes = log.written_bytes
            if output:
                return output
            if not self._domain.is_active():
                break
            try:
                async with asyncio.timeout(COUNT_PERIOD_S):
                    await self._closed.wait()
            except TimeoutError:
                continue
        return b""

    async def write(self, data: bytes) -> None:
        if self._closed.is_set() or not self._domain.executes:
            return
        if self._domain.is_selftest:
            answer_digits(self._domain, self._state.storage, data)
        else:
            self._domain.console.append(data.decode("latin-1").replace("\r", "\r\n"))

    async def close(self) -> None:
        self._closed.set()
