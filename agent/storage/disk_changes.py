"""Applies the last recorded change of a VM's disks, whether its guest runs or not.

Runs under the VM's lock, and never waits long: the reconciler checks again later for what libvirt
is still doing. A change is only reported as impossible while the disks can still be used as before.
"""

from __future__ import annotations

import asyncio
import logging

from msgspec import Struct
from msgspec.structs import replace

from agent.definition import orders_of_cds
from agent.disk_precedence import Precedence
from agent.drift.comparison import is_file, without_foreign_files
from agent.drift.differences import REDEFINED
from agent.drift.guard import Drift, DriftGuard, check
from agent.fence import Fence
from agent.hypervisor.disk_plan import (
    Attach,
    AttachedDisk,
    CreateOverlay,
    Detach,
    DiskStep,
    PoolVolumes,
    Resize,
    SwitchToOverlays,
    followed_disks,
    is_quiesced_snapshot,
    kept_gib,
    merged_files,
    new_files,
    newer_file,
    next_deletion,
    next_step_running,
    next_step_stopped,
    wanted_disks,
    without_needed,
)
from agent.hypervisor.disks import GuestDisks, read_pools
from agent.hypervisor.port import Caution, Hypervisor
from agent.storage.disk_following import DiskFollowing
from agent.storage.disk_obstacles import before_clone, check_jobs, merged_by_others
from agent.storage.image_cache import ImageCopies
from agent.storage.live_merges import LiveMerges
from agent.storage.unfinished_overlays import unfinished_overlay
from shared.derived.disk_merges import held_files
from shared.derived.problems import problem, problem_of
from shared.derived.vm_properties import disk_of_file
from shared.errors import (
    DiskElsewhere,
    FieldError,
    HypervisorError,
    HypervisorUnavailable,
    PoolAtWork,
    PoolSilent,
)
from shared.messages.protocol import Desired, Intent
from shared.model import Problem
from shared.parts.attachments import PoolFile
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

# Time until the next check of a disk that is being detached, or of files that are being merged.
DISKS_PERIOD_S = 1.0
# A guest releases a disk within seconds or never: its kernel lacks the driver, or still boots.
DETACH_TIMEOUT_S = 60.0 * TIMEOUT_FACTOR
# Each disk needs a step or two.
_STEPS_MAX = 64
# An adopted domain that was undefined has its definition again at once, but people have to notice.
REDEFINITION_SHOWN_S = 600.0


class Outcome(Struct, frozen=True):
    """The last completed change, or the failed one with its ``fault``. ``merged`` are recorded
    files that no longer exist, since they were merged. ``kept_gib``: see ``VmStatus``; ``went_on``
    and ``kept_files``: see ``VmReport``.
    """

    change: int = 0
    fault: Problem | None = None
    merged: tuple[PoolFile, ...] = ()
    kept_gib: dict[str, int] | None = None
    went_on: bool = False
    kept_files: tuple[str, ...] = ()


