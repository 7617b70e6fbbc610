"""Merges the backing files of a running guest in directory pools, one pair at a time.

For a chain of *lower*, *upper*, an overlay of upper, and the guest's *top* file (decision 86):

1. A helper domain commits upper into lower, and flushes it. The guest reads on through upper.
2. A large top file gets a new overlay (``pivots.py``).
3. A helper names lower in the header of the overlay of upper, unless that is the top file.
4. The guest pivots to a copy of its top file, and so opens the chain without upper.
5. Upper is deleted as merged, since the guest's chain lacks it (``disk_changes.py``).

Only this process's memory says that step 1 is complete: a new agent restores the header and commits
again. Helpers work in the background, beside snapshots, backups and standby copies; they end for
whatever takes the files away or copies them. The caller has the VM's lock.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from agent.disk_precedence import INTERRUPT_LIMIT_S, Precedence, obstacle
from agent.hypervisor.disk_names import merge_guard
from agent.hypervisor.disk_plan import (
    AttachedDisk,
    Merge,
    PoolVolumes,
    SkippedFile,
    WantedDisk,
    others_over,
    wanted_disks,
)
from agent.hypervisor.disks import GuestDisks, read_pools
from agent.hypervisor.port import DomainInfo, Hypervisor
from agent.hypervisor.restores import DiskRestores
from agent.storage.disk_copy import check_merge_space, watch_merge_space
from agent.storage.disk_obstacles import not_merged
from agent.storage.interrupted_merges import skipped_files
from agent.storage.pivots import Pivots
from agent.workqueue import WorkQueue
from shared.derived.disk_merges import has_mergeable_files, held_files, mergeable_pairs
from shared.derived.problems import problem_of
from shared.derived.snapshot_memory import memory_to_write
from shared.derived.states import RUNNING_POWERS
from shared.errors import HypervisorError, HypervisorUnavailable, PoolAtWork
from shared.messages.disk_move_queries import MergeProgress
from shared.messages.protocol import Desired, Intent
from shared.model import Problem
from shared.parts.attachments import PoolFile
from shared.parts.disk_moves import PivotRequest
from shared.runtime.tasks import until_one_ends
from shared.text.units import MIB

log = logging.getLogger(__name__)

# Each helper takes 40 MiB of memory and a share of the pool's throughput.
HELPERS_MAX = 4
# A pivot copies the top file. A larger one gets a new overlay first, and is merged later.
TOP_BYTES_MAX = 256 * MIB
# A guest that fills each new overlay during the merge of the last would never come to rest.
OVERLAYS_MAX = 3
# After the first, the second and every further failure in a row: a commit starts from scratch.
RETRY_DELAYS_S = (5.0, 60.0, 600.0)
_UNFINISHED_UPGRADE = "the cluster's upgrade is not finalized (novacron cluster finalize-upgrade)"


class _Job(Struct, frozen=True):
    disk: str
    merge: Merge
    generation: int
    task: asyncio.Task[None]


class _Run(Struct, kw_only=True):
    """The merges during one run of a guest. ``committed`` is flushed, and awaits its pivot."""

    generation: int
    committed: Merge | None = None
    progress: MergeProgress = MergeProgress()
    overlays: set[str] = set()  # the top files for which one was requested
    failures: int = 0
    retry_at_s: float = 0.0
    error: HypervisorError | None = None
    fault: Problem | None = None


class HelperMerges:
    def __init__(
        self,
        hypervisor: Hypervisor,
        disks: GuestDisks,
        restores: DiskRestores,
        pivots: Pivots,
        precedence: Precedence,
        queue: WorkQueue,
    ) -> None:
        self._hypervisor = hypervisor
        self._disks = disks
        self._restores = restores
        self.pivots = pivots
        self._precedence = precedence
        self._queue = queue
        self._jobs: dict[str, _Job] = {}
        self._runs: dict[str, _Run] = {}
        self._may_live: set[str] = set()  # VMs whose last helper was not seen to end
        self._waiting: dict[str, None] = {}  # for one of HELPERS_MAX
        # By VM: the base files of its unmerged chains in shared pools.
        self._unmerged: dict[str, set[PoolFile]] = {}

    async def close(self) -> None:
        """Cancel all merges, and wait until they have ended."""
        tasks = [job.task for job in self._jobs.values()]
        for vm_id in list(self._jobs):
            self._cancel(vm_id)
        await asyncio.gather(*tasks, return_exceptions=True)

    def forget(self, vm_id: str) -> None:
        self._cancel(vm_id)
        self._runs.pop(vm_id, None)
        self._waiting.pop(vm_id, None)
        self._may_live.discard(vm_id)
        self._unmerged.pop(vm_id, None)
        self.pivots.forget(vm_id)

    def fault(self, desired: Desired) -> Problem | None:
        """Return why a running guest's files are not being merged."""
        run = self._runs.get(desired.vm_id)
        return run.fault if run is not None and run.generation == desired.generation else None

    def progress(self, vm_id: str) -> MergeProgress:
        run = self._runs.get(vm_id)
        return run.progress if run and (vm_id in self._jobs or run.committed) else MergeProgress()

    def cancel_conflicting(self, desired: Desired) -> None:
        """Cancel a helper that conflicts with the desired state, without waiting for its end."""
        job = self._jobs.get(desired.vm_id)
        if job is not None and _conflicts(desired, job):
            self._cancel(desired.vm_id)

    async def end(self, desired: Desired) -> None:
        """Return once the VM has no helper. Raises HypervisorUnavailable while one may live."""
        vm_id = desired.vm_id
        if (job := self._jobs.get(vm_id)) is not None:
            self._cancel(vm_id)
            await asyncio.wait({job.task}, timeout=INTERRUPT_LIMIT_S)
            if not job.task.done():
                raise PoolAtWork("the helper that merges its disk files has not ended yet")
        try:
            await self._disks.end_live_merge(desired.domain_name)
        except HypervisorError as error:
            raise PoolAtWork(f"the helper that merges its disk files may live: {error}") from error
        self._may_live.discard(vm_id)

    async def end_with_guest(self, desired: Desired, domain: DomainInfo | None) -> bool:
        """End a helper that has outlived its guest; return whether there was one."""
        if domain is not None and domain.power in RUNNING_POWERS:
            return False
        # A reboot may give the same generation a new QEMU, whose start restores the headers.
        self._runs.pop(desired.vm_id, None)
        if desired.vm_id not in self._may_live and not (domain is not None and domain.has_helper):
            return False
        await self.end(desired)
        return True

    async def give_way(self, desired: Desired) -> None:
        """End a conflicting helper. If a running guest's files are to be copied or to leave the
        node, also restore their headers. Raises HypervisorError.
        """
        vm_id, state, job = desired.vm_id, desired.disks, self._jobs.get(desired.vm_id)
        # QEMU reopens all files after it has written memory; an earlier agent's helper may live.
        is_saved = memory_to_write(state) is not None and has_mergeable_files(state)
        if is_saved or (vm_id in self._may_live and (job is None or _conflicts(desired, job))):
            await self.end(desired)
        is_leaving, held = desired.migration is not None or state.move, held_files(state)
        lasting = tuple(snapshot for snapshot in state.snapshots if not snapshot.temporary)
        if not (is_leaving or held) or not has_mergeable_files(replace(state, snapshots=lasting)):
            return
        self.pivots.withdraw(vm_id)
        if vm_id not in self._jobs:
            await self.end(desired)  # that of an earlier agent
        attached = await self._disks.attached(desired.domain_name, desired.generation)
        pools = await read_pools(self._disks, desired)
        for disk, here in self._own_disks(desired, attached):
            if here.busy and not here.job:
                continue  # the guest's QEMU is completing a commit that release 0.7 has begun
            for skipped in skipped_files(disk.pool, here.files, pools[disk.pool]):
                if is_leaving or skipped.name in held:
                    await self.end(desired)
                    self._may_live.add(vm_id)
                    await self._relink(desired, skipped)
                    self._may_live.discard(vm_id)

    async def remove_guards(self, desired: Desired) -> None:
        """Delete the guard files that killed helpers have left, once a merge or the VM is over."""
        if has_mergeable_files(desired.disks) and desired.vm_id not in self._may_live:
            for pool in sorted(
                {d.pool for d in desired.spec.disks} & self._hypervisor.pools.shared
            ):
                if not self._hypervisor.pools.is_ceph(pool):
                    await self._hypervisor.delete_volume(pool, merge_guard(desired.domain_name))

    async def remove_stranded_guards(self, desired: Desired) -> None:
        """Delete a killed helper's guard file if the chain was moved, detached or replaced.

        No merge will then use that file again, and delete it.
        """
        vm_id, state, pools = desired.vm_id, desired.disks, self._hypervisor.pools
        if vm_id not in self._unmerged and not has_mergeable_files(state):
            return
        bases = {
            PoolFile(pool=disk.pool, name=disk.files[0]): disk.files
            for disk in wanted_disks(vm_id, desired.spec, state)
            if disk.pool in pools.shared and not pools.is_ceph(disk.pool)
        }
        is_settled = not desired.disks_change and vm_id not in self._may_live
        earlier = self._unmerged.pop(vm_id, set()) if is_settled else set()
        unmerged = {base for base, files in bases.items() if any(mergeable_pairs(state, files))}
        if unmerged:
            self._unmerged.setdefault(vm_id, set()).update(unmerged)
        left = {base.pool for base in earlier - bases.keys()} - {base.pool for base in unmerged}
        for pool in sorted(left):
            try:
                await self._hypervisor.delete_volume(pool, merge_guard(desired.domain_name))
            except HypervisorError as error:  # the VM may no longer need that pool
                log.warning("%s: a guard file may remain in pool %s: %s", desired.name, pool, error)

    async def advance(self, desired: Desired, attached: tuple[AttachedDisk, ...]) -> bool:
        """Take the next step; return False if the VM has to be polled. Raises HypervisorError."""
        vm_id = desired.vm_id
        self.pivots.withdraw(vm_id)
        if vm_id in self._jobs:
            return True
        left = {
            Merge(here.target, upper, lower): disk
            for disk, here in self._own_disks(desired, attached)
            if here.files[-len(disk.files) :] == disk.files
            for lower, upper in mergeable_pairs(desired.disks, disk.files)
        }
        error, run = self.pivots.errors.pop(vm_id, None), self._runs.get(vm_id)
        if not left:
            self._runs.pop(vm_id, None)
            return True
        if run is None or run.generation != desired.generation:
            run = self._runs[vm_id] = _Run(generation=desired.generation)
        if run.committed is not None and run.committed not in left:
            run = self._runs[vm_id] = _Run(generation=run.generation, overlays=run.overlays)
        elif error is not None:
            self._note_failure(desired, run, error)
        if not desired.may_merge or obstacle(desired):
            return True
        pools = await read_pools(self._disks, desired)
        others = {merge: _other_overlays(merge, disk, pools) for merge, disk in left.items()}
        possible = [merge for merge in left if not others[merge]]
        why = run.error
        if not desired.helper_merges:
            why = HypervisorError(_UNFINISHED_UPGRADE)
        elif not possible:
            merge = next(iter(left))
            why = HypervisorError(
                f"{min(others[merge])!r} is an overlay of one of the disk's files"
            )
        uppers = {merge.upper for merge in left}
        text = "" if why is None else not_merged(uppers, pools, why)
        run.fault = problem_of(HypervisorError(text)) if text else None
        if why is not run.error or asyncio.get_running_loop().time() < run.retry_at_s:
            return True
        merge = run.committed if run.committed in possible else possible[0]
        return await self._step(desired, run, left[merge], merge, pools[left[merge].pool])

    async def _step(
        self, desired: Desired, run: _Run, disk: WantedDisk, merge: Merge, volumes: PoolVolumes
    ) -> bool:
        over, top = disk.files[disk.files.index(merge.upper) + 1], disk.files[-1]
        if merge != run.committed:
            run.committed = None
            commit = partial(self._commit, desired, run, disk, merge, volumes)
            return self._start(desired, run, disk, merge, commit)
        top_bytes = await self._disks.top_bytes(desired.domain_name, run.generation, merge.target)
        is_overlay = top_bytes > TOP_BYTES_MAX and len(run.overlays - {top}) < OVERLAYS_MAX
        if not is_overlay and over != top and volumes.below.get(over) != merge.lower:
            name = desired.domain_name
            bypass = partial(self._disks.set_backing_live, name, disk.pool, over, merge.lower)
            return self._start(desired, run, disk, merge, bypass)
        if self._precedence.is_used(desired.vm_id) or self._precedence.other_activity(
            desired.vm_id
        ):
            return False  # the pivot would abort a capture for the VM's standby
        if is_overlay:
            run.overlays.add(top)
        request = PivotRequest(disk=disk.name, change=desired.disks.change, is_overlay=is_overlay)
        below = merge.lower if over == top else disk.files[-2]
        await self.pivots.ask(desired, request, merge.target, below)
        return True

    async def _commit(
        self, desired: Desired, run: _Run, disk: WantedDisk, merge: Merge, volumes: PoolVolumes
    ) -> None:
        def note(done_bytes: int, total_bytes: int) -> None:
            run.progress = MergeProgress(
                disk=disk.name, bytes_done=done_bytes, bytes_total=total_bytes
            )

        note(0, volumes.allocated_bytes.get(merge.upper, 0))
        for skipped in skipped_files(disk.pool, disk.files, volumes):
            await self._relink(desired, skipped)
        await check_merge_space(self._restores, disk.pool)
        log.info("%s: merging %s into %s", desired.name, merge.upper, merge.lower)
        committing = self._disks.commit_live(
            desired.domain_name, desired.generation, disk.pool, merge, note
        )
        await until_one_ends(committing, watch_merge_space(self._restores, disk.pool))
        run.committed, run.error = merge, None

    async def _relink(self, desired: Desired, skipped: SkippedFile) -> None:
        log.info("%s: %s gets %s back as backing file", desired.name, skipped.overlay, skipped.name)
        await self._disks.set_backing_live(
            desired.domain_name, skipped.pool, skipped.overlay, skipped.name
        )

    def _start(
        self,
        desired: Desired,
        run: _Run,
        disk: WantedDisk,
        merge: Merge,
        work: Callable[[], Awaitable[None]],
    ) -> bool:
        vm_id = desired.vm_id
        if len(self._jobs) >= HELPERS_MAX:
            self._waiting[vm_id] = None
            return True

        async def guarded() -> None:
            try:
                await work()
                self._may_live.discard(vm_id)
            except HypervisorError as error:
                self._note_failure(desired, run, error)

        def ended(_: object) -> None:
            del self._jobs[vm_id]
            for woken in (vm_id, *self._waiting):
                self._queue.add(woken)
            self._waiting.clear()

        self._may_live.add(vm_id)
        task = asyncio.create_task(guarded())
        task.add_done_callback(ended)
        self._jobs[vm_id] = _Job(disk.name, merge, desired.generation, task)
        return True

    def _note_failure(self, desired: Desired, run: _Run, error: HypervisorError) -> None:
        log.warning("%s: merging of its files is postponed: %s", desired.name, error)
        delay_s = RETRY_DELAYS_S[0]
        if not isinstance(error, HypervisorUnavailable):
            delay_s = RETRY_DELAYS_S[min(run.failures, len(RETRY_DELAYS_S) - 1)]
            run.failures, run.error = run.failures + 1, HypervisorError(str(error))
        run.retry_at_s = asyncio.get_running_loop().time() + delay_s
        self._queue.add_at(desired.vm_id, run.retry_at_s)

    def _cancel(self, vm_id: str) -> None:
        job = self._jobs.get(vm_id)
        if job is not None and not job.task.cancelling():  # a second one would not wait for QEMU
            job.task.cancel()

    def _own_disks(
        self, desired: Desired, attached: tuple[AttachedDisk, ...]
    ) -> Iterator[tuple[WantedDisk, AttachedDisk]]:
        """Yield the disks in directory pools whose guest writes to a recorded file."""
        for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks):
            if not self._hypervisor.pools.is_ceph(disk.pool):
                yield from ((disk, here) for here in attached if here.files[-1] in disk.files)


def _other_overlays(merge: Merge, disk: WantedDisk, pools: Mapping[str, PoolVolumes]) -> set[str]:
    """Return the files, such as linked clones, that a merge or its pivot would break."""
    over_top = {name for name, below in pools[disk.pool].below.items() if below == disk.files[-1]}
    return (others_over(merge, pools) | over_top) - {*disk.files}


def _conflicts(desired: Desired, job: _Job) -> bool:
    """Return whether a VM's desired state forbids a helper to continue."""
    state = desired.disks
    if desired.intent not in (Intent.RUN, Intent.PAUSE) or desired.generation != job.generation:
        return True
    if desired.migration is not None or state.move is not None or memory_to_write(state):
        return True
    chain = next((chain.files for chain in state.files if chain.disk == job.disk), ())
    return (job.merge.lower, job.merge.upper) not in mergeable_pairs(state, chain)
