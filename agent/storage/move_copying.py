"""Runs the copying of one disk's move in the background, and knows how far it is.

Held in memory only: an agent that has restarted copies again, unless QEMU is at it already and the
disk has no backing file.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial

from agent.hypervisor.disk_plan import CopyMode, DiskCopy
from agent.hypervisor.disks import GuestDisks, OnProgress
from agent.hypervisor.image_pool import SPACE_CHECK_PERIOD_S
from agent.hypervisor.restores import DiskRestores
from agent.storage.disk_copy import check_capacity, copy_disk, prepare_capacity
from agent.storage.disk_following import SWITCH_BYTES_MAX
from agent.storage.move_plan import PlannedCopy
from shared.derived.problems import problem, problem_of
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.disk_move_queries import MoveState
from shared.messages.file_orders import FetchFiles
from shared.messages.protocol import Desired
from shared.model import Problem
from shared.parts.attachments import PoolFile
from shared.parts.disk_moves import DiskMove
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

POLL_PERIOD_S = 0.2
# A guest outruns the copy if no less is left after this time.
OUTRUN_PERIOD_S = 10.0
# The flush of a node with much memory takes a minute; a pool that takes longer hangs.
STALL_LIMIT_S = 180.0 * TIMEOUT_FACTOR
# A copy ends within moments, unless its pool hangs: no start waits for that.
STOP_LIMIT_S = 3.0 * TIMEOUT_FACTOR
# After an error that may pass.
RETRY_PERIOD_S = 2.0

# Copies files within this node and flushes them; before each attempt it has the copies deleted.
CopyFiles = Callable[[FetchFiles, Callable[[], Awaitable[None]], OnProgress], Awaitable[None]]


class MoveCopying:
    """``delete`` deletes copies, and ``wake(vm_id)`` reconciles the VM again.

    ``plan`` is empty until the caller has made it. ``is_outrun``: the guest writes faster than its
    QEMU copies, and the copy must begin again with synchronous writes. ``ready_or_failed`` is set
    while the copies are ready, and after a failure.
    """

    def __init__(
        self,
        desired: Desired,
        move: DiskMove,
        disks: GuestDisks,
        restores: DiskRestores,
        copy_files: CopyFiles,
        delete: Callable[[tuple[PoolFile, ...]], Awaitable[None]],
        wake: Callable[[str], None],
    ) -> None:
        self.move = move
        self.plan: tuple[PlannedCopy, ...] = ()
        self.has_lower_files = False
        self.is_outrun = False
        self.ready_or_failed = asyncio.Event()
        self._vm_id = desired.vm_id
        self._domain = desired.domain_name
        self._disks = disks
        self._restores = restores
        self._copy_files = copy_files
        self._delete = delete
        self._wake = wake
        self._task: asyncio.Task[None] | None = None
        self._problem: Problem | None = None
        # The last file is copied by a generation's QEMU, or offline after a generation's start.
        self._generation: int | None = None
        self._starts: int | None = None
        self._is_synchronous = False
        self._bytes: dict[str, tuple[int, int]] = {}  # done and total, by copy
        self._progress_s = asyncio.get_running_loop().time()

    @property
    def has_failed(self) -> bool:
        return self._problem is not None

    def state(self, *, has_files: bool) -> MoveState:
        stalled_s = asyncio.get_running_loop().time() - self._progress_s
        if not self.ready_or_failed.is_set() and stalled_s > STALL_LIMIT_S:
            why = (
                f"nothing was copied for {STALL_LIMIT_S:g} s: check whether the pools "
                f"{self.move.source!r} and {self.move.pool!r} respond, and read the agent's log"
            )
            self.fail(problem("pool_silent", why, retryable=True))
        planned = {each.file.copy.name: (0, each.allocated_bytes) for each in self.plan}
        counted = (planned | self._bytes).values()
        return MoveState(
            is_ready=self.ready_or_failed.is_set() and not self.has_failed,
            has_files=has_files,
            bytes_done=sum(done for done, _ in counted),
            bytes_total=sum(total for _, total in counted),
            problem=self._problem,
        )

    def note_progress(self) -> None:
        self._progress_s = asyncio.get_running_loop().time()

    def fail(self, fault: Problem) -> None:
        if self._problem is None:
            log.warning("%s: disk %s cannot move: %s", self._vm_id, self.move.disk, fault.detail)
            self._problem = fault
        self.ready_or_failed.set()
        if self._task is not None and self._task is not asyncio.current_task():
            self._task.cancel()

    async def stop(self) -> bool:
        """End the work in the background; returns False if it has not ended yet."""
        task = self._task
        if task is None or task.done():
            return True
        if not task.cancelling():
            task.cancel()
            await asyncio.wait({task}, timeout=STOP_LIMIT_S)
        return task.done()

    def have_lower_files(self) -> bool:
        """Return whether all files but the last are copied; begins that if they are not."""
        self.has_lower_files = self.has_lower_files or len(self.plan) == 1
        if not self.has_lower_files and not self._is_busy():
            self._run(self._copy_lower_files())
        return self.has_lower_files

    async def discard_last(self) -> bool:
        """Take the copy of the last file for worthless; returns False until its work has ended."""
        if not self.has_lower_files and self._generation is None:
            return True  # only lower files are being copied
        was_offline = self._starts is not None
        self._generation = self._starts = None
        self._set_ready(False)
        has_ended = await self.stop()
        if was_offline and not has_ended:
            # A helper domain would keep the guest from opening its file.
            await self._restores.end_leftover(self.plan[-1].file.copy)
        return has_ended

    def has_offline_copy(self, starts: int) -> bool:
        """Return whether the last file is being copied offline, or has been, since a start."""
        return self._starts == starts and (self._is_busy() or self.ready_or_failed.is_set())

    def is_ready_offline(self, starts: int) -> bool:
        return self._starts == starts and self.ready_or_failed.is_set() and not self.has_failed

    def begin_offline(self, starts: int) -> None:
        self._starts = starts
        self._run(self._copy_last_file(starts))

    def has_started(self, generation: int) -> bool:
        return self._generation == generation

    def is_watching(self, generation: int) -> bool:
        return self.has_started(generation) and self._is_busy() and not self.is_outrun

    async def begin_mirror(self, generation: int, target: str) -> bool:
        """Have a guest's QEMU copy the last file. Raises HypervisorError."""
        last = self.plan[-1]
        # Only now: each write of the guest then waits for the new pool, even if that hangs.
        self._is_synchronous = self._is_synchronous or self.is_outrun
        self.is_outrun = False
        mode = CopyMode(
            shallow=self._is_shallow(),
            below=last.file.below,
            mib_per_s=self.move.mib_per_s,
            synchronous=self._is_synchronous,
            key=self.move.key,
        )
        await self._delete((last.file.copy,))
        await prepare_capacity(self._restores, self.move.pool, last.size_gib)
        log.info("%s: disk %s is being copied while the guest runs", self._vm_id, self.move.disk)
        await self._disks.begin_copy(self._domain, generation, target, last.file.copy, mode)
        return await self.watch(generation, target)

    async def watch(self, generation: int, target: str) -> bool:
        """Follow the copy that a guest's QEMU makes; returns False if that has to wait."""
        if not await self.stop():
            return False
        self._generation, self._starts = generation, None
        self._run(self._watch(generation, target))
        return True

    async def _watch(self, generation: int, target: str) -> None:
        """Wait until QEMU's copy ends or fails to converge. Raises HypervisorError on low space."""
        loop = asyncio.get_running_loop()
        earlier: DiskCopy | None = None
        compared_s = space_checked_s = loop.time()
        try:
            while (copy := await self._poll(generation, target)) is not None:
                left_bytes = copy.total_bytes - copy.done_bytes
                self._note(self.move.files[-1].copy, copy.done_bytes, copy.total_bytes)
                self._set_ready(copy.has_all and left_bytes <= SWITCH_BYTES_MAX)
                if earlier is None or loop.time() - compared_s >= OUTRUN_PERIOD_S:
                    is_final = self._is_synchronous or self._is_shallow()
                    may_change = not is_final and not self.ready_or_failed.is_set()
                    if may_change and earlier is not None and _is_outrun(earlier, copy):
                        log.info("%s: its guest writes faster than the copy", self._vm_id)
                        self.is_outrun = True
                        return
                    earlier, compared_s = copy, loop.time()
                if loop.time() - space_checked_s >= SPACE_CHECK_PERIOD_S:
                    await check_capacity(self._restores, self.move.pool)
                    space_checked_s = loop.time()
                await asyncio.sleep(POLL_PERIOD_S)
        finally:
            self._set_ready(False)

    async def _poll(self, generation: int, target: str) -> DiskCopy | None:
        try:
            return await self._disks.copy_of(self._domain, generation, target)
        except HypervisorError as error:
            # The guest may have stopped; the next check under the VM's lock detects that.
            raise HypervisorUnavailable(str(error)) from error

    async def _copy_lower_files(self) -> None:
        await self._delete((self.plan[-1].file.copy,))  # an earlier agent's lies over them
        await self._copy_offline(self.plan[:-1])
        self.has_lower_files = True

    async def _copy_last_file(self, starts: int) -> None:
        await self._copy_offline(self.plan[-1:])
        self._set_ready(self._starts == starts)

    async def _copy_offline(self, planned: tuple[PlannedCopy, ...]) -> None:
        """Copy files that no guest writes to; returns once they are on disk."""
        await self._delete(tuple(each.file.copy for each in planned))
        speed = self.move.mib_per_s
        for each in planned:
            file, note = each.file, partial(self._note_share, each)
            if each.whole:
                original, size_gib, key = file.original, each.size_gib, self.move.key
                await copy_disk(self._restores, original, file.copy, size_gib, note, speed, key=key)
                continue
            order = FetchFiles(
                work=self.move.operation, vm=self._vm_id, files=(file,), mib_per_s=speed
            )
            await self._copy_files(order, partial(self._delete, (file.copy,)), note)

    def _run(self, copying: Coroutine[None, None, None]) -> None:
        async def guarded() -> None:
            try:
                await copying
            except HypervisorUnavailable as error:
                log.info(
                    "%s: the copy of disk %s is waiting: %s", self._vm_id, self.move.disk, error
                )
                await asyncio.sleep(RETRY_PERIOD_S)
            except HypervisorError as error:
                self.fail(problem_of(error))

        def ended(_: object) -> None:
            copying.close()  # it has not begun if the task was cancelled at once
            self._wake(self._vm_id)

        self._task = asyncio.create_task(guarded())
        self._task.add_done_callback(ended)

    def _is_shallow(self) -> bool:
        """Return whether the last file's copy has a backing file."""
        return any(last.file.below or last.file.image for last in self.plan[-1:])

    def _is_busy(self) -> bool:
        return self._task is not None and not self._task.done()

    def _set_ready(self, is_ready: bool) -> None:
        if is_ready or self.ready_or_failed.is_set():
            self.note_progress()
        if is_ready:
            self.ready_or_failed.set()
        elif not self.has_failed:
            self.ready_or_failed.clear()

    def _note_share(self, planned: PlannedCopy, done: int, total: int) -> None:
        """Record the progress of an offline copy, which counts holes too."""
        self.note_progress()
        size_bytes = planned.allocated_bytes
        self._bytes[planned.file.copy.name] = (size_bytes * done // max(total, 1), size_bytes)

    def _note(self, name: str, done_bytes: int, total_bytes: int) -> None:
        if self._bytes.get(name, (0, 0))[0] != done_bytes:
            self.note_progress()
        self._bytes[name] = (done_bytes, total_bytes)


def _is_outrun(earlier: DiskCopy, later: DiskCopy) -> bool:
    """Return whether a copy has worked, and has no less to do than before."""
    left_before, left = (each.total_bytes - each.done_bytes for each in (earlier, later))
    return earlier.has_length and later.done_bytes > earlier.done_bytes and left >= left_before
