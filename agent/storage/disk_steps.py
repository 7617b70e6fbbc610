"""Executes the steps of a disk change, for a running guest or on a stopped VM's files.

Each round reads the disks, asks ``agent/hypervisor/disk_plan.py`` for one step, and executes it. An
agent that restarts therefore continues from the actual state. No planned step is executed while a
disk's latest data is in another tool's file. Runs under the VM's lock.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import PurePath
from typing import TYPE_CHECKING

from msgspec.structs import replace

from agent.definition import orders_of_cds
from agent.drift.comparison import without_foreign_files
from agent.drift.guard import DriftGuard, check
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
    WantedDisk,
    disks_by_target,
    followed_disks,
    is_quiesced_snapshot,
    new_files,
    next_step_running,
    next_step_stopped,
    wanted_disks,
)
from agent.hypervisor.disks import GuestDisks, read_pools
from agent.hypervisor.port import Hypervisor
from agent.hypervisor.unrecorded_files import restored_floor
from agent.pools.markers import PoolMarkers
from agent.storage.disk_headers import DiskHeaders
from agent.storage.disk_obstacles import before_snapshot, check_jobs, merged_by_others
from agent.storage.drift_tracker import DriftTracker
from agent.storage.image_cache import ImageCopies
from agent.storage.interrupted_merges import ChainRepairs
from agent.storage.unfinished_overlays import check_no_later_file, lost_top, unfinished_overlay
from shared.derived.snapshot_memory import memory_to_write
from shared.derived.vm_properties import names_volume
from shared.errors import (
    DiskElsewhere,
    HypervisorError,
    HypervisorUnavailable,
)
from shared.messages.protocol import Desired
from shared.parts.attachments import PoolFile
from shared.runtime.timeouts import TIMEOUT_FACTOR

if TYPE_CHECKING:
    from agent.storage.memory_snapshots import MemorySnapshots

log = logging.getLogger("agent.storage.disk_changes")

# A guest releases a disk within seconds or never: its kernel lacks the driver, or still boots.
DETACH_TIMEOUT_S = 60.0 * TIMEOUT_FACTOR
# Each disk needs a step or two.
_STEPS_MAX = 64


class DiskSteps:
    """``merged(vm_id)`` returns the files that were merged, but are still in the VM's record."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        disks: GuestDisks,
        copies: ImageCopies,
        fence: Fence,
        markers: PoolMarkers,
        drift: DriftTracker,
        chains: ChainRepairs,
        headers: DiskHeaders,
        merged: Callable[[str], tuple[PoolFile, ...]],
    ) -> None:
        self._hypervisor = hypervisor
        self._disks = disks
        self._copies = copies
        self._fence = fence
        self._markers = markers
        self._drift = drift
        self._chains = chains
        self._headers = headers
        self._merged = merged
        self._guard = DriftGuard(disks, fence)
        self._detach_until_s: dict[str, float] = {}
        # The changes, by VM, with a step that libvirt may execute although it has not answered.
        self._unanswered: dict[str, int] = {}
        # Those whose snapshot may have been taken after the guest was thawed.
        self._missed_freezes: dict[str, int] = {}
        self._memory: MemorySnapshots | None = None

    @property
    def memory(self) -> MemorySnapshots:
        if self._memory is None:
            from agent.storage.memory_snapshots import MemorySnapshots

            self._memory = MemorySnapshots(self._hypervisor)
        return self._memory

    def forget_memory(self, vm_id: str) -> None:
        if self._memory is not None:
            self._memory.forget(vm_id)

    def forget_change(self, vm_id: str) -> None:
        self._detach_until_s.pop(vm_id, None)
        self._unanswered.pop(vm_id, None)
        self._missed_freezes.pop(vm_id, None)

    def has_missed_freeze(self, desired: Desired) -> bool:
        return self._missed_freezes.get(desired.vm_id) == desired.disks.change

    async def change_running(self, desired: Desired) -> bool:
        """Change a running guest's disks; return False while a detach or a merge is awaited."""
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        for number in range(_STEPS_MAX):
            found = await self._guard.foreign_files(desired, runs=True)
            attached = without_foreign_files(await self._read_disks(desired), wanted, found)
            # Before any step: a failure then refuses a change that has not taken effect.
            for target, disk in disks_by_target(wanted, () if number else attached).items():
                await self._disks.set_limits(
                    desired.domain_name, desired.generation, target, disk.limits
                )
            step = next_step_running(wanted, attached)
            self._unanswered.pop(desired.vm_id, None)
            if step is None:
                return True
            check(desired, found, runs=True)
            if isinstance(step, SwitchToOverlays | Resize) and any(disk.busy for disk in attached):
                check_jobs(attached)
                await self.abort_merges(desired, attached)
                return False  # libvirt refuses both during a merge
            if isinstance(step, Detach) and any(disk.merging for disk in attached):
                await self.abort_merges(desired, attached)
                return False
            try:
                if not await self._apply(desired, step):
                    return False
            except HypervisorUnavailable:
                self._unanswered[desired.vm_id] = desired.disks.change
                if isinstance(step, SwitchToOverlays):
                    self._missed_freezes[desired.vm_id] = desired.disks.change
                raise
            except HypervisorError as error:
                # libvirt also reports failure for a completed snapshot if the guest does not thaw.
                if next_step_running(wanted, await self._read_disks(desired)) == step:
                    raise
                log.warning("%s: its disks changed despite an error: %s", desired.name, error)
        raise HypervisorError(
            f"the disks have not reached the desired state after {_STEPS_MAX} steps"
        )

    async def abort_merges(self, desired: Desired, attached: tuple[AttachedDisk, ...]) -> None:
        """Abort the guest's own merges in Ceph, which are repeated later."""
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        in_ceph = tuple(disk for disk in wanted if self._hypervisor.pools.is_ceph(disk.pool))
        for target in disks_by_target(in_ceph, tuple(disk for disk in attached if disk.merging)):
            log.info("%s: the merge of disk %s gives way to other work", desired.name, target)
            await self._disks.abort_merge(desired.domain_name, desired.generation, target)

    async def change_stopped(self, desired: Desired) -> bool:
        """Create and resize a stopped VM's files. Returns True, or raises HypervisorError."""
        found = await self._guard.foreign_files(desired, runs=False)
        if not desired.disks_final:
            check(desired, found, runs=False)
        await self._make_new_volumes(desired)
        # A revert may name a snapshot's last file, which was merged a moment ago.
        merged = {file.name for file in self._merged(desired.vm_id)}
        wanted = tuple(
            replace(disk, files=(*(n for n in disk.files[:-1] if n not in merged), disk.files[-1]))
            for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks)
        )
        for _ in range(_STEPS_MAX):
            pools = await read_pools(self._disks, desired)
            if await self._delete_unfinished(desired, wanted, pools):
                continue
            lost = [disk for disk in wanted if await self._is_lost(desired, disk, pools)]
            if lost and lost[-1] is wanted[-1] and _may_attach(desired):
                raise lost_top(lost[-1])
            # Other changes go on, since one may replace or detach a lost disk. A start fails.
            step = next_step_stopped(tuple(disk for disk in wanted if disk not in lost), pools)
            if step is not None:
                check(desired, found, runs=False)
                if files := await self._guard.merged(desired):
                    raise DiskElsewhere(merged_by_others(files))
            match step:
                case CreateOverlay(disk):
                    if before := before_snapshot(desired):  # the overlay may hide a newer file
                        await self._drift.check_newest(before)
                    if not _is_new(desired, disk):
                        check_no_later_file(disk, pools[disk.pool], restored_floor(desired))
                    await self._disks.create_overlay(disk)
                case Resize(disk):
                    await self._disks.resize_volume(disk.pool, disk.files[-1], disk.size_gib)
                case _:
                    return True
        raise HypervisorError(
            f"the disks have not reached the desired state after {_STEPS_MAX} steps"
        )

    async def save_overlays(self, desired: Desired, *, runs: bool) -> None:
        """Make the definition durably name a change's overlays, if the guest may have used them.

        Once the change is confirmed, one with a lower file would pass for another tool's merge,
        and the VM would go back to that file. libvirtd or the node may have died before saving it.
        """
        new = {file.name for file in new_files(desired.vm_id, desired.spec, desired.disks)}
        for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks):
            *lower, top = (PoolFile(pool=disk.pool, name=name) for name in disk.files)
            if not lower or top.name not in new or disk.name in desired.disks.lazy:
                continue
            if runs or not await self._disks.is_blank(top.pool, top.name):
                await self._disks.redefine(desired.domain_name, lower, top)

    async def change_cds(self, desired: Desired) -> bool:
        """Insert the recorded CDs into a guest's drives; return False while an image downloads."""
        if not desired.spec.cdroms:
            return True
        name, generation = desired.domain_name, desired.generation
        inserted = await self._disks.cdroms(name, generation)
        for drive, (before, wanted) in enumerate(zip(inserted, desired.spec.cdroms, strict=False)):
            if before == wanted.pinned:
                continue
            if not await self._copies.have(desired.vm_id, orders_of_cds(desired, wanted)):
                return False
            await self._disks.change_cd(name, generation, drive, wanted.pinned)
        return True

    async def may_be_applied(self, desired: Desired, *, runs: bool) -> bool:
        """Return whether a failed change may have taken effect, and so must not be refused."""
        if runs and self._unanswered.get(desired.vm_id) == desired.disks.change:
            return True
        new = {file.name for file in new_files(desired.vm_id, desired.spec, desired.disks)}
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        new |= {followed.new.name for followed in followed_disks(wanted, desired.disks)}
        for top in set(desired.unconfirmed_tops) - new:
            new |= {top} if await self._guest_had(desired, top) else set()
        if not new or desired.disks.move is not None:
            return bool(new)  # a disk that moves has switched by now
        if runs:
            return any(new.intersection(disk.files) for disk in await self._read_disks(desired))
        try:
            pools = await read_pools(self._disks, desired)
        except HypervisorError:
            return True
        return new.issubset(name for pool in pools.values() for name in pool.sizes_bytes)

    async def writes_to_discarded(self, desired: Desired) -> bool:
        """Return whether the guest uses files of a change that the leader has rolled back."""
        discarded = {file.name for file in desired.disks.discarded}
        if not discarded or not desired.disks_final:
            return False
        return any(discarded.intersection(disk.files) for disk in await self._read_disks(desired))

    async def _read_disks(self, desired: Desired) -> tuple[AttachedDisk, ...]:
        """Return a running guest's disks.

        Every failure is raised as HypervisorUnavailable, which causes a retry and no rollback: the
        change may have been applied.
        """
        try:
            return await self._disks.attached(desired.domain_name, desired.generation)
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            raise HypervisorUnavailable(f"its disks cannot be read: {error}") from error

    async def _apply(self, desired: Desired, step: DiskStep) -> bool:
        """Execute a step; return False for a detach or a memory snapshot, which end later."""
        name, generation = desired.domain_name, desired.generation
        match step:
            case Attach(disk):
                await self._make_new_volumes(desired)
                if names_volume(disk.files[-1]) and not _is_new(desired, disk):
                    await self._complete_volume(desired, disk)
                await self._drift.check_newest(desired)
                await self._chains.repair(desired, only_disk=disk.name)
                await self._headers.check_attach(desired, disk)
                await self._disks.attach(name, generation, disk)
            case SwitchToOverlays(files):
                quiesced = is_quiesced_snapshot(desired.disks)
                wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
                sizes = {disk.files[-1]: disk.size_gib for disk in wanted}
                if (memory := memory_to_write(desired.disks)) is not None:
                    await self._markers.check_new_disks([memory.file.pool])
                    await self.memory.begin(desired, memory, files, sizes)
                    return False
                await self._disks.switch_to_overlays(
                    name, generation, files, quiesced=quiesced, sizes_gib=sizes
                )
                self._missed_freezes.pop(desired.vm_id, None)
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

    async def _complete_volume(self, desired: Desired, disk: WantedDisk) -> None:
        """Create the top file that the lost node of a volume's last VM has not finished."""
        pools = await read_pools(self._disks, desired)
        if await self._delete_unfinished(desired, (disk,), pools):
            pools = await read_pools(self._disks, desired)
        if await self._is_lost(desired, disk, pools):
            raise lost_top(disk)
        if isinstance(next_step_stopped((disk,), pools), CreateOverlay):
            check_no_later_file(disk, pools[disk.pool], restored_floor(desired))
            await self._disks.create_overlay(disk)

    async def _is_lost(
        self, desired: Desired, disk: WantedDisk, pools: dict[str, PoolVolumes]
    ) -> bool:
        """Return whether a disk's top file is missing, although a guest may have written to it."""
        top = disk.files[-1]
        if top in pools[disk.pool].sizes_bytes or _is_new(desired, disk):
            return False
        return top not in desired.unconfirmed_tops or await self._guest_had(desired, top)

    async def _guest_had(self, desired: Desired, file: str) -> bool:
        """Return whether the VM's domain names a file, which the leader may not know yet."""
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        seen = await self._disks.definitions(desired.domain_name, wanted)
        return any(
            PurePath(layer.path).name == file
            for definition in filter(None, (seen.live, seen.persistent))
            for disk in definition.disks
            for layer in disk.layers
        )

    async def _delete_unfinished(
        self, desired: Desired, disks: tuple[WantedDisk, ...], pools: dict[str, PoolVolumes]
    ) -> bool:
        """Delete an unfinished top file of one of some disks; return whether there was one."""
        file = await unfinished_overlay(desired, pools, self._disks)
        if file is None or all(disk.files[-1] != file.name for disk in disks):
            return False
        log.warning("%s: %s was never finished, and is deleted", desired.name, file.name)
        await self._hypervisor.delete_volume(file.pool, file.name)
        return True

    async def _make_new_volumes(self, desired: Desired) -> None:
        """Create the volumes that are attached for the first time, and have no recorded files."""
        reported = {entry.disk for entry in desired.disks.files}
        for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks):
            spec = next(entry for entry in desired.spec.disks if entry.name == disk.name)
            if spec.volume is not None and disk.name not in reported:
                await self._markers.check_new_disks([disk.pool])
                await self._hypervisor.ensure_volume(
                    disk.pool, disk.files[-1], disk.size_gib, key=disk.key
                )

    def _check_detach_timeout(self, vm_id: str, target: str) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s > self._detach_until_s.setdefault(vm_id, now_s + DETACH_TIMEOUT_S):
            raise HypervisorError(
                f"the guest has not released disk {target} in {DETACH_TIMEOUT_S:.0f} s: unmount it "
                "there, check that the guest has booted, and try again; or stop the VM first"
            )


def _may_attach(desired: Desired) -> bool:
    """Return whether the latest change may attach the VM's last disk, and can be refused."""
    is_rewound = desired.disks.rewound == desired.disks.change
    return is_rewound and not desired.disks_final and desired.spec.disks[-1].volume is not None


def _is_new(desired: Desired, disk: WantedDisk) -> bool:
    """Return whether the latest change adds a disk's top file."""
    top = PoolFile(pool=disk.pool, name=disk.files[-1])
    return top in new_files(desired.vm_id, desired.spec, desired.disks)
