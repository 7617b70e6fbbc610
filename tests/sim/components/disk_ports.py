"""The disks of a node's guests as one agent's process changes them."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping

from agent.hypervisor.definitions import Definitions
from agent.hypervisor.direct_copies import DirectCopies, OnCopied
from agent.hypervisor.disk_plan import (
    WHOLE_COPY,
    AttachedDisk,
    CopyMode,
    DiskCopy,
    Merge,
    PoolVolumes,
    SkippedFile,
    WantedDisk,
)
from agent.hypervisor.disks import OnProgress
from agent.hypervisor.pool_space import PoolSpace
from agent.hypervisor.restores import Export
from shared.messages.file_orders import FetchFiles, FileCopy
from shared.parts.attachments import PoolFile
from shared.parts.spec_parts import IoLimits
from tests.sim.components.agent_ports import LibvirtdCalls
from tests.sim.components.process import Process


class ProcessDisks:
    """The port ``GuestDisks`` of one agent's process; what it has asked of libvirtd goes on."""

    def __init__(self, calls: LibvirtdCalls) -> None:
        self._calls = calls

    async def attached(self, name: str, generation: int) -> tuple[AttachedDisk, ...]:
        return await self._calls.quick(lambda driver: driver.disks.attached(name, generation))

    async def definitions(self, name: str, wanted: tuple[WantedDisk, ...]) -> Definitions:
        return await self._calls.quick(lambda driver: driver.disks.definitions(name, wanted))

    async def attach(self, name: str, generation: int, disk: WantedDisk) -> None:
        await self._calls.act(lambda driver: driver.disks.attach(name, generation, disk))

    async def detach(self, name: str, generation: int, target: str) -> None:
        await self._calls.act(lambda driver: driver.disks.detach(name, generation, target))

    async def cdroms(self, name: str, generation: int) -> tuple[str | None, ...]:
        return await self._calls.quick(lambda driver: driver.disks.cdroms(name, generation))

    async def change_cd(self, name: str, generation: int, drive: int, image: str | None) -> None:
        await self._calls.act(lambda driver: driver.disks.change_cd(name, generation, drive, image))

    async def switch_to_overlays(
        self,
        name: str,
        generation: int,
        files: Mapping[str, PoolFile],
        *,
        quiesced: bool,
        sizes_gib: Mapping[str, int] | None = None,
    ) -> None:
        await self._calls.act(
            lambda driver: driver.disks.switch_to_overlays(
                name, generation, files, quiesced=quiesced, sizes_gib=sizes_gib
            )
        )

    async def resize(self, name: str, generation: int, target: str, size_gib: int) -> None:
        await self._calls.act(
            lambda driver: driver.disks.resize(name, generation, target, size_gib)
        )

    async def set_limits(self, name: str, generation: int, target: str, limits: IoLimits) -> None:
        domain = self._calls._libvirtd._state.domains.get(name)
        if domain is not None and domain.limits.get(target, IoLimits()) == limits:
            return
        await self._calls.quick(
            lambda driver: driver.disks.set_limits(name, generation, target, limits)
        )

    async def io_errors(self, name: str, generation: int) -> dict[str, bool]:
        return await self._calls.quick(lambda driver: driver.disks.io_errors(name, generation))

    async def merge(self, name: str, generation: int, merge: Merge) -> None:
        await self._calls.act(lambda driver: driver.disks.merge(name, generation, merge))

    async def abort_merge(self, name: str, generation: int, target: str) -> None:
        await self._calls.act(lambda driver: driver.disks.abort_merge(name, generation, target))

    async def top_bytes(self, name: str, generation: int, target: str) -> int:
        return await self._calls.quick(
            lambda driver: driver.disks.top_bytes(name, generation, target)
        )

    async def commit_live(
        self, name: str, generation: int, pool: str, merge: Merge, on_progress: OnProgress
    ) -> None:
        await self._calls.by_process(
            lambda driver: driver.disks.commit_live(name, generation, pool, merge, on_progress)
        )

    async def set_backing_live(self, name: str, pool: str, overlay: str, backing: str) -> None:
        await self._calls.by_process(
            lambda driver: driver.disks.set_backing_live(name, pool, overlay, backing)
        )

    async def end_live_merge(self, name: str) -> None:
        await self._calls.act(lambda driver: driver.disks.end_live_merge(name))

    async def merge_stopped(self, name: str, disk: WantedDisk, merge: Merge) -> None:
        await self._calls.by_process(lambda driver: driver.disks.merge_stopped(name, disk, merge))

    async def relink(self, name: str, skipped: SkippedFile) -> None:
        await self._calls.by_process(lambda driver: driver.disks.relink(name, skipped))

    async def end_stopped_merge(self, name: str) -> None:
        await self._calls.act(lambda driver: driver.disks.end_stopped_merge(name))

    async def merge_down(
        self, name: str, generation: int, target: str, lower: str, *, begins: bool
    ) -> None:
        await self._calls.act(
            lambda driver: driver.disks.merge_down(name, generation, target, lower, begins=begins)
        )

    async def end_early_merges(self, name: str, generation: int) -> None:
        await self._calls.act(lambda driver: driver.disks.end_early_merges(name, generation))

    async def begin_copy(
        self, name: str, generation: int, target: str, file: PoolFile, mode: CopyMode = WHOLE_COPY
    ) -> None:
        await self._calls.act(
            lambda driver: driver.disks.begin_copy(name, generation, target, file, mode)
        )

    async def copy_of(self, name: str, generation: int, target: str) -> DiskCopy | None:
        return await self._calls.quick(
            lambda driver: driver.disks.copy_of(name, generation, target)
        )

    async def switch_to_copy(self, name: str, generation: int, target: str) -> None:
        await self._calls.act(lambda driver: driver.disks.switch_to_copy(name, generation, target))

    async def end_copy(self, name: str, generation: int, target: str) -> None:
        await self._calls.act(lambda driver: driver.disks.end_copy(name, generation, target))

    async def redefine(self, name: str, old: Collection[PoolFile], new: PoolFile) -> None:
        await self._calls.act(lambda driver: driver.disks.redefine(name, old, new))

    async def content(self, pool: str, near: Collection[str] | None = None) -> PoolVolumes:
        return await self._calls.quick(lambda driver: driver.disks.content(pool, near))

    async def may_exist(self, path: str) -> bool:
        return await self._calls.quick(lambda driver: driver.disks.may_exist(path))

    async def key_of(self, pool: str, volume: str) -> str:
        return await self._calls.quick(lambda driver: driver.disks.key_of(pool, volume))

    async def is_blank(self, pool: str, volume: str) -> bool:
        return await self._calls.quick(lambda driver: driver.disks.is_blank(pool, volume))

    async def create_overlay(self, disk: WantedDisk) -> None:
        await self._calls.act(lambda driver: driver.disks.create_overlay(disk))

    async def resize_volume(self, pool: str, volume: str, size_gib: int) -> None:
        await self._calls.act(lambda driver: driver.disks.resize_volume(pool, volume, size_gib))

    async def fetch(
        self,
        uri: str | None,
        files: tuple[FileCopy, ...],
        on_progress: OnProgress,
        mib_per_s: int = 0,
    ) -> None:
        await self._calls.by_process(
            lambda driver: driver.disks.fetch(uri, files, on_progress, mib_per_s)
        )

    async def stamp(self, file: PoolFile) -> str:
        return await self._calls.quick(lambda driver: driver.disks.stamp(file))

    async def flush(self) -> None:
        await self._calls.act(lambda driver: driver.disks.flush())


