"""Receives, keeps and confirms the copies of other nodes' VMs; one work for a series at a time.

Only the leader's record says which copies are complete. ``series_files.py`` says why the files fit
every record that has ever named them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from functools import partial

from msgspec.structs import replace

from agent.fence import Fence
from agent.files.fetcher import PAUSE_S, FileFetch, FileFetcher
from agent.hypervisor.disk_plan import PoolVolumes, WantedDisk
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.port import Caution, Hypervisor
from agent.hypervisor.standbys import StandbyDisks
from agent.standby.jobs import Job, Jobs, failure
from agent.standby.series_files import (
    bottom_file,
    chain_of_copy,
    copy_of_file,
    fetched_copies,
    files_of_series,
    is_bottom,
    next_merges,
    unneeded_files,
)
from agent.storage.disk_copy import MERGE_FREE_BYTES
from shared.derived.vm_properties import all_files
from shared.errors import (
    DiskMissing,
    HypervisorError,
    HypervisorUnavailable,
    StaleRevision,
    StateConflict,
    Unavailable,
)
from shared.messages.file_orders import FetchFiles, FileCopy
from shared.messages.protocol import Desired
from shared.messages.standby_orders import (
    CapturedDisk,
    ConfirmCopy,
    KeepCopies,
    ReceiveCopy,
    StandbyJobState,
)
from shared.messages.vault import Stage
from shared.parts.attachments import DiskFiles, PoolFile
from shared.records.standbys import StandbyDisk, copy_file
from shared.runtime.tasks import until_one_ends
from shared.text.units import GIB

log = logging.getLogger(__name__)

SPACE_CHECK_PERIOD_S = 0.4


class SeriesStore:
    """``desired()`` returns the desired states of this node's VMs by id."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        port: StandbyDisks,
        disks: GuestDisks,
        fetcher: FileFetcher,
        fence: Fence,
        desired: Callable[[], Mapping[str, Desired]],
    ) -> None:
        self._hypervisor = hypervisor
        self._port = port
        self._disks = disks
        self._fetcher = fetcher
        self._fence = fence
        self._desired = desired
        self._jobs = Jobs()
        # The epoch and revision of each series' last confirmation. Orders end with their session,
        # so that none from before reaches the next agent.
        self._confirmed: dict[str, tuple[int, int]] = {}

    async def close(self) -> None:
        await self._jobs.close()

    async def receive(self, order: ReceiveCopy) -> StandbyJobState:
        known = self._jobs.get(order.series)
        if known is not None and isinstance(known.order, ReceiveCopy):
            if known.order.copy == order.copy:
                if known.fetch is not None:
                    known.fetch.order = replace(known.fetch.order, offer=order.offer)
                order = known.order
        elif known is not None and not known.task.done():
            return StandbyJobState(stage=Stage.WAITING)
        receive = partial(self._receive, order)
        return await self._jobs.answer(order.series, order, receive, once=True)

    async def keep(self, order: KeepCopies) -> StandbyJobState:
        if (self._fence.term.epoch, order.revision) <= self._confirmed.get(order.series, (-1, 0)):
            return failure(StaleRevision("the VM is about to start from one of these copies"))
        self._confirmed.pop(order.series, None)
        return await self._jobs.answer(order.series, order, lambda _: self._keep(order))

    async def confirm(self, order: ConfirmCopy) -> StandbyJobState:
        key, job = order.series, self._jobs.get(order.series)
        if not order.only_reads:
            known = self._confirmed.get(key, (-1, 0))
            self._confirmed[key] = max(known, (self._fence.term.epoch, order.revision))
        elif job is not None and isinstance(job.order, ReceiveCopy):
            key += "/read"  # A fetch writes to no file of an earlier copy.
        return await self._jobs.answer(key, order, lambda _: self._confirm(order))

    async def _receive(self, order: ReceiveCopy, job: Job) -> StandbyJobState:
        captured = {each.disk: each for each in order.captured}
        if captured.keys() != {disk.name for disk in order.disks}:
            raise StateConflict("the captured disks do not match the copy")
        files = tuple(_file_copy(order, disk, captured[disk.name]) for disk in order.disks)
        pools = await self._contents_for(order)
        await self._forget_fetches(order.series, pools, but=order.copy)
        is_unfinished = self._fetcher.can_resume(order.copy)
        for disk, file in zip(order.disks, files, strict=True):
            if file.copy.name in pools[disk.pool].sizes_bytes and not is_unfinished:
                # The leader alone knows whether it has recorded them.
                raise Unavailable("the agent on the standby node restarted during this copy")
            if file.below is not None and not chain_of_copy(file.below, pools[disk.pool]):
                raise DiskMissing(f"the standby node lacks the base copy of disk {disk.name!r}")

        def note_progress(done: int, total: int) -> None:
            job.state = replace(job.state, bytes_done=done, bytes_total=total)

        async def clear() -> None:
            for file in files:
                await self._hypervisor.delete_volume(file.copy.pool, file.copy.name)

        fetch = FetchFiles(
            work=order.copy,
            vm=order.vm,
            peer=order.peer,
            offer=order.offer,
            files=files,
            mib_per_s=order.mib_per_s,
            compress=order.compress,
        )
        job.fetch = FileFetch(fetch, clear, note_progress)
        await self._fetcher.run(job.fetch)
        await self._check_encryption(order, files)
        await self._cover_bottoms(order, [d for d in order.disks if captured[d.name].why_whole])
        return replace(job.state, stage=Stage.DONE, figures=job.fetch.figures)

    async def _check_encryption(self, order: ReceiveCopy, files: tuple[FileCopy, ...]) -> None:
        """Raise StateConflict for a copy whose record would name the wrong key, or none."""
        for disk, file in zip(order.disks, files, strict=True):
            if await self._disks.key_of(disk.pool, file.copy.name) != disk.key:
                raise StateConflict(
                    f"the copy of disk {disk.name!r} has another key than its record"
                )

    async def _contents_for(self, order: ReceiveCopy) -> dict[str, PoolVolumes]:
        """Wait for pools that are late after a reboot, if they hold a copy to resume."""
        while True:
            try:
                return await self._contents({disk.pool for disk in order.disks})
            except HypervisorUnavailable:
                if not self._fetcher.can_resume(order.copy):
                    raise
            await asyncio.sleep(PAUSE_S)  # until the leader gives another order

    async def _cover_bottoms(self, order: ReceiveCopy, disks: Collection[StandbyDisk]) -> None:
        """Give the disks that came whole the copy's own, empty file."""
        pools = await self._contents({disk.pool for disk in disks})
        for disk in disks:
            bottom = bottom_file(order.series, disk.name, order.copy)
            size_gib = -(-pools[disk.pool].sizes_bytes.get(bottom, 0) // GIB)
            await self._disks.create_overlay(
                WantedDisk(
                    name=disk.name,
                    pool=disk.pool,
                    size_gib=max(disk.size_gib, size_gib),
                    files=(bottom, copy_file(order.series, disk.name, order.copy)),
                    key=disk.key,
                )
            )
        if disks:
            names = ((disk.pool, copy_file(order.series, disk.name, order.copy)) for disk in disks)
            await self._fetcher.flush([PoolFile(pool=pool, name=name) for pool, name in names])

    async def _keep(self, order: KeepCopies) -> StandbyJobState:
        pools = await self._end_writers_and_list(order.series, order.pools)
        here = {copy_of_file(file.name) for file in _files(order.series, pools)}
        if order.keep and order.keep[-1] not in here:
            raise DiskMissing("the standby node lacks the newest recorded copy")
        desired = self._desired().get(order.vm)
        recorded = set() if desired is None else all_files(order.vm, desired.spec, desired.disks)
        if recorded.isdisjoint(_files(order.series, pools)):  # else the VM has started from them
            while await self._delete_unneeded(order, pools) and await self._merge(order):
                pools = await self._contents(order.pools)
        return StandbyJobState(stage=Stage.DONE)

    async def _delete_unneeded(self, order: KeepCopies, pools: Mapping[str, PoolVolumes]) -> bool:
        """Delete the files that no retained copy reads; return whether all of them are gone."""
        files = [
            PoolFile(pool=pool, name=name)
            for pool, content in pools.items()
            for name in unneeded_files(order.series, order.keep, content)
        ]
        if not files:
            return True
        if order.keep:
            # What a merge has laid over another file stays there.
            await self._fetcher.flush(_files(order.series, pools))
        return not await self._hypervisor.delete_unused(files, Caution.POSSIBLE)

    async def _merge(self, order: KeepCopies) -> bool:
        """Merge one file of each disk; return whether there was any to merge."""
        pools = await self._contents(order.pools)
        merges = [
            (pool, merge)
            for pool, content in pools.items()
            for merge in next_merges(order.series, order.keep, content)
        ]
        if merges and (uses := await self._port.other_uses(_files(order.series, pools))):
            log.warning("%s: cannot merge its standby copies: %s", order.vm, uses[0])
            return False
        for pool, merge in merges:
            merging = self._port.merge(pool, merge.lower, merge.upper, merge.over)
            await until_one_ends(merging, self._watch_space(pool))
        return bool(merges)

    async def _watch_space(self, pool: str) -> None:
        """Raise HypervisorError before a merge fills its pool."""
        while True:
            await asyncio.sleep(SPACE_CHECK_PERIOD_S)
            if (free_bytes := await self._port.free_bytes(pool)) < MERGE_FREE_BYTES:
                raise HypervisorError(
                    f"pool {pool!r} of the standby node has {free_bytes / GIB:.1f} GiB free, too "
                    "little to merge old copies: free some space there"
                )

    async def _confirm(self, order: ConfirmCopy) -> StandbyJobState:
        names = {*order.pools, *(disk.pool for disk in order.disks)}
        pools = await self._end_writers_and_list(order.series, names, only_merges=order.only_reads)
        chains, needed = [], set[PoolFile]()
        for disk in order.disks:
            if not files_of_series(order.series, pools[disk.pool]):
                # No proof that the copy is lost, for which the leader would strike it.
                raise HypervisorError(
                    f"pool {disk.pool!r} of the standby node contains no standby copies: mount its "
                    "file system there"
                )
            chain = chain_of_copy(copy_file(order.series, disk.name, order.copy), pools[disk.pool])
            if not chain:
                raise DiskMissing(f"the standby node lacks this copy of disk {disk.name!r}")
            chains.append(DiskFiles(disk=disk.name, files=chain))
            needed.update(PoolFile(pool=disk.pool, name=name) for name in chain)
        others = tuple(file for file in _files(order.series, pools) if file not in needed)
        if others and not order.only_reads:
            # A merge may have taken one of them out of a chain just now.
            await self._fetcher.flush(_files(order.series, pools))
        return StandbyJobState(stage=Stage.DONE, chains=tuple(chains), other_files=others)

    async def _end_writers_and_list(
        self, series_id: str, names: Collection[str], *, only_merges: bool = False
    ) -> dict[str, PoolVolumes]:
        """Return the volumes of pools, in which no merge or fetch writes to the series any more."""
        pools = await self._contents(names)
        if not only_merges:
            await self._forget_fetches(series_id, pools)
        for file in _files(series_id, pools):
            if is_bottom(file.name):
                await self._port.end_merge(file)
        return pools

    async def _forget_fetches(
        self, series_id: str, pools: Mapping[str, PoolVolumes], but: str = ""
    ) -> None:
        """Make sure that no abandoned copy is resumed, also none that an earlier agent began."""
        copies = {copy for pool in pools.values() for copy in fetched_copies(series_id, pool)}
        for copy in sorted(copies - {but}):
            await self._fetcher.forget(copy)

    async def _contents(self, pools: Collection[str]) -> dict[str, PoolVolumes]:
        return {pool: await self._disks.content(pool) for pool in sorted(pools)}


def _files(series_id: str, pools: Mapping[str, PoolVolumes]) -> list[PoolFile]:
    return [
        PoolFile(pool=pool, name=name)
        for pool, content in pools.items()
        for name in files_of_series(series_id, content)
    ]


def _file_copy(order: ReceiveCopy, disk: StandbyDisk, captured: CapturedDisk) -> FileCopy:
    if captured.why_whole:
        bottom = PoolFile(pool=disk.pool, name=bottom_file(order.series, disk.name, order.copy))
        return FileCopy(original=captured.file, copy=bottom, disk_gib=disk.size_gib)
    return FileCopy(
        original=captured.file,
        copy=PoolFile(pool=disk.pool, name=copy_file(order.series, disk.name, order.copy)),
        below=copy_file(order.series, disk.name, order.base),
        adds_backing=True,
        disk_gib=disk.size_gib,
    )