class DiskChanges:
    def __init__(
        self,
        hypervisor: Hypervisor,
        guest_disks: GuestDisks,
        copies: ImageCopies,
        fence: Fence,
        following: DiskFollowing,
        precedence: Precedence,
    ) -> None:
        self._hypervisor = hypervisor
        self._copies = copies
        self._disks = guest_disks
        self._guard = DriftGuard(guest_disks, fence)
        self._outcomes: dict[str, Outcome] = {}
        self._detach_until_s: dict[str, float] = {}
        self._drifts: dict[str, Drift] = {}
        # Files of other tools over the VMs' own, by VM and disk.
        self._elsewhere: dict[str, dict[str, PoolFile]] = {}
        # By VM: the last request to merge them, and the disks for which that was begun.
        self._merges: dict[str, tuple[int, frozenset[str]]] = {}
        # By adopted VM: until when the redefinition of its domain is a difference.
        self._redefined_until_s: dict[str, float] = {}
        self._fence = fence
        self.following = following
        self.precedence = precedence
        self.live_merges = LiveMerges(guest_disks, precedence)

    def outcome(self, vm_id: str) -> Outcome:
        return self._outcomes.get(vm_id, Outcome())

    def forget(self, vm_id: str) -> None:
        self._outcomes.pop(vm_id, None)
        self._detach_until_s.pop(vm_id, None)
        self._drifts.pop(vm_id, None)
        self._elsewhere.pop(vm_id, None)
        self._merges.pop(vm_id, None)
        self._redefined_until_s.pop(vm_id, None)
        self.live_merges.forget(vm_id)
        self.precedence.on_vm_gone(vm_id)

    def elsewhere(self, vm_id: str) -> dict[str, PoolFile]:
        """Return the files of other tools, by disk, that a VM's definition has to name.

        They are those that the last ``check_start`` or ``check_release`` has found.
        """
        return self._elsewhere.get(vm_id, {})

    def differences(self, vm_id: str) -> tuple[FieldError, ...] | None:
        """Return the differences that the last comparison of the VM's domain found."""
        reported, gone = self._drifts.get(vm_id, Drift()).differences, self.late_detached(vm_id)
        return reported and tuple(each for each in reported if each.pointer not in gone)

    def late_detached(self, vm_id: str) -> tuple[str, ...]:
        """Return the disks that a guest released after the detach had timed out."""
        asked = self._fence.facts(vm_id).asked_for
        missing = self._drifts.get(vm_id, Drift()).missing
        return tuple(disk.name for disk in missing if disk_of_file(disk.files[-1]) in asked)

    def files(self, vm_id: str) -> tuple[tuple[str, ...], ...]:
        """Return the backing chains of disks whose guest writes to another file than recorded."""
        return self._drifts.get(vm_id, Drift()).files

    async def compare(self, desired: Desired) -> None:
        """Compare a domain with the VM's record, unless a change of the disks is in progress."""
        if desired.adopted:
            self._drifts[desired.vm_id] = Drift(differences=self._of_adopted(desired.vm_id))
            return
        if desired.disks_change:
            # The last result compares with another record, so only its differences are kept.
            known = self._drifts.get(desired.vm_id, Drift())
            self._drifts[desired.vm_id] = Drift(differences=known.differences)
            return
        try:
            drift = await self._guard.compare(desired)
            if drift.foreign_files is None and await self._may_be_elsewhere(desired.vm_id):
                # What was reported holds, or the VM could start on another node without that file.
                drift = replace(drift, differences=None)
            self._drifts[desired.vm_id] = drift
            if drift.runs:
                await self._fence.remember_run(desired.vm_id, desired.disks.change)
            if drift.foreign_files is not None:
                # Only for regular files can the agent check later whether they still exist.
                files = (each for each in drift.foreign_files if is_file(each.last))
                await self._fence.remember_foreign_files(desired.vm_id, tuple(files))
        except PoolSilent as error:
            log.info("%s: the comparison of its domain is postponed: %s", desired.name, error)
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            log.warning("%s: the comparison of its domain failed: %s", desired.name, error)

    def record_redefinition(self, vm_id: str) -> None:
        """Report for a while that an adopted domain was undefined, and is defined again."""
        now_s = asyncio.get_running_loop().time()
        self._redefined_until_s[vm_id] = now_s + REDEFINITION_SHOWN_S

    def _of_adopted(self, vm_id: str) -> tuple[FieldError, ...]:
        """Return the differences of an adopted domain, which keeps its own definition."""
        until_s = self._redefined_until_s.get(vm_id)
        if until_s is None or asyncio.get_running_loop().time() > until_s:
            return ()
        return (FieldError("", "undefined", REDEFINED),)

    async def _may_be_elsewhere(self, vm_id: str) -> bool:
        """Return whether a file of another tool is still there that a VM's disk was last in."""
        for each in self._fence.facts(vm_id).foreign_files:
            if await self._disks.may_exist(each.last):
                return True
        return False

    async def check_move(self, desired: Desired) -> tuple[FieldError, ...]:
        """Return the changes by other tools that prevent a running domain from moving."""
        pools = (await self._hypervisor.facts()).pools
        return await self._guard.check_move(desired, {pool.name for pool in pools if pool.shared})

    async def check_release(self, desired: Desired, *, runs: bool) -> None:
        """Raise HypervisorError if a definition made from the VM's record would give the guest
        outdated data.
        """
        if not runs:
            await self.check_start(desired)
            await self.check_newest(desired)
            return
        drift = await self._guard.compare(desired)
        found = drift.foreign_files or ()
        check(desired, tuple(each for each in found if each.file is None), runs=True)
        self._elsewhere[desired.vm_id] = {
            each.disk: each.file for each in found if each.file is not None
        }
        if drift.files:
            raise DiskElsewhere(merged_by_others(drift.files))

    async def merge_others(self, desired: Desired) -> bool:
        """Merge files that other tools have put over a running guest's disks; returns False while
        that goes on. Raises HypervisorError.
        """
        found = await self._guard.foreign_files(desired, runs=True)
        check(desired, tuple(each for each in found if not each.over), runs=True)
        assert desired.request is not None, "only a request merges them"
        number, begun = self._merges.get(desired.vm_id, (0, frozenset()))
        if number != desired.request.number:
            begun = frozenset()
        for each in found:
            begins = each.target not in begun
            await self._disks.merge_down(
                desired.domain_name, desired.generation, each.target, each.ours, begins=begins
            )
            begun |= {each.target}
            self._merges[desired.vm_id] = (desired.request.number, begun)
        return not found

    async def before_resume(self, desired: Desired) -> None:
        """Do what has to precede the next writes of a paused guest."""
        await self.following.before_resume(desired)
        await self._disks.end_early_merges(desired.domain_name, desired.generation)
        self._merges.pop(desired.vm_id, None)

    def record_blocked_start(self, vm_id: str, error: DiskElsewhere) -> None:
        """Record why a VM cannot start, unless its record is about to be updated."""
        if not self.files(vm_id):
            self._drifts[vm_id] = Drift(differences=(FieldError("", error.code, str(error)),))

    async def files_of_guest(self, name: str, generation: int) -> tuple[tuple[str, ...], ...]:
        """Return the backing chain of each of a guest's disks; empty if libvirt does not tell."""
        try:
            return tuple(disk.files for disk in await self._disks.attached(name, generation))
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            log.warning("%s: libvirt does not report its disks: %s", name, error)
            return ()

    async def check_start(self, desired: Desired) -> None:
        """Raise DiskElsewhere if the latest data is in another file than the recorded one.

        If that file is one of the VM's own, the record is updated after the next report.
        """
        known = self._drifts.get(desired.vm_id, Drift())
        self._drifts[desired.vm_id] = Drift(differences=known.differences)
        await self._fence.ask_for_disks(desired.vm_id, ())  # none runs that could release one
        known_files = self._fence.facts(desired.vm_id).foreign_files
        self._elsewhere.pop(desired.vm_id, None)
        self._elsewhere[desired.vm_id] = await self._guard.check_start(desired, known_files)
        files = await self._guard.merged(desired)
        if not files:
            return
        if desired.disks_change:
            await self.make(desired, runs=False)  # this fails, and the record is updated
        self._drifts[desired.vm_id] = Drift(differences=known.differences, files=files)
        raise DiskElsewhere(merged_by_others(files))

    async def check_newest(self, desired: Desired) -> None:
        """Raise HypervisorError if the guest would start with outdated data."""
        pools = await self._pools(desired)
        wanted = await self._guard.unconfirmed_disks(desired)
        if newer := newer_file(wanted, pools, desired.disks.discarded):
            raise HypervisorError(
                f"volume {newer.name!r} in pool {newer.pool!r} is an overlay of the file that the "
                "VM would start with, and is not in its record. After a restore of the cluster it "
                "has the guest's latest data: merge it into its backing file (qemu-img commit). If "
                "another tool merged it already (event vm.files_merged_outside), it is too old: "
                "do not merge it. Then move it away, and start the VM"
            )

    def is_refused(self, desired: Desired) -> bool:
        """Return whether the last change was reported as impossible and the leader has not replied
        yet.

        The record is about to return to the previous disks. If the guest started with the change
        applied after all, it would write to files that are going to be deleted.
        """
        known = self.outcome(desired.vm_id)
        refused = known.fault is not None and known.change == desired.disks.change
        return desired.disks_change and refused and not desired.disks_final

    def refuse(self, desired: Desired, fault: Problem) -> None:
        """Report the last change as impossible; nothing of it was made."""
        self._end(desired, fault)

    def forget_refusal(self, vm_id: str) -> None:
        """Report a failed change no more: the record was updated."""
        if self.outcome(vm_id).fault is not None:
            self._outcomes.pop(vm_id)

    async def prepare(self, desired: Desired) -> None:
        """Create the files that a VM needs to start. Raises HypervisorError."""
        if self.is_open(desired):
            await self._change_stopped(desired)

    async def make(self, desired: Desired, *, runs: bool) -> bool:
        """Apply the last change; returns False if it takes longer and must be checked again.

        A file that others need stays. Raises HypervisorUnavailable, PoolAtWork; HypervisorError
        when a file cannot be deleted.
        """
        if not self.is_open(desired):
            return True
        if runs and await self._writes_to_discarded(desired):
            fault = problem("disks_in_use", "the guest already writes to the new files")
            self._outcomes[desired.vm_id] = Outcome(desired.disks.change, fault, went_on=True)
            return True
        if desired.intent is not Intent.REMOVE and not await self.following.follow(
            desired, runs=runs
        ):
            return False
        holds_files = runs and bool(held_files(desired.disks))
        if holds_files and await self.is_merging(desired):
            return False
        try:
            # Checked first: once the guest writes to a new file, the change must not be undone.
            next_deletion(desired.disks.discarded, await self._pools(desired))
            if not await (self._change_running(desired) if runs else self._change_stopped(desired)):
                return False
            if runs and not await self._change_cds(desired):
                return False
        except (HypervisorUnavailable, PoolAtWork):
            raise
        except HypervisorError as error:
            if await self._may_be_made(desired, runs=runs):
                raise HypervisorUnavailable(f"its disks will be checked again: {error}") from error
            self._end(desired, problem_of(error))
            return True
        kept_files = await self._delete(desired, desired.disks.discarded)
        if not desired.disks_final:
            await self._fence.ask_for_disks(desired.vm_id, ())
        self._end(desired, None, await self._kept_gib(desired), kept_files)
        if holds_files:
            await self.tidy(desired)  # the same report has to name files that were just merged
        return True

    async def tidy(self, desired: Desired) -> bool:
        """Merge files of a running guest's disks that no snapshot needs to be separate any more.

        Returns False while there is more to do. Raises HypervisorError.
        """
        if all(len(each.files) == 1 for each in desired.disks.files):
            return True
        attached = await self._disks.attached(desired.domain_name, desired.generation)
        if await self.delete_merged(desired, attached) or desired.disks.move is not None:
            return True  # the record must be updated first; files that move must stay as they are
        return await self.live_merges.advance(desired, attached)

    async def delete_merged(self, desired: Desired, chains: tuple[AttachedDisk, ...]) -> bool:
        """Delete and report the recorded files that a merge has taken out of the backing chains;
        return whether there are any. Raises HypervisorError.
        """
        merged = merged_files(wanted_disks(desired.vm_id, desired.spec, desired.disks), chains)
        outcome = replace(self.outcome(desired.vm_id), merged=merged)
        if merged:
            if kept := await self._delete(desired, merged):
                raise HypervisorError(f"an unneeded file cannot be deleted: {kept[0]}")
            outcome = replace(outcome, kept_gib=await self._kept_gib(desired))
        self._outcomes[desired.vm_id] = outcome
        return bool(merged)

    async def is_merging(self, desired: Desired) -> bool:
        """Return whether files of a running guest's disks are being merged now."""
        if all(len(each.files) == 1 for each in desired.disks.files):
            return False
        attached = await self._disks.attached(desired.domain_name, desired.generation)
        return any(disk.busy and not disk.job for disk in attached)

    async def _delete(self, desired: Desired, files: tuple[PoolFile, ...]) -> tuple[str, ...]:
        """Delete files, except those that others need; return why these stay."""
        kept: tuple[str, ...] = ()
        pools = await self._pools(desired)
        while (file := next_deletion(files, pools)) is not None:
            why = await self._hypervisor.delete_unused((file,), Caution.KNOWN, vm_id=desired.vm_id)
            kept += why
            if why:
                files = without_needed(files, file, pools)
            pools = await self._pools(desired)
        return kept

    def is_open(self, desired: Desired) -> bool:
        """Return whether the last change still has to be applied: only then may a file be
        missing.
        """
        known = self.outcome(desired.vm_id)
        if not desired.disks_change or self.is_refused(desired):
            return False
        return known.fault is not None or desired.disks.change > known.change

    def _end(
        self,
        desired: Desired,
        fault: Problem | None,
        kept: dict[str, int] | None = None,
        kept_files: tuple[str, ...] = (),
    ) -> None:
        self._detach_until_s.pop(desired.vm_id, None)
        # The leader ignores merged files during a change, so the report on its end repeats them.
        merged = self.outcome(desired.vm_id).merged
        self._outcomes[desired.vm_id] = Outcome(
            desired.disks.change, fault, merged, kept_gib=kept, kept_files=kept_files
        )

    async def _kept_gib(self, desired: Desired) -> dict[str, int]:
        pools = await self._pools(desired)
        return kept_gib(desired.vm_id, desired.spec, desired.disks, pools)

    async def _change_running(self, desired: Desired) -> bool:
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        for _ in range(_STEPS_MAX):
            found = await self._guard.foreign_files(desired, runs=True)
            attached = without_foreign_files(await self._read_disks(desired), wanted, found)
            step = next_step_running(wanted, attached)
            if step is None:
                return True
            check(desired, found, runs=True)
            if isinstance(step, SwitchToOverlays | Resize) and any(disk.busy for disk in attached):
                check_jobs(attached)
                return False  # libvirt refuses both during a merge
            try:
                if not await self._apply(desired, step):
                    return False
            except HypervisorUnavailable:
                raise
            except HypervisorError as error:
                # libvirt also reports failure for a completed snapshot if the guest does not thaw.
                if next_step_running(wanted, await self._read_disks(desired)) == step:
                    raise
                log.warning("%s: its disks changed despite an error: %s", desired.name, error)
        raise HypervisorError(f"the disks are still not as desired after {_STEPS_MAX} steps")

    async def _change_cds(self, desired: Desired) -> bool:
        """Insert the recorded CDs into a guest's drives; returns False while an image is
        downloaded.
        """
        if not desired.spec.cdroms:
            return True
        name, generation = desired.domain_name, desired.generation
        there = await self._disks.cdroms(name, generation)
        for drive, (before, wanted) in enumerate(zip(there, desired.spec.cdroms, strict=False)):
            if before == wanted.pinned:
                continue
            if not await self._copies.have(desired.vm_id, orders_of_cds(desired, wanted)):
                return False
            await self._disks.change_cd(name, generation, drive, wanted.pinned)
        return True

    async def _may_be_made(self, desired: Desired, *, runs: bool) -> bool:
        """Return whether the files of a failed change exist, or may exist: then it is not
        refused.
        """
        new = {file.name for file in new_files(desired.vm_id, desired.spec, desired.disks)}
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        new |= {each.new.name for each in followed_disks(wanted, desired.disks)}
        if not new or desired.disks.move is not None:
            return bool(new)  # a disk that moves has switched by now
        if runs:
            return any(new.intersection(disk.files) for disk in await self._read_disks(desired))
        try:
            pools = await self._pools(desired)
        except HypervisorError:
            return True
        return new.issubset(name for pool in pools.values() for name in pool.sizes_bytes)

    async def _writes_to_discarded(self, desired: Desired) -> bool:
        """Return whether a change that was undone in the record had been applied after all."""
        discarded = {file.name for file in desired.disks.discarded}
        if not discarded or not desired.disks_final:
            return False
        return any(discarded.intersection(disk.files) for disk in await self._read_disks(desired))

    async def _read_disks(self, desired: Desired) -> tuple[AttachedDisk, ...]:
        """Return a running guest's disks. Raises HypervisorUnavailable when libvirt cannot tell.

        That is no reason to undo a change: it may have been applied.
        """
        try:
            return await self._disks.attached(desired.domain_name, desired.generation)
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            raise HypervisorUnavailable(f"its disks cannot be read: {error}") from error

    async def _apply(self, desired: Desired, step: DiskStep) -> bool:
        """Take a step; returns False if it has only started."""
        name, generation = desired.domain_name, desired.generation
        match step:
            case Attach(disk):
                await self._make_new_volumes(desired)
                await self.check_newest(desired)
                await self._disks.attach(name, generation, disk)
            case SwitchToOverlays(files):
                quiesced = is_quiesced_snapshot(desired.disks)
                await self._disks.switch_to_overlays(name, generation, files, quiesced=quiesced)
            case Resize(disk, str(target)):
                await self._disks.resize(name, generation, target, disk.size_gib)
            case Detach(target, disk):
                self._check_detach_timeout(desired.vm_id, target)
                asked = self._fence.facts(desired.vm_id).asked_for
                if disk not in asked:
                    await self._fence.ask_for_disks(desired.vm_id, (*asked, disk))
                await self._disks.detach(name, generation, target)
                return False
        return True

    async def _change_stopped(self, desired: Desired) -> bool:
        found = await self._guard.foreign_files(desired, runs=False)
        if not desired.disks_final:
            check(desired, found, runs=False)
        await self._make_new_volumes(desired)
        # A revert may name a snapshot's last file, which was merged a moment ago.
        merged = {file.name for file in self.outcome(desired.vm_id).merged}
        wanted = tuple(
            replace(disk, files=(*(n for n in disk.files[:-1] if n not in merged), disk.files[-1]))
            for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks)
        )
        for _ in range(_STEPS_MAX):
            pools = await self._pools(desired)
            if file := await unfinished_overlay(desired, pools, self._disks):
                log.warning("%s: %s was never finished, and is made again", desired.name, file.name)
                await self._hypervisor.delete_volume(file.pool, file.name)
                continue
            step = next_step_stopped(wanted, pools)
            if step is not None:
                check(desired, found, runs=False)
                if files := await self._guard.merged(desired):
                    raise DiskElsewhere(merged_by_others(files))
            match step:
                case CreateOverlay(disk):
                    if before := before_clone(desired):  # the overlay would hide a newer file
                        await self.check_newest(before)
                    await self._disks.create_overlay(disk)
                case Resize(disk):
                    await self._disks.resize_volume(disk.pool, disk.files[-1], disk.size_gib)
                case _:
                    return True
        raise HypervisorError(f"the disks are still not as desired after {_STEPS_MAX} steps")

    async def _make_new_volumes(self, desired: Desired) -> None:
        """Create attached volumes that were never created: the record has no files for them yet."""
        reported = {each.disk for each in desired.disks.files}
        for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks):
            spec = next(each for each in desired.spec.disks if each.name == disk.name)
            if spec.volume is not None and disk.name not in reported:
                await self._hypervisor.ensure_volume(disk.pool, disk.files[-1], disk.size_gib)

    def _check_detach_timeout(self, vm_id: str, target: str) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s > self._detach_until_s.setdefault(vm_id, now_s + DETACH_TIMEOUT_S):
            raise HypervisorError(
                f"the guest has not released disk {target} in {DETACH_TIMEOUT_S:.0f} s: unmount it "
                "there, check that the guest has booted, and try again; or stop the VM first"
            )

    async def _pools(self, desired: Desired) -> dict[str, PoolVolumes]:
        return await read_pools(self._disks, desired)