class ProcessDirectCopies:
    """The port ``DirectCopies`` of one agent's process; a receiver ends with it.

    ``direct`` is the driver's, whose tokens and checkpoints need no libvirtd.
    """

    def __init__(self, process: Process, calls: LibvirtdCalls, direct: DirectCopies) -> None:
        self._process = process
        self._calls = calls
        self._direct = direct
        self.is_available = direct.is_available
        self.used_names = direct.used_names
        self.is_in_ceph = direct.is_in_ceph
        self.can_resume = direct.can_resume

    async def admit(self, name: str, peer: str, files: Collection[PoolFile]) -> str:
        await self._calls.quick(lambda driver: asyncio.sleep(0))  # for the pools' directories
        return await self._direct.admit(name, peer, files)

    async def fetch(self, order: FetchFiles, on_progress: OnCopied) -> None:
        await self._calls.by_process(lambda driver: driver.direct_copies.fetch(order, on_progress))

    async def forget(self, work: str) -> None:
        self._process.check()
        await self._direct.forget(work)

    async def flush(self, files: Collection[PoolFile]) -> bool:
        return await self._calls.quick(lambda driver: driver.direct_copies.flush(files))


class ProcessRestores:
    """The port ``DiskRestores`` of one agent's process; a copy ends with it."""

    def __init__(self, calls: LibvirtdCalls) -> None:
        self._calls = calls

    async def copy(
        self,
        source: Export | PoolFile,
        file: PoolFile,
        size_gib: int,
        on_progress: OnProgress,
        mib_per_s: int = 0,
        key: str = "",
    ) -> None:
        await self._calls.by_process(
            lambda driver: driver.restores.copy(source, file, size_gib, on_progress, mib_per_s, key)
        )

    async def create_overlay(
        self, source: Export, file: PoolFile, size_gib: int, key: str = ""
    ) -> None:
        await self._calls.act(
            lambda driver: driver.restores.create_overlay(source, file, size_gib, key)
        )

    async def end_leftover(self, file: PoolFile) -> None:
        await self._calls.act(lambda driver: driver.restores.end_leftover(file))

    def reserve_bytes(self, pool: str) -> int:
        """For agents of the previous release."""
        return self.space.reserve_bytes(pool)

    @property
    def space(self) -> PoolSpace:
        return self._calls._libvirtd._driver.restores.space

    async def free_bytes(self, pool: str) -> int:
        return await self._calls.quick(lambda driver: driver.restores.free_bytes(pool))
