"""Copies a disk into another pool while the VM's record has a move, and then switches to the copy.

The backing files never change, and are copied offline. The active file is copied by the guest's
QEMU, or offline too while the VM is stopped; either copy becomes invalid once the guest starts or
stops. The switch is that of ``disk_following.py``, with its entry in the fence.

The fence also has each move whose copies may exist. Once the record no longer has that move, for
whatever reason and however long the node was away, the copies are deleted. Before the switch, an
error of the new pool fails the move, and never a start or a stop of the VM.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Any, cast

from agent.drift.guard import DriftGuard, check
from agent.fence import Fence
from agent.hypervisor.disk_plan import (
    AttachedDisk,
    WantedDisk,
    followed_disks,
    merged_files,
    next_deletion,
    wanted_disks,
)
from agent.hypervisor.disks import GuestDisks, read_near
from agent.hypervisor.port import Caution, Hypervisor
from agent.hypervisor.restores import DiskRestores
from agent.storage.disk_changes import DiskChanges
from agent.storage.disk_obstacles import check_jobs, merged_by_others
from agent.storage.move_copying import CopyFiles, MoveCopying
from agent.storage.move_plan import copies_of, missed_moves, originals_of, plan_copies
from shared.derived.problems import problem, problem_of
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import change_of_file, disk_of_file
from shared.errors import DiskElsewhere, HypervisorError, HypervisorUnavailable
from shared.messages.disk_move_queries import (
    AskFileSizes,
    AskMergeProgress,
    MoveQuestion,
    MoveState,
)
from shared.messages.protocol import Desired
from shared.messages.queries import Query
from shared.parts.attachments import PoolFile
from shared.parts.disk_moves import DiskMove
from shared.runtime.codec import pack, unpack

log = logging.getLogger(__name__)

# More copies at once only make each of them, and all guests of the node, slower.
MOVES_MAX = 2
# The leader asks again at once, so it learns without delay that the copies are ready.
ANSWER_HELD_S = 0.5
# libvirt fails the calls to a QEMU that has died before it shows its domain as ended.
END_SHOWN_WITHIN_S = 1.0


class DiskMoves:
    """``wake(vm_id)`` reconciles a VM again. All but ``answer`` run under the VM's lock."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        disks: GuestDisks,
        restores: DiskRestores,
        copy_files: CopyFiles,
        changes: DiskChanges,
        fence: Fence,
        wake: Callable[[str], None],
    ) -> None:
        self._hypervisor = hypervisor
        self._disks = disks
        self._restores = restores
        self._copy_files = copy_files
        self._changes = changes
        self._fence = fence
        self._guard = DriftGuard(disks, fence)
        self._wake = wake
        self._copying: dict[str, MoveCopying] = {}
        self._missed: dict[str, tuple[DiskMove, ...]] = {}

    def missed(self, vm_id: str) -> tuple[DiskMove, ...]:
        """Return the moves that this node has made, and that the VM's record lacked last."""
        return self._missed.get(vm_id, ())

    async def answer(self, query: Query) -> bytes:
        """Answer a query of the kind ``DISK_MOVE``. Raises HypervisorError."""
        question: MoveQuestion = unpack(query.payload, cast(Any, MoveQuestion))
        if isinstance(question, AskMergeProgress):
            in_ceph = self._changes.live_merges.progress.get(query.vm_id)
            return pack(in_ceph or self._changes.helper_merges.progress(query.vm_id))
        if isinstance(question, AskFileSizes):
            pools = await read_near(self._disks, question.files)
            return pack(sum(pools[f.pool].allocated_bytes.get(f.name, 0) for f in question.files))
        copying = self._copying.get(query.vm_id)
        if copying is not None and copying.move.operation == question.operation:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(copying.ready_or_failed.wait(), ANSWER_HELD_S)
        else:
            await asyncio.sleep(ANSWER_HELD_S)
        started = self._fence.facts(query.vm_id).begun_moves
        has_files = any(each.operation == question.operation for each in started)
        copying = self._copying.get(query.vm_id)
        if copying is None or copying.move.operation != question.operation:
            return pack(MoveState(has_files=has_files))
        return pack(copying.state(has_files=has_files))

    async def close(self) -> None:
        """Stop working; no offline copy outlives this."""
        for copying in list(self._copying.values()):
            await copying.stop()

    def forget(self, vm_id: str) -> None:
        """Stop working for a VM; its copies stay until ``delete_abandoned``."""
        self._missed.pop(vm_id, None)
        if (copying := self._copying.get(vm_id)) is not None:
            copying.fail(problem("move_interrupted", "the VM has left its node meanwhile"))

    async def clean_up(self, desired: Desired) -> bool:
        """Delete the copies of abandoned moves; returns False if that has to be tried again."""
        self._missed.pop(desired.vm_id, None)
        if missed := missed_moves(desired, self._fence.facts(desired.vm_id).made_moves):
            self._missed[desired.vm_id] = missed
        try:
            await self.delete_abandoned(desired, but=desired.disks.move)
        except HypervisorError as error:
            log.warning("%s: deletion of a disk's copies is postponed: %s", desired.name, error)
            return False
        return True

    async def delete_abandoned(self, desired: Desired, but: DiskMove | None = None) -> None:
        """Delete the copies of a VM's moves, but those of one. Raises HypervisorError."""
        vm_id, spared = desired.vm_id, "" if but is None else but.operation
        copying = self._copying.get(vm_id)
        if copying is not None and copying.move.operation != spared:
            if not await copying.stop():
                raise HypervisorUnavailable("the copy has not finished yet")
            del self._copying[vm_id]
        for move in self._fence.facts(vm_id).begun_moves:
            if move.operation == spared:
                continue
            domain = await self._hypervisor.domain(desired.domain_name)
            if domain is not None and domain.power in RUNNING_POWERS:
                for disk in await self._disks.attached(domain.name, domain.generation):
                    if disk.files[-1] == move.files[-1].original:
                        await self._end_copy(domain.name, domain.generation, disk.target, move)
            await self._delete_for_good(desired, copies_of(move))
            await self._fence.end_move(vm_id, move.operation)

    async def leave(self, desired: Desired) -> None:
        """Delete what moves have left here of a VM that is gone. Raises HypervisorError."""
        await self.delete_abandoned(desired)
        order, move = desired.migration, desired.disks.move
        # It was deleted during the switch, while this node was off: its record names the copies.
        if order and order.purge and move and move.switching and move.disk in order.copied:
            await self._delete_for_good(desired, originals_of(move))

    async def before_stop(self, vm_id: str) -> None:
        """Give up the copy of a running guest's file: ``virsh start`` uses no generation."""
        if (copying := self._copying.get(vm_id)) is not None:
            await copying.discard_last()

    async def before_start(self, desired: Desired) -> None:
        """Settle in which pool a guest starts. Raises HypervisorError."""
        await self.clean_up(desired)
        if self.missed(desired.vm_id):
            raise DiskElsewhere(
                "a disk has moved to another pool since the backup that the cluster was restored "
                "from: the VM's record is updated within a minute, then this continues"
            )
        await self.switch(desired, runs=False)
        if (copying := self._copying.get(desired.vm_id)) is not None:
            await copying.discard_last()

    async def before_resume(self, desired: Desired) -> None:
        """End a copy that has only just begun: it may miss what the paused guest will write."""
        move = desired.disks.move
        here = None if move is None or move.switching else await self._attached(desired, move)
        if move is None or here is None:
            return
        name, generation = desired.domain_name, desired.generation
        copy = await self._disks.copy_of(name, generation, here.target)
        if copy is not None and not copy.has_length:
            if (copying := self._copying.get(desired.vm_id)) is not None:
                await copying.discard_last()
            await self._end_copy(name, generation, here.target, move)

    async def copy(self, desired: Desired, move: DiskMove, *, runs: bool) -> bool:
        """Bring the copies closer to being ready; returns False if that has to be tried again."""
        copying = self._copying.get(desired.vm_id)
        if copying is None:
            if sum(not each.has_failed for each in self._copying.values()) >= MOVES_MAX:
                return False
            copying = self._copying[desired.vm_id] = MoveCopying(
                desired,
                move,
                self._disks,
                self._restores,
                self._copy_files,
                self._delete,
                self._wake,
            )
        if copying.move.operation != move.operation:
            return False  # that of an abandoned move has not ended yet
        try:
            if copying.has_failed:
                await self._stop_failed(desired, copying, runs=runs)
                return True
            if not copying.plan:
                await self._changes.markers.check_new_disks([move.pool])
            step = self._copy_running if runs else self._copy_stopped
            return await step(desired, copying)
        except HypervisorUnavailable as error:
            log.warning("%s: the copy of disk %s is waiting: %s", desired.name, move.disk, error)
        except HypervisorError as error:
            if not (runs and await self._has_ended(desired)):
                copying.fail(problem_of(error))
        return False

    async def switch(self, desired: Desired, *, runs: bool) -> None:
        """Let the guest go on in the copies if the record names them, or else refuse that change.

        No copying begins any more, so a refusal is for good. Raises HypervisorError for what has to
        be tried again.
        """
        move, following = desired.disks.move, self._changes.following
        if move is None or not move.switching or not self._changes.is_pending(desired):
            return
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        (moved,) = followed_disks(wanted, desired.disks)
        copying = self._copying.get(desired.vm_id)
        if not following.is_complete_name(desired.vm_id, moved.new.name):
            if runs:
                await self._switch_running(desired, move)
            elif await following.was_switched(desired, moved) or (
                copying is not None
                and copying.is_ready_offline(self._starts(desired))
                and await following.has_copy(moved.new)
            ):
                await self._fence.record_complete_file(desired.vm_id, moved.new.name)
        if copying is not None:
            await copying.discard_last()
        if following.is_complete_name(desired.vm_id, moved.new.name):
            stale = [] if runs else await self._stale_files(desired, wanted, moved.old)
            await self._disks.redefine(
                desired.domain_name, {*originals_of(move), *stale}, moved.new
            )
        else:
            why = f"disk {move.disk!r} stays in pool {move.source!r}: its copy is not the newest"
            self._changes.refuse(desired, problem("move_interrupted", why, retryable=True))

    async def _stale_files(
        self, desired: Desired, wanted: tuple[WantedDisk, ...], old: PoolFile
    ) -> list[PoolFile]:
        """Return a disk's files from before ``old`` that the domain's definition names.

        A stopped domain names the file last written to, even if a revert or merge has deleted it.
        """
        seen = await self._disks.definitions(desired.domain_name, wanted)
        disks = () if seen.persistent is None else seen.persistent.disks
        return [
            file
            for disk in disks
            if disk.layers and (file := disk.layers[-1].file) is not None
            if (file.pool, disk_of_file(file.name)) == (old.pool, disk_of_file(old.name))
            if change_of_file(file.name) < change_of_file(old.name)
        ]

    async def _has_ended(self, desired: Desired) -> bool:
        """Return whether a call has failed because its guest has ended just now."""
        await asyncio.sleep(END_SHOWN_WITHIN_S)
        domain = await self._hypervisor.domain(desired.domain_name)
        return domain is None or domain.power not in RUNNING_POWERS

    async def _switch_running(self, desired: Desired, move: DiskMove) -> None:
        following = self._changes.following
        here = await self._attached(desired, move)
        if here is not None:
            copy = await self._disks.copy_of(desired.domain_name, desired.generation, here.target)
            if copy is not None and copy.file == move.files[-1].copy and copy.has_all:
                await following.switch(
                    desired, here.target, PoolFile(pool=move.pool, name=copy.file)
                )
        # This also ends a copy to which the guest has not switched.
        await following.before_resume(desired)

    async def _copy_running(self, desired: Desired, copying: MoveCopying) -> bool:
        move, name, generation = copying.move, desired.domain_name, desired.generation
        if copying.is_watching(generation):
            return True
        attached = await self._disks.attached(name, generation)
        here = next((each for each in attached if each.files[-1] == move.files[-1].original), None)
        if here is None:
            raise DiskElsewhere(f"another tool has changed the files of disk {move.disk!r}")
        copy = await self._disks.copy_of(name, generation, here.target)
        if copy is not None and copy.file == move.files[-1].copy:
            # libvirt may execute a dead agent's call after the next one has deleted lower files.
            # And a shallow copy that an agent of 0.7 has begun may have synchronous writes.
            is_single = len(move.files) == len(here.files) == 1
            if not copying.is_outrun and (copying.has_lower_files or is_single):
                return await copying.watch(generation, here.target)
            await self._disks.end_copy(name, generation, here.target)
        elif copying.has_started(generation) and not copying.is_outrun:
            raise HypervisorError(
                f"QEMU aborted the copy of disk {move.disk!r}: check whether pool {move.pool!r} is "
                "full or has errors, and read QEMU's log"
            )
        else:
            check_jobs((here,))
            wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
            if here.busy or merged_files(wanted, attached):
                if here.merging:
                    await self._changes.interrupt_merges(desired)
                copying.note_progress()
                return False  # a merge of its files has begun before the move, and ends first
        if not await copying.discard_last():
            return False
        if not await self._have_lower_files(desired, copying):
            return True
        return await copying.begin_mirror(generation, here.target)

    async def _copy_stopped(self, desired: Desired, copying: MoveCopying) -> bool:
        starts = self._starts(desired)
        if copying.has_offline_copy(starts):
            return True
        if not await copying.discard_last():
            return False
        if not await self._have_lower_files(desired, copying):
            return True
        await self._check_stopped(desired)
        copying.begin_offline(starts)
        return True

    async def _have_lower_files(self, desired: Desired, copying: MoveCopying) -> bool:
        """Return whether the files below the guest's are copied; if not, the VM is woken then."""
        move = copying.move
        if not copying.plan:
            old = [PoolFile(pool=move.source, name=name) for name in move.names]
            old += [file for file in desired.disks.discarded if file.pool == move.source]
            source = await self._disks.content(move.source, [file.name for file in old])
            next_deletion(old, {move.source: source})  # others may lie over them
            await self._fence.begin_move(desired.vm_id, move)
            copying.plan = plan_copies(desired, move, source)
        return copying.have_lower_files()

    async def _check_stopped(self, desired: Desired) -> None:
        """Raise HypervisorError unless the recorded files of a stopped VM have its latest data."""
        check(desired, await self._guard.foreign_files(desired, runs=False), runs=False)
        if files := await self._guard.merged(desired):
            raise DiskElsewhere(merged_by_others(files))
        await self._changes.drift.check_newest(desired)

    async def _stop_failed(self, desired: Desired, copying: MoveCopying, *, runs: bool) -> None:
        """End QEMU's copy without waiting for the leader: it may be filling the pool."""
        here = await self._attached(desired, copying.move) if runs else None
        if here is not None:
            await self._end_copy(desired.domain_name, desired.generation, here.target, copying.move)

    async def _end_copy(self, name: str, generation: int, target: str, move: DiskMove) -> None:
        copy = await self._disks.copy_of(name, generation, target)
        if copy is not None and copy.file == move.files[-1].copy:
            await self._disks.end_copy(name, generation, target)

    async def _attached(self, desired: Desired, move: DiskMove) -> AttachedDisk | None:
        """Return the moving disk of a running guest, unless that has left its old file."""
        disks = await self._disks.attached(desired.domain_name, desired.generation)
        return next((disk for disk in disks if disk.files[-1] == move.files[-1].original), None)

    async def _delete(self, files: tuple[PoolFile, ...]) -> None:
        """Delete what earlier attempts have left of copies. Raises HypervisorError."""
        if spared := await self._delete_unused(files):
            raise HypervisorError(f"a copy of the disk is in use: {spared[0]}")

    async def _delete_for_good(self, desired: Desired, files: tuple[PoolFile, ...]) -> None:
        """Delete files of one pool, unless others need them or the node no longer has the pool."""
        try:
            spared = await self._delete_unused(files)
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            if any(pool.name == files[0].pool for pool in (await self._hypervisor.facts()).pools):
                raise
            spared = (str(error),)
        if spared:
            log.warning("%s: cannot delete files left by a disk move: %s", desired.name, spared[0])

    async def _delete_unused(self, files: tuple[PoolFile, ...]) -> tuple[str, ...]:
        """Delete copies, the upper ones first, until others need one; return why they do."""
        for file in reversed(files):
            await self._restores.end_leftover(file)
            if spared := await self._hypervisor.delete_unused((file,), Caution.KNOWN):
                return spared
        return ()

    def _starts(self, desired: Desired) -> int:
        """Return a number that rises before each start of the VM."""
        return self._fence.facts(desired.vm_id).used_generation
