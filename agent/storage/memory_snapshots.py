"""Supervises snapshots with memory, and deletes memory files. Runs under the VM's lock.

libvirt writes the memory and switches the disks in one job, whose file grows until the guest is
paused. So a job without supervision is aborted, and an agent that restarts begins a new one.

Invariant: a memory file is reported only if the guest that it was written of still runs, and on the
snapshot's overlays. Overlays that were made in any other way may hide later writes.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterable, Mapping

from msgspec import Struct

from agent.hypervisor.image_pool import SPACE_CHECK_PERIOD_S
from agent.hypervisor.memory import FILE_UNUSABLE, MemoryProgress
from agent.hypervisor.port import DomainInfo, Hypervisor
from agent.storage.disk_copy import make_spare_space
from shared.errors import (
    FieldError,
    GenerationMismatch,
    HypervisorError,
    HypervisorUnavailable,
    MemoryUnloadable,
)
from shared.messages.protocol import Desired
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile, SnapshotMemory
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import GIB, MIB

log = logging.getLogger(__name__)

# A guest that changes its memory faster than the pool takes it would never finish.
LIVE_LIMIT_S = 60.0
# Each pass appends to the file. With the last pass, this bounds it to three times the memory.
LIVE_SIZE_FACTOR = 2
# A VM is reconciled every second during its snapshot, and every five after an error.
UNSUPERVISED_LIMIT_S = 30.0 * TIMEOUT_FACTOR
_WATCH_PERIOD_S = 1.0


class _Write(Struct):
    """``task`` is the call that lasts as long as libvirt's job. ``fault``: why it was aborted."""

    change: int
    task: asyncio.Task[None]
    supervised_s: float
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
        self._watchers: set[asyncio.Task[None]] = set()

    def forget(self, vm_id: str) -> None:
        """Forget a VM's snapshot, which aborts it if it is in progress."""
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
        name, generation = desired.domain_name, desired.generation
        # A new libvirtd shows such a guest as running at first, and ``recover`` needs the file.
        if (domain := await self._hypervisor.domain(name)) is not None and domain.migrated:
            raise HypervisorUnavailable("libvirt has left the guest paused")
        await self.delete((memory.file,))  # An earlier attempt may have left a part.
        if (write := self._write_of(desired)) is not None:
            error = None if write.task.cancelled() else write.task.exception()
            why = write.fault or error or "libvirt has ended the job"
            raise HypervisorError(f"the guest's memory was not saved: {why}")
        pool, size_bytes = memory.file.pool, memory.size_mib * MIB
        await make_spare_space(self._hypervisor, pool, size_bytes)
        if why := await self._lack_of_space(pool, size_bytes):
            raise HypervisorError(f"the guest's memory cannot be saved: {why}")
        log.info("%s: its memory is being written to %s", desired.name, memory.file.name)
        task = asyncio.create_task(
            self._port.snapshot(name, generation, overlays, memory.file, sizes_gib)
        )
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        write = _Write(desired.disks.change, task, asyncio.get_running_loop().time())
        self._writes[desired.vm_id] = write
        self._watchers.add(watcher := asyncio.create_task(self._watch(desired, write)))
        watcher.add_done_callback(self._watchers.discard)

    async def supervise(
        self, desired: Desired, memory: SnapshotMemory, domain: DomainInfo | None, *, yields: bool
    ) -> bool:
        """Return whether a snapshot is in progress; pause or abort it where that is due.

        ``yields``: the guest has something else to do, such as a shutdown.
        """
        write, name, generation = self._write_of(desired), desired.domain_name, desired.generation
        # Read first: the job may begin or end while libvirt is asked.
        is_calling = write is not None and not write.task.done()
        progress = await self._port.progress(name)
        now_s = asyncio.get_running_loop().time()
        if write is not None:
            write.supervised_s = now_s
        if progress is None:
            return is_calling
        if write is None:
            await self._port.abort(name, generation)
            return True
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

    async def _watch(self, desired: Desired, write: _Write) -> None:
        """Abort a job whose VM was forgotten, as at a restore, or is no longer reconciled.

        Runs without the VM's lock. libvirt deletes the file of an aborted job.
        """
        loop = asyncio.get_running_loop()
        while not (await asyncio.wait([write.task], timeout=_WATCH_PERIOD_S))[0]:
            is_overdue = loop.time() - write.supervised_s > UNSUPERVISED_LIMIT_S
            if is_overdue or self._write_of(desired) is not write:
                write.fault = write.fault or "the agent could not supervise the job: read its log"
                with contextlib.suppress(HypervisorError, GenerationMismatch):
                    await self._port.abort(desired.domain_name, desired.generation)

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
