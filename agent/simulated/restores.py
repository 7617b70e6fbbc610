"""Implements the port ``DiskRestores`` in memory, and the relays through which vaults are read."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from agent.hypervisor.disks import OnProgress
from agent.hypervisor.pool_space import PoolSpace
from agent.hypervisor.restores import Export
from agent.simulated.fabric import SimulatedFabric
from agent.simulated.images import Call
from agent.simulated.node import SimulatedNodeState
from shared.errors import HypervisorError
from shared.messages.vault import VaultPlace
from shared.parts.attachments import PoolFile
from shared.text.units import GIB


class SimulatedExports:
    """Implements ``agent.relay.port.VaultExports`` for one node's agents."""

    def __init__(self, fabric: SimulatedFabric, address: str) -> None:
        self._fabric = fabric
        self._address = address

    def is_open(self, name: str) -> bool:
        return self._path(name) in self._fabric.exports

    async def open(self, name: str, vault: VaultPlace, token: str, *, waits: bool = False) -> str:
        self._fabric.exports[self._path(name)] = (vault, token)
        return self._path(name)

    async def close(self, name: str) -> None:
        self._fabric.exports.pop(self._path(name), None)

    def fault(self, name: str) -> str:
        return ""

    def _path(self, name: str) -> str:
        return f"{self._address}/{name}"


class SimulatedRestores:
    """All data of an overlay is there from the start, but no guest starts on it without its
    export.
    """

    def __init__(self, state: SimulatedNodeState, call: Call) -> None:
        self._state = state
        self._call = call

    async def copy(
        self,
        source: Export | PoolFile,
        file: PoolFile,
        size_gib: int,
        on_progress: OnProgress,
        mib_per_s: int = 0,
        key: str = "",
    ) -> None:
        storage = self._state.storage

        def begin() -> None:
            self._read(source)
            own = storage.key_of(source) if isinstance(source, PoolFile) else ""
            storage.create(file, size_gib, key or own)
            storage.partial[file.pool, file.name] = None

        def end() -> None:
            storage.content(file.pool, file.name).blocks = dict(self._read(source))
            if isinstance(source, PoolFile):
                storage.copy_checkpoints(source, file)
            storage.partial.pop((file.pool, file.name), None)

        await self._call("begin_restore", file.name, begin)
        on_progress(0, size_gib * GIB)
        await asyncio.sleep(self._state.fabric.times.fetch_s)
        await self._call("end_restore", file.name, end)
        on_progress(size_gib * GIB, size_gib * GIB)

    async def create_overlay(
        self, source: Export, file: PoolFile, size_gib: int, key: str = ""
    ) -> None:
        storage = self._state.storage

        def create() -> None:
            blocks = self._read(source)
            storage.create(file, size_gib, key)
            storage.content(file.pool, file.name).blocks = dict(blocks)
            storage.lazy[file.pool, file.name] = source.socket

        await self._call("create_lazy_volume", file.name, create)

    async def end_leftover(self, file: PoolFile) -> None:
        await self._call("end_leftover_copy", file.name, lambda: None)

    @property
    def space(self) -> PoolSpace:
        return self._state.space

    async def free_bytes(self, pool: str) -> int:
        return await self._call("free_bytes", pool, lambda: self._state.free_bytes(pool))

    def _read(self, source: Export | PoolFile) -> Mapping[int, int]:
        """Return the blocks of a disk. Raises HypervisorError as a QEMU that cannot read it."""
        state = self._state
        if isinstance(source, PoolFile):
            in_use = (each for each in state.domains.values() if each.is_active())
            if any(source in domain.disks.values() for domain in in_use):
                raise HypervisorError(f"volume {source.name!r} is locked by a guest")
            state.check_readable(source)
            return state.storage.read(source)
        return state.fabric.read_export(source.socket)
