"""Makes volumes from disks of a backup, and keeps those that are not complete yet connected.

This node's QEMU reads the data from the vault through a relay. Jobs are held in memory only: after
a restart, the agent starts a job again with the leader's next order.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable
from functools import partial

from agent.hypervisor.port import Caution, Hypervisor
from agent.hypervisor.restores import DiskRestores, Export, short_name
from agent.pools.markers import PoolMarkers
from agent.relay.port import VaultExports
from agent.storage.disk_copy import copy_disk, prepare_capacity
from agent.storage.disk_following import DiskFollowing
from shared.derived.problems import problem_of
from shared.errors import HypervisorError, HypervisorUnavailable, NovacronError, StateConflict
from shared.journals.backups import RestoredDisk
from shared.messages.backup_orders import BackupJobState, EndFetching, FetchDisks, FollowDisks
from shared.messages.vault import Stage
from shared.model import Problem
from shared.parts.attachments import PoolFile
from shared.runtime.tracing import bind
from shared.text.units import GIB

log = logging.getLogger(__name__)

# The leader asks for the state of work until it has learned its end, so older work is forgotten.
FETCHES_RETAINED_MAX = 64


class _Fetch:
    """One piece of work. ``done_bytes`` is by disk."""

    def __init__(self, order: FetchDisks) -> None:
        self.order = order
        self.stage = Stage.WAITING
        self.problem: Problem | None = None
        self.done_bytes: dict[str, int] = {}
        self.task: asyncio.Task[None] | None = None

    def state(self) -> BackupJobState:
        return BackupJobState(
            stage=self.stage,
            bytes_done=sum(self.done_bytes.values()),
            bytes_total=sum(disk.size_gib for disk in self.order.disks) * GIB,
            problem=self.problem,
        )


class DiskFetches:
    """``may_use(vm_id, file)`` returns whether a VM's guest may have written to a volume, and
    ``wake(vm_id)`` reconciles a VM again.
    """

    def __init__(
        self,
        hypervisor: Hypervisor,
        restores: DiskRestores,
        exports: VaultExports,
        following: DiskFollowing,
        markers: PoolMarkers,
        may_use: Callable[[str, PoolFile], bool],
        wake: Callable[[str], None],
    ) -> None:
        self._hypervisor = hypervisor
        self._restores = restores
        self._exports = exports
        self._following = following
        self._markers = markers
        self._may_use = may_use
        self._wake = wake
        self._fetches: dict[str, _Fetch] = {}
        # Two copies into one pool at once take longer than one after the other.
        self._pools: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def close(self) -> None:
        """Stop working; no copy outlives this."""
        tasks = [fetch.task for fetch in self._fetches.values() if fetch.task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def fetch(self, order: FetchDisks) -> BackupJobState:
        """Begin to make volumes, or return the state of the work."""
        known = self._fetches.get(order.work)
        if known is None:
            if not {disk.disk for disk in order.disks} <= order.tokens.keys():
                lost = StateConflict("the node's agent restarted and lost its token")
                return BackupJobState(stage=Stage.FAILED, problem=problem_of(lost))
            known = self._fetches[order.work] = _Fetch(order)
            known.task = asyncio.create_task(self._run(known))
            self._forget_oldest()
        return known.state()

    async def end(self, order: EndFetching) -> BackupJobState:
        """Stop the work and delete its volumes; DONE once nothing of it is left."""
        known = self._fetches.get(order.work)
        if known is not None and known.task is not None:
            known.task.cancel()
            await asyncio.wait({known.task})
        try:
            for disk in order.disks:
                await self._discard(order.vm, _file_of(disk))
        except NovacronError as error:
            return BackupJobState(stage=Stage.FAILED, problem=problem_of(error))
        self._fetches.pop(order.work, None)
        return BackupJobState(stage=Stage.DONE)

    async def follow(self, order: FollowDisks) -> BackupJobState:
        """Keep the disks connected that still read from the vault; DONE once none does."""
        left = False
        for disk in order.disks:
            file = _file_of(disk)
            name = short_name(file)
            if self._following.is_complete(order.vm, file):
                await self._exports.close(name)
                continue
            left = True
            token = order.tokens.get(disk.disk)
            if token is None:
                continue
            was_open = self._exports.is_open(name)
            await self._exports.open(name, order.vault, token, waits=True)
            if not was_open:
                self._wake(order.vm)  # it may wait for its disks since this node's last boot
        progress = self._following.progress(order.vm)
        return BackupJobState(
            stage=Stage.WORKING if left else Stage.DONE,
            bytes_done=progress.done_bytes,
            bytes_total=progress.total_bytes,
            problem=progress.problem,
        )

    async def _run(self, fetch: _Fetch) -> None:
        order = fetch.order
        bind(vm=order.vm)
        try:
            for disk in order.disks:
                async with self._pools[disk.pool]:
                    fetch.stage = Stage.WORKING
                    await self._fetch(fetch, disk)
                fetch.done_bytes[disk.disk] = disk.size_gib * GIB
        except NovacronError as error:
            log.warning("%s: its disks cannot be fetched: %s", order.vm, error)
            fetch.problem, fetch.stage = problem_of(error), Stage.FAILED
        else:
            fetch.stage = Stage.DONE

    async def _fetch(self, fetch: _Fetch, disk: RestoredDisk) -> None:
        """Make one volume. Raises HypervisorError with the reason of the vault, if it has one."""
        order, file = fetch.order, _file_of(disk)
        name = short_name(file)
        await self._markers.check_new_disks([disk.pool])
        await self._discard(order.vm, file)
        socket = await self._exports.open(
            name, order.vault, order.tokens[disk.disk], waits=order.lazily
        )
        source = Export(socket, disk.disk)
        try:
            if order.lazily:
                await prepare_capacity(self._restores, disk.pool)
                await self._restores.create_overlay(source, file, disk.size_gib, disk.key)
                return
            note = partial(_note, fetch, disk)
            await copy_disk(self._restores, source, file, disk.size_gib, note, key=disk.key)
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            fault = self._exports.fault(name)
            if not fault:
                raise
            raise HypervisorError(
                f"disk {disk.disk!r} cannot be read from vault {order.vault.name!r} at "
                f"{order.vault.address}: {fault}"
            ) from error
        await self._exports.close(name)

    async def _discard(self, vm_id: str, file: PoolFile) -> None:
        """Delete a volume of a fetch. Raises StateConflict if anybody may need it."""
        if self._may_use(vm_id, file):
            raise StateConflict(f"volume {file.name!r} is kept: {vm_id} may have written to it")
        await self._exports.close(short_name(file))
        await self._restores.end_leftover(file)
        retained = await self._hypervisor.delete_unused((file,), Caution.KNOWN)
        if retained:
            raise StateConflict(retained[0])

    def _forget_oldest(self) -> None:
        ended = [
            job_id
            for job_id, each in self._fetches.items()
            if each.task is not None and each.task.done()
        ]
        for job_id in ended[: max(0, len(self._fetches) - FETCHES_RETAINED_MAX)]:
            del self._fetches[job_id]


def _file_of(disk: RestoredDisk) -> PoolFile:
    return PoolFile(pool=disk.pool, name=disk.file)


def _note(fetch: _Fetch, disk: RestoredDisk, done_bytes: int, total_bytes: int) -> None:
    # The copy may be smaller than the new disk.
    fetch.done_bytes[disk.disk] = min(done_bytes, disk.size_gib * GIB)
