"""The node's copies of images as one agent's process has them: libvirt's, and notes on its disk."""

from __future__ import annotations

from collections.abc import Sequence

from agent.hypervisor.image_pool import DiskFacts, ImageDisk, PoolContent
from agent.simulated.node import SimulatedNodeState
from agent.storage.image_state import DownloadState, DownloadStates
from tests.sim.components.agent_ports import LibvirtdCalls
from tests.sim.components.process import Process


class ProcessImages:
    """The port ``ImagePool`` of one agent's process; what it has asked of libvirtd goes on."""

    def __init__(self, calls: LibvirtdCalls, state: SimulatedNodeState) -> None:
        self._calls = calls
        self._state = state

    @property
    def shared_pools(self) -> frozenset[str]:
        return frozenset(pool.name for pool in self._state.facts.pools if pool.shared)

    async def content(self) -> PoolContent:
        return await self._calls.quick(lambda driver: driver.images.content())

    async def make_copy(self, image: str, size_bytes: int) -> None:
        await self._calls.act(lambda driver: driver.images.make_copy(image, size_bytes))

    async def write(self, image: str, offset: int, pieces: Sequence[bytes | memoryview]) -> None:
        await self._calls.act(lambda driver: driver.images.write(image, offset, pieces))

    async def digest(self, image: str, offset: int, size_bytes: int) -> bytes:
        return await self._calls.quick(
            lambda driver: driver.images.digest(image, offset, size_bytes)
        )

    async def flush(self) -> None:
        await self._calls.slow_act(lambda driver: driver.images.flush())

    async def delete_copy(self, image: str) -> None:
        await self._calls.act(lambda driver: driver.images.delete_copy(image))

    async def needed(self) -> frozenset[str]:
        return await self._calls.quick(lambda driver: driver.images.needed())

    async def disk(self, pool: str, volume: str) -> DiskFacts | None:
        return await self._calls.quick(lambda driver: driver.images.disk(pool, volume))

    async def create_overlay(self, disk: ImageDisk) -> None:
        await self._calls.slow_act(lambda driver: driver.images.create_overlay(disk))

    async def overlay_base_image(self, disk: ImageDisk) -> bool:
        is_in_ceph = disk.pool in self._state.storage.ceph_pools
        return is_in_ceph and await self._calls.quick(
            lambda driver: driver.images.overlay_base_image(disk)
        )

    async def copy_into(self, disk: ImageDisk) -> None:
        await self._calls.slow_act(lambda driver: driver.images.copy_into(disk))

    async def clear(self, pool: str, volume: str) -> None:
        await self._calls.act(lambda driver: driver.images.clear(pool, volume))


class NotesOfProcess:
    """The node's notes on its copies, as one agent's process writes them."""

    def __init__(self, notes: DownloadStates, process: Process) -> None:
        self._notes = notes
        self._process = process

    def read(self) -> list[DownloadState]:
        return self._notes.read()

    def write(self, state: DownloadState) -> None:
        self._process.check()
        self._notes.write(state)
        self._process.check()

    def delete(self, image: str) -> None:
        self._process.check()
        self._notes.delete(image)
