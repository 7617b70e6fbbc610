"""Applies the latest change of a VM's disks, whether its guest runs or not.

A *change* is a numbered edit of the disks in the VM's record, such as a snapshot, revert, resize,
attach or detach. ``disk_steps.py`` executes the steps; this module then deletes the files that the
change discards, and holds the ``Outcome`` for the next report. If the agent *refuses* a change, by
reporting a fault, the leader rolls the record back. A *final* change (``Desired.disks_final``) is
never rolled back, and is retried instead.

Invariant: a change is refused only while the disks can still be used as before. A rollback deletes
the new files, so a change that may have taken effect is checked again.

Runs under the VM's lock and never waits long: the reconciler polls for what libvirt is still doing.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from agent.disk_precedence import Precedence
from agent.fence import Fence
from agent.hypervisor.disk_plan import (
    AttachedDisk,
    merged_files,
    next_deletion,
    retained_gib,
    wanted_disks,
    without_needed,
)
from agent.hypervisor.disks import DiskUntracked, GuestDisks, read_pools
from agent.hypervisor.port import Caution, Hypervisor
from agent.hypervisor.unrecorded_files import used_volumes
from agent.pools.markers import PoolMarkers
from agent.storage.directory_merges import HelperMerges
from agent.storage.disk_following import DiskFollowing
from agent.storage.disk_headers import DiskHeaders
from agent.storage.disk_obstacles import merged_by_others, with_remedy
from agent.storage.disk_steps import DiskSteps
from agent.storage.drift_tracker import DriftTracker
from agent.storage.image_cache import ImageCopies
from agent.storage.interrupted_merges import ChainRepairs
from agent.storage.live_merges import LiveMerges
from shared.derived.disk_merges import has_mergeable_files, held_files
from shared.derived.problems import problem, problem_of
from shared.derived.snapshot_memory import is_memory_file, memory_to_write
from shared.derived.vm_properties import all_files
from shared.errors import (
    DiskElsewhere,
    HypervisorError,
    HypervisorUnavailable,
    PoolAtWork,
)
from shared.messages.protocol import Desired, Intent
from shared.model import Problem
from shared.parts.attachments import PoolFile

if TYPE_CHECKING:
    from agent.storage.memory_snapshots import MemorySnapshots

log = logging.getLogger(__name__)

# Time until the next check of a disk that is being detached, or of files that are being merged.
DISKS_PERIOD_S = 1.0


class Outcome(Struct, frozen=True):
    """The result of the disk change with the number ``change``; ``fault`` is set if it failed."""

    change: int = 0
    fault: Problem | None = None
    # Files that the record still names, but that were merged and deleted.
    merged: tuple[PoolFile, ...] = ()
    # By pool: the space of the VM's files that the guest does not write to.
    retained_gib: dict[str, int] | None = None
    # The rollback is impossible: the guest already writes to the new files.
    irreversible: bool = False
    # One message for each discarded file that was not deleted, because others need it.
    retained_files: tuple[str, ...] = ()
    # The size of the memory file that the change has written.
    memory_mib: int = 0
    missed_freeze: bool = False


class DiskChanges:
    def __init__(
        self,
        hypervisor: Hypervisor,
        guest_disks: GuestDisks,
        copies: ImageCopies,
        fence: Fence,
        following: DiskFollowing,
        precedence: Precedence,
        markers: PoolMarkers,
        helper_merges: HelperMerges,
    ) -> None:
        self._hypervisor = hypervisor
        self._disks = self.port = guest_disks
        self._outcomes: dict[str, Outcome] = {}
        self._fence = fence
        self.following = following
        self.markers = markers
        self.precedence = precedence
        self.live_merges = LiveMerges(guest_disks, hypervisor.pools, precedence)
        self.helper_merges = helper_merges
        # By VM: why its files cannot be merged while it is stopped.
        self.stopped_merge_faults: dict[str, Problem] = {}
        self.pivots = helper_merges.pivots
        self.chains = ChainRepairs(guest_disks, precedence)
        self.drift = DriftTracker(hypervisor, guest_disks, fence)
        self.headers = DiskHeaders(guest_disks, fence)
        self._steps = DiskSteps(
            hypervisor,
            guest_disks,
            copies,
            fence,
            markers,
            self.drift,
            self.chains,
            self.headers,
            lambda vm_id: self.outcome(vm_id).merged,
        )

    @property
    def memory(self) -> MemorySnapshots:
        return self._steps.memory

    def outcome(self, vm_id: str) -> Outcome:
        return self._outcomes.get(vm_id, Outcome())

    def forget(self, vm_id: str) -> None:
        self._outcomes.pop(vm_id, None)
        self._steps.forget_change(vm_id)
        self._steps.forget_memory(vm_id)
        self.drift.forget(vm_id)
        self.headers.forget(vm_id)
        self.live_merges.forget(vm_id)
        self.helper_merges.forget(vm_id)
        self.precedence.on_vm_gone(vm_id)

    async def check_release(self, desired: Desired, *, runs: bool) -> None:
        """Check the disks before a VM is released from NovaCron's management.

        Raises HypervisorError if a domain defined from the record would use outdated data.
        """
        self.pivots.check_concluded(desired)
        if has_mergeable_files(desired.disks):
            await self.helper_merges.end(desired)
        if not runs:
            await self.chains.repair(desired)
            await self.check_start(desired)
            await self.drift.check_newest(desired)
            return
        await self.drift.check_running(desired)

    async def compare(self, desired: Desired) -> None:
        """Look for drift, unless the new file of a pivot would be taken for another tool's work."""
        if not self.pivots.is_open(desired):
            await self.drift.compare(desired)
            await self.headers.observe(desired)

    async def before_resume(self, desired: Desired) -> None:
        """Before a paused guest resumes, abort unsafe block jobs and record finished pivots."""
        await self.following.before_resume(desired)
        await self.drift.before_resume(desired)

    async def files_of_guest(self, name: str, generation: int) -> tuple[tuple[str, ...], ...]:
        """Return the backing chain of each disk of a guest; empty if libvirt refuses the query."""
        try:
            return tuple(disk.files for disk in await self._disks.attached(name, generation))
        except HypervisorError as error:
            if isinstance(error, HypervisorUnavailable) and not isinstance(error, DiskUntracked):
                raise
            log.warning("%s: libvirt does not report its disks: %s", name, error)
            return ()

    async def check_start(self, desired: Desired) -> None:
        """Raise DiskElsewhere if a start would give the guest outdated data.

        If the latest data is in another of the VM's own files, the next report names that file, and
        the leader corrects the record.
        """
        drift = await self.drift.compare_for_start(desired)
        if not drift.files:
            return
        if desired.disks_change:
            await self.apply(desired, runs=False)  # refuses the change, so the leader rolls it back
        self.drift.record(desired.vm_id, drift)
        raise DiskElsewhere(merged_by_others(drift.files))

    def is_refused(self, desired: Desired) -> bool:
        """Return whether the agent has refused the latest change, and awaits the rollback.

        The guest must not start meanwhile: with the change applied after all, it would write to
        files that the rollback deletes.
        """
        known = self.outcome(desired.vm_id)
        refused = known.fault is not None and known.change == desired.disks.change
        return desired.disks_change and refused and not desired.disks_final

    def refuse(self, desired: Desired, fault: Problem) -> None:
        """Refuse the latest change; the caller guarantees that no part of it took effect."""
        self._end(desired, fault)

    def forget_refusal(self, vm_id: str) -> None:
        """Stop reporting a refused change, once the leader has updated the record."""
        if self.outcome(vm_id).fault is not None:
            self._outcomes.pop(vm_id)

    async def prepare(self, desired: Desired) -> None:
        """Create the files that a VM needs to start. Raises HypervisorError."""
        if self.is_pending(desired):
            await self._steps.change_stopped(desired)

    async def apply(self, desired: Desired, *, runs: bool) -> bool:
        """Apply the latest change; return False while it is in progress and must be polled.

        True means that the change is complete or refused: see ``outcome``. Discarded files that
        others need are retained. Raises HypervisorUnavailable and PoolAtWork to be retried, and
        HypervisorError when a file cannot be deleted.
        """
        if not self.is_pending(desired):
            return True
        if runs and await self._steps.writes_to_discarded(desired):
            fault = problem("disks_in_use", "the guest already writes to the new files")
            self._outcomes[desired.vm_id] = Outcome(desired.disks.change, fault, irreversible=True)
            return True
        if desired.intent is not Intent.REMOVE and not await self.following.follow(
            desired, runs=runs
        ):
            return False
        holds_files = runs and bool(held_files(desired.disks))
        if holds_files and await self.interrupt_merges(desired):
            return False
        used = await used_volumes(self._disks, desired)
        memory = tuple(file for file in desired.disks.discarded if is_memory_file(file.name))
        discarded = tuple(f for f in desired.disks.discarded if f not in used and f not in memory)
        try:
            # Raises if a discarded file cannot be deleted. This check comes first: once the guest
            # writes to a new file, the change can no longer be refused.
            next_deletion(discarded, await read_pools(self._disks, desired))
            change = self._steps.change_running if runs else self._steps.change_stopped
            if not await change(desired):
                return False
            await self._steps.save_overlays(desired, runs=runs)
            if runs and not await self._steps.change_cds(desired):
                return False
        except (HypervisorUnavailable, PoolAtWork):
            raise
        except HypervisorError as error:
            if not await self._steps.may_be_applied(desired, runs=runs):
                self._end(desired, problem_of(with_remedy(error) if runs else error))
                return True
            # With its new files in place, another disk's lost file must not block a deletion.
            if runs or desired.intent is not Intent.REMOVE:
                raise HypervisorUnavailable(f"its disks will be checked again: {error}") from error
        retained_files = await self._delete(desired, discarded)
        retained_files += await self.memory.delete(memory) if memory else ()
        written = memory_to_write(desired.disks)
        memory_mib = await self.memory.finish(desired, written, runs=runs) if written else 0
        if not desired.disks_final:
            await self._fence.ask_for_disks(desired.vm_id, ())
        self._end(desired, None, await self._retained_gib(desired), retained_files, memory_mib)
        if holds_files:
            await self.merge_unneeded(
                desired
            )  # the same report has to name files that were just merged
        return True

    async def merge_unneeded(self, desired: Desired) -> bool:
        """Merge those backing files of a running guest that no snapshot needs any more.

        Returns False while there is more to merge. Raises HypervisorError.
        """
        if all(len(chain.files) == 1 for chain in desired.disks.files):
            self._forget_recorded_merges(desired)
            return True
        attached = await self._disks.attached(desired.domain_name, desired.generation)
        if await self.delete_merged(desired, attached) or desired.disks.move is not None:
            return True  # the record must be updated first; files that move must stay as they are
        if not await self.live_merges.advance(desired, attached):
            return False
        return await self.helper_merges.advance(desired, attached)

    def _forget_recorded_merges(self, desired: Desired) -> None:
        """Drop the merged files that have left the record: a migration would wait for them."""
        if (outcome := self.outcome(desired.vm_id)).merged:
            recorded = all_files(desired.vm_id, desired.spec, desired.disks)
            merged = tuple(file for file in outcome.merged if file in recorded)
            self._outcomes[desired.vm_id] = replace(outcome, merged=merged)

    async def delete_merged(self, desired: Desired, chains: tuple[AttachedDisk, ...]) -> bool:
        """Delete the recorded files that a merge has removed from ``chains``, and report them.

        Returns whether there are any. Raises HypervisorError.
        """
        merged = merged_files(wanted_disks(desired.vm_id, desired.spec, desired.disks), chains)
        outcome = replace(self.outcome(desired.vm_id), merged=merged)
        if merged:
            if retained := await self._delete(desired, merged):
                raise HypervisorError(f"an unneeded file cannot be deleted: {retained[0]}")
            await self.helper_merges.remove_guards(desired)
            outcome = replace(outcome, retained_gib=await self._retained_gib(desired))
        self._outcomes[desired.vm_id] = outcome
        return bool(merged)

    async def interrupt_merges(self, desired: Desired) -> bool:
        """Abort a running guest's own merges in Ceph; return whether any merge is yet to end."""
        if all(len(chain.files) == 1 for chain in desired.disks.files):
            return False
        attached = await self._disks.attached(desired.domain_name, desired.generation)
        await self._steps.abort_merges(desired, attached)
        return any(disk.busy and not disk.job for disk in attached)

    async def _delete(self, desired: Desired, files: tuple[PoolFile, ...]) -> tuple[str, ...]:
        """Delete the files that nothing else needs; return a message for each retained file."""
        retained: tuple[str, ...] = ()
        pools = await read_pools(self._disks, desired)
        while (file := next_deletion(files, pools)) is not None:
            why = await self._hypervisor.delete_unused((file,), Caution.KNOWN, vm_id=desired.vm_id)
            retained += why
            if why:
                files = without_needed(files, file, pools)
            pools = await read_pools(self._disks, desired)
        return retained

    def is_pending(self, desired: Desired) -> bool:
        """Return whether the latest change is yet to be applied; only then may files be missing."""
        known = self.outcome(desired.vm_id)
        if not desired.disks_change or self.is_refused(desired):
            return False
        return known.fault is not None or desired.disks.change > known.change

    def _end(
        self,
        desired: Desired,
        fault: Problem | None,
        retained: dict[str, int] | None = None,
        retained_files: tuple[str, ...] = (),
        memory_mib: int = 0,
    ) -> None:
        # The leader ignores merged files during a change, so the report on its end repeats them.
        merged = self.outcome(desired.vm_id).merged
        self._outcomes[desired.vm_id] = Outcome(
            desired.disks.change,
            fault,
            merged,
            retained_gib=retained,
            retained_files=retained_files,
            memory_mib=memory_mib,
            missed_freeze=self._steps.has_missed_freeze(desired),
        )
        self._steps.forget_change(desired.vm_id)

    async def _retained_gib(self, desired: Desired) -> dict[str, int]:
        pools = await read_pools(self._disks, desired)
        return retained_gib(desired.vm_id, desired.spec, desired.disks, pools)
