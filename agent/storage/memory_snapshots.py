"""Supervises snapshots with memory, and deletes memory files. Runs under the VM's lock.

libvirt writes the memory and switches the disks in one job, which outlives the agent. So every step
begins with libvirt's state, and an agent that restarts continues the supervision.

Invariant: a memory file is reported only if the guest that it was written of still runs, and on the
snapshot's overlays. Overlays that were made in any other way may hide later writes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping

from msgspec import Struct

from agent.hypervisor.image_pool import SPACE_CHECK_PERIOD_S
from agent.hypervisor.memory import FILE_UNUSABLE, MemoryProgress
from agent.hypervisor.port import DomainInfo, Hypervisor
from shared.errors import FieldError, HypervisorError, HypervisorUnavailable, MemoryUnloadable
from shared.messages.protocol import Desired
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile, SnapshotMemory
from shared.text.units import GIB, MIB

log = logging.getLogger(__name__)

# A guest that changes its memory faster than the pool takes it would never finish.
LIVE_LIMIT_S = 60.0
# Each pass appends to the file. With the last pass, this bounds it to three times the memory.
LIVE_SIZE_FACTOR = 2


class _Write(Struct):
    """``task`` is None for the job of an earlier agent. ``fault``: why it was aborted."""

    change: int
    task: asyncio.Task[None] | None = None
    fault: str = ""
    space_checked_s: float = 0.0


def must_pause(progress: MemoryProgress, memory: SnapshotMemory) -> bool:
    """Return whether the rest of a guest's memory is written while it is paused."""
    is_large = progress.written_bytes >= LIVE_SIZE_FACTOR * memory.size_mib * MIB
    return is_large or progress.elapsed_s >= LIVE_LIMIT_S


class MemorySnapshots:
    def __init__(self, hypervisor: Hypervisor) -> None:
        self._hypervisor = hypervisor
        self._port = hypervisor.memory
        self._writes: dict[str, _Write] = {}

    def forget(self, vm_id: str) -> None:
        self._writes.pop(vm_id, None)

    async def begin(
        self,
        desired: Desired,
        memory: SnapshotMemory,
        overlays: Mapping[str, PoolFile],
        sizes_gib: Mapping[str, int],
    ) -> None:
        """Begin the snapshot of a guest that is still on its old files.

        Raises HypervisorError if it cannot begin, or has been tried already.
        """
        if (write := self._write_of(desired)) is not None:
            await self.delete((memory.file,))
            error = write.task.exception() if write.task and not write.task.cancelled() else None
            why = write.fault or error or "libvirt has ended the job"
            raise HypervisorError(f"the guest's memory was not saved: {why}")
        await self.delete((memory.file,))  # An earlier agent may have left a part.
        if why := await self._lack_of_space(memory.file.pool, memory.size_mib * MIB):
            raise HypervisorError(f"the guest's memory cannot be saved: {why}")
        log.info("%s: its memory is being written to %s", desired.name, memory.file.name)
        name, generation = desired.domain_name, desired.generation
        task = asyncio.create_task(
            self._port.snapshot(name, generation, overlays, memory.file, sizes_gib)
        )
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        self._writes[desired.vm_id] = _Write(desired.disks.change, task)

    async def supervise(
        self, desired: Desired, memory: SnapshotMemory, domain: DomainInfo | None, *, yields: bool
    ) -> bool:
        """Return whether a snapshot is in progress; pause or abort it where that is due.

        ``yields``: the guest has something else to do, such as a shutdown.
        """
        write, name, generation = self._write_of(desired), desired.domain_name, desired.generation
        # Read first: the job may begin or end while libvirt is asked.
        is_calling = write is not None and write.task is not None and not write.task.done()
        progress = await self._port.progress(name)
        if progress is None:
            return is_calling
        if write is None:
            write = self._writes[desired.vm_id] = _Write(desired.disks.change)
        now_s = asyncio.get_running_loop().time()
        if yields:
            write.fault = "a power request for the VM has cancelled the snapshot"
        elif not write.fault and now_s - write.space_checked_s >= SPACE_CHECK_PERIOD_S:
            write.space_checked_s = now_s
            try:
                write.fault = await self._lack_of_space(memory.file.pool)
            except HypervisorError as error:  # The pause below must not depend on the pool.
                log.warning("%s: the free space is unknown: %s", desired.name, error)
        if write.fault:
            await self._port.abort(name, generation)
        elif domain and domain.power is ObservedPower.RUNNING and must_pause(progress, memory):
            log.info("%s: paused until the rest of its memory is written", desired.name)
            await self._hypervisor.pause(name, generation)
        return True

    async def recover(self, domain: DomainInfo, memory: SnapshotMemory) -> DomainInfo | None:
        """Return a domain that looked migrated, after resuming it if its snapshot was the cause."""
        if domain.power is not ObservedPower.PAUSED or domain.generation != memory.generation:
            return domain
        await self._port.recover(domain.name, domain.generation, memory.file)
        return await self._hypervisor.domain(domain.name)

    async def finish(self, desired: Desired, memory: SnapshotMemory, *, runs: bool) -> int:
        """Return the MiB of the memory file, once the disks have their overlays; 0 deletes it."""
        stored_bytes = 0
        if runs and desired.generation == memory.generation:
            try:
                stored_bytes = await self._port.stored_bytes(memory.file)
            except HypervisorUnavailable:
                raise
            except HypervisorError as error:
                log.warning("%s: its memory file cannot be read: %s", desired.name, error)
        if not stored_bytes:
            await self.delete((memory.file,))
        self.forget(desired.vm_id)
        return -(-stored_bytes // MIB)

    async def check_file(self, memory: SnapshotMemory) -> tuple[FieldError, ...]:
        """Return why a memory file could not be loaded, as far as its size tells."""
        try:
            stored_mib = -(-await self._port.stored_bytes(memory.file) // MIB)
            why = "" if stored_mib == memory.stored_mib else FILE_UNUSABLE
        except HypervisorError as error:
            why = str(error)
        message = f"the snapshot's memory cannot be loaded: {why}; revert with --no-memory to boot"
        return (FieldError("/memory", MemoryUnloadable.code, message),) if why else ()

    async def delete(self, files: Iterable[PoolFile]) -> tuple[str, ...]:
        """Delete memory files; return why any stay. Raises HypervisorUnavailable.

        After an HA restart, the VM's node may lack their pool.
        """
        retained = []
        for file in files:
            try:
                await self._hypervisor.delete_volume(file.pool, file.name)
            except HypervisorUnavailable:
                raise
            except HypervisorError as error:
                retained.append(f"volume {file.name!r} in pool {file.pool!r} is kept: {error}")
                log.warning("%s", retained[-1])
        return tuple(retained)

    def _write_of(self, desired: Desired) -> _Write | None:
        write = self._writes.get(desired.vm_id)
        return write if write is not None and write.change == desired.disks.change else None

    async def _lack_of_space(self, pool: str, needed_bytes: int = 0) -> str:
        """Return why a pool cannot take so much more: guests pause on a full pool."""
        spare_bytes = await self._port.spare_bytes(pool)
        if spare_bytes >= needed_bytes:
            return ""
        lacks_gib = max((needed_bytes - spare_bytes) / GIB, 0.1)
        return (
            f"pool {pool!r} lacks {lacks_gib:.1f} GiB, besides what must stay free for guests: "
            "free some space there"
        )
