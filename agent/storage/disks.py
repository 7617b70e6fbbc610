"""Creates the disks of a VM before it starts, or checks that they exist.

Never waits for what takes long, the download of an image or a full copy of one: the VM is
reconciled again afterwards. Runs under the VM's lock. A VM that has run never gets a new empty
disk.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Iterator

from msgspec.structs import replace

from agent.definition import orders_of_cds
from agent.hypervisor.disk_plan import WantedDisk, wanted_disks
from agent.hypervisor.disks import DiskUntracked
from agent.hypervisor.image_pool import ImageDisk, ImagePool
from agent.hypervisor.port import Caution, Hypervisor
from agent.storage.disk_changes import DiskChanges
from agent.storage.disk_moves import DiskMoves
from agent.storage.image_cache import ImageCopies
from agent.storage.stopped_merges import StoppedMerges
from shared.derived.problems import problem
from shared.derived.snapshot_memory import memory_to_write, own_memory_files
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import (
    all_files,
    files_of,
    files_of_disk,
    first_file,
    is_container_root,
    names_volume,
    own_files,
    volume_name,
    written_files,
)
from shared.errors import (
    DiskMissing,
    HypervisorError,
    ImageMissing,
    PoolAtWork,
)
from shared.messages.protocol import Desired
from shared.model import DiskSpec, ObservedPower
from shared.parts.attachments import DiskFiles, DiskOrigin, PoolFile
from shared.records.images import ImageOrder
from shared.text.units import GIB

log = logging.getLogger(__name__)


class Disks:
    """``wake(vm_id)`` reconciles a VM again."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        pool: ImagePool,
        copies: ImageCopies,
        changes: DiskChanges,
        moves: DiskMoves,
        merges: StoppedMerges,
        node_name: str,
        wake: Callable[[str], None],
    ) -> None:
        self._hypervisor = hypervisor
        self._pool = pool
        self._copies = copies
        self.changes = changes
        self.moves = moves
        self._merges = merges
        self._node_name = node_name
        self._wake = wake
        self._copying: dict[str, None] = {}
        self._faults: dict[str, HypervisorError] = {}
        # Two full copies into a pool at once take longer than one after the other.
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._tasks = asyncio.TaskGroup()

    async def run(self) -> None:
        """Run downloads, copies and merges until cancelled."""
        try:
            async with self._tasks:
                await self._copies.run()
        finally:
            await asyncio.gather(self._merges.close(), self.changes.helper_merges.close())

    async def make(self, desired: Desired) -> bool:
        """Create a VM's missing disks; returns False if that takes long, and wakes the VM later.

        Raises HypervisorError if a disk cannot be created.
        """
        await self.changes.markers.check_start(desired)
        if desired.adopted:
            return True  # its own definition names them
        self.changes.pivots.check_concluded(desired)
        await self.moves.before_start(desired)
        self._hypervisor.keys.check(desired.disks)
        if not await self._merges.before_start(desired) or self.changes.is_refused(desired):
            return False
        fault = self._faults.pop(desired.vm_id, None)
        if fault is not None:
            raise fault
        await self.changes.chains.repair(desired)
        await self.changes.check_start(desired)
        if not await self.changes.following.prepare(desired):
            return False
        if desired.vm_id in self._copying or not await self._create_from_images(desired):
            return False
        memory = memory_to_write(desired.disks)
        if memory and memory.generation == desired.generation and self.changes.is_pending(desired):
            # Its guest has rebooted, and may have written more before it gets the overlays.
            await self._hypervisor.delete_volume(memory.file.pool, memory.file.name)
        await self.changes.prepare(desired)
        if desired.has_run or any(disk.volume is not None for disk in desired.spec.disks):
            await self.changes.drift.check_newest(desired)
        for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks):
            await self._ensure(desired, disk)
        await self.changes.headers.check_start(desired, self.changes.drift.elsewhere(desired.vm_id))
        return True

    async def change(self, desired: Desired, power: ObservedPower) -> bool:
        """Make the last change of a VM's disks, copy one that moves, or merge the backing files
        that earlier changes have left. Returns False if that has to be checked again.
        """
        if desired.adopted or power is ObservedPower.UNKNOWN:
            return True
        runs, move = power in RUNNING_POWERS, desired.disks.move
        if self.changes.pivots.is_open(desired):
            error = self.changes.pivots.errors.get(desired.vm_id)
            if runs and isinstance(error, DiskUntracked):
                raise error
            return False
        if runs:
            await self.changes.helper_merges.give_way(desired)
        await self.changes.helper_merges.remove_stranded_guards(desired)
        is_clean = await self.moves.clean_up(desired)
        if not runs and (move is not None or self.changes.is_pending(desired)):
            await self.changes.chains.repair(desired)
        if desired.disks_change:
            if not runs and memory_to_write(desired.disks) and self.changes.is_pending(desired):
                await self._refuse_unsaved(desired)
            await self.moves.switch(desired, runs=runs)
            return await self.changes.apply(desired, runs=runs)
        self.changes.forget_refusal(desired.vm_id)
        if self.moves.missed(desired.vm_id):
            return is_clean  # the record must be updated first
        if runs:
            self._merges.forget(desired.vm_id)
        else:
            await self._merges.advance(desired)
            await self._merges.repair(desired)
        is_done = not runs or await self.changes.merge_unneeded(desired)
        if move is not None:
            is_done = await self.moves.copy(desired, move, runs=runs)
        return is_done and is_clean

    async def _refuse_unsaved(self, desired: Desired) -> None:
        """Refuse a snapshot with memory whose guest has ended before it got an overlay."""
        for file in written_files(desired.vm_id, desired.spec, desired.disks):
            if file.name in await self._hypervisor.volumes(file.pool):
                return
        why = "the guest stopped before its memory was saved, so no snapshot was taken"
        self.changes.refuse(desired, problem("memory_not_saved", why))

    async def before_resume(self, desired: Desired) -> None:
        """Do what has to precede the next writes of a paused guest."""
        self.changes.pivots.check_concluded(desired)
        await self.moves.before_resume(desired)
        await self.changes.before_resume(desired)

    def forget(self, vm_id: str) -> None:
        """Stop working for a VM that is no longer this node's."""
        self.stop_waiting(vm_id)
        self.changes.forget(vm_id)
        self.moves.forget(vm_id)
        self._merges.forget(vm_id)

    def stop_waiting(self, vm_id: str) -> None:
        """Record that a VM no longer wants to start; a copy that libvirt has begun is finished."""
        self._faults.pop(vm_id, None)
        self._copies.stop_waiting(vm_id)

    def before_leaving(self, desired: Desired) -> None:
        """Raise PoolAtWork while an image is copied into a disk: the next node may share it."""
        self.stop_waiting(desired.vm_id)
        if desired.vm_id in self._copying:
            raise PoolAtWork(f"an image is being copied into a disk of {desired.name}")

    async def prepare_to_keep(self, desired: Desired) -> bool:
        """Return whether a stopped VM's disks can do without its domain. Raises HypervisorError.

        Only its definition tells which files the guest wrote to after another tool's changes, so
        the record or the fence has to know them first.
        """
        if not await self._merges.before_start(desired):
            return False
        if desired.disks_change or self.changes.pivots.is_open(desired):
            return True
        await self.changes.drift.compare_or_raise(desired)
        return not self.changes.drift.files(desired.vm_id)

    async def remove(self, desired: Desired) -> tuple[str, ...]:
        """Delete a VM's own disks, except those that are kept or that others need; return why the
        latter stay.

        Raises PoolAtWork while an image is copied into one.
        """
        self.before_leaving(desired)
        self.changes.pivots.check_concluded(desired)
        await self.changes.helper_merges.remove_guards(desired)
        await self.changes.following.end(desired)
        await self.moves.delete_abandoned(desired)
        if not desired.adopted and desired.disks.move is None:
            # A volume that stays is recorded from now on as the last change left it.
            await self.changes.apply(desired, runs=False)
        owned = own_files(desired.vm_id, desired.spec, desired.disks)
        memory = own_memory_files(desired.disks)
        if desired.keeps_disks:
            owned, memory = deleted_although_kept(desired), ()
        caution = Caution.ALL_POOLS if desired.adopted else Caution.POSSIBLE
        retained = await self._hypervisor.delete_unused(
            owned.difference(memory), caution, vm_id=desired.vm_id
        )
        if memory:
            retained += await self.changes.memory.delete(memory)
        if not desired.has_run:
            for _, disk in _disks_from_images(desired):
                name = first_file(desired.vm_id, disk)
                facts = await self._pool.disk(disk.pool, name) if desired.keeps_disks else None
                if facts is not None and facts.unfinished:
                    # It would pass for a complete copy once its temporary overlay is gone.
                    await self._hypervisor.delete_volume(disk.pool, name)
                await self._pool.clear(disk.pool, name)
        return retained

    async def _create_from_images(self, desired: Desired) -> bool:
        """Create the disks that start from images, and download the copies that they need."""
        orders = {order.id: order for order in desired.images}
        needed = orders_of_cds(desired, *desired.spec.cdroms)
        over: list[ImageDisk] = []
        copied: list[ImageDisk] = []
        made_of = {file.disk: file for file in _files(desired)}
        for origin, spec in _disks_from_images(desired):
            files = made_of[spec.name].files
            facts = await self._pool.disk(spec.pool, files[0])
            is_made = facts is not None and not facts.unfinished
            holds_no_data = not is_made and await self._is_replaceable(desired, spec, files)
            if is_made or (desired.has_run and not holds_no_data):
                if facts is not None and facts.over is not None:
                    needed[facts.over] = orders.get(facts.over)
                continue
            disk = _image_disk(desired, spec, orders.get(origin.image), origin.image)
            volume = files[0] if holds_no_data else disk.volume
            disk = replace(disk, volume=volume, copied=origin.copied)
            if await self._pool.overlay_base_image(disk):
                continue
            needed[origin.image] = orders[origin.image]
            whole = origin.copied or spec.pool in self._pool.shared_pools
            (copied if whole else over).append(disk)
        if needed and not await self._copies.have(desired.vm_id, needed):
            return False
        for disk in over:
            await self._pool.create_overlay(disk)
        if copied:
            self._copying[desired.vm_id] = None
            self._tasks.create_task(self._copy(desired.vm_id, copied))
        return not copied

    async def _is_replaceable(
        self, desired: Desired, disk: DiskSpec, files: tuple[str, ...]
    ) -> bool:
        """Return whether a disk is a container's root, which can be made again from its image.

        After a restore of the cluster, an unrecorded file may be a later update; the recorded image
        would then be too old for the VM's data.
        """
        if not is_container_root(desired.spec, disk.name) or len(files) > 1:
            return False
        if desired.disks_change:
            return True
        names = await self._hypervisor.volumes(disk.pool)
        return set(files_of_disk(names, desired.vm_id, disk, files[0])) <= {*files}

    async def _copy(self, vm_id: str, disks: list[ImageDisk]) -> None:
        try:
            for disk in disks:
                async with self._locks[disk.pool]:
                    log.info("%s is being copied into %s", disk.image, disk.volume)
                    await self._pool.copy_into(disk)
        except HypervisorError as error:
            self._faults[vm_id] = error
        finally:
            del self._copying[vm_id]
            self._wake(vm_id)

    async def _ensure(self, desired: Desired, disk: WantedDisk) -> None:
        """Create a disk, unless the VM has run: an empty disk would replace its data.

        If the disk is missing then, a file system is not mounted, or the volume is lost. Raises
        HypervisorError.
        """
        volume, own = disk.files[-1], volume_name(desired.vm_id, disk.name)
        began_empty = all(origin.disk != disk.name for origin in desired.origins)
        make = volume == own and began_empty and not desired.has_run
        try:
            await self._hypervisor.ensure_volume(
                disk.pool, volume, disk.size_gib, make=make, key=disk.key
            )
        except DiskMissing as missing:
            raise DiskMissing(
                f"disk {disk.name!r} is not in pool {disk.pool!r} on {self._node_name}, although "
                "the VM has run: mount the pool's file system there, or restore its volume "
                f"{volume!r}; NovaCron does not replace it with an empty one"
            ) from missing


def _disks_from_images(desired: Desired) -> Iterator[tuple[DiskOrigin, DiskSpec]]:
    disks = {disk.name: disk for disk in desired.spec.disks}
    return ((origin, disks[origin.disk]) for origin in desired.origins if origin.disk in disks)


def _files(desired: Desired) -> tuple[DiskFiles, ...]:
    return files_of(desired.vm_id, desired.spec, desired.disks)


def _image_disk(
    desired: Desired, spec: DiskSpec, order: ImageOrder | None, image: str
) -> ImageDisk:
    """Return how to create a disk from an image. Raises ImageMissing when that is impossible."""
    if order is None:
        raise ImageMissing(f"disk {spec.name!r} is created from {image}, which no replica has")
    if order.virtual_bytes > spec.size_gib * GIB:
        raise ImageMissing(
            f"disk {spec.name!r} has {spec.size_gib} GiB, and {image} needs "
            f"{order.virtual_bytes / GIB:.3g}"
        )
    return ImageDisk(
        pool=spec.pool,
        volume=first_file(desired.vm_id, spec),
        size_gib=spec.size_gib,
        image=image,
        format=order.format,
        attempt=desired.generation,
        key=desired.disks.key_of(spec.name),
    )


def deleted_although_kept(desired: Desired) -> set[PoolFile]:
    """Return the files of volumes that only snapshots have; they would block the volumes' merges.

    Those that came from a standby, or were salvaged, are not named after their volume.
    """
    if desired.disks_change:
        return set()
    vm_id, spec, state = desired.vm_id, desired.spec, desired.disks
    volumes = tuple(disk for disk in spec.disks if disk.volume is not None)
    own = tuple(disk for disk in spec.disks if disk.volume is None)
    of_volumes = all_files(vm_id, replace(spec, disks=volumes), state)
    of_volumes -= all_files(vm_id, replace(spec, disks=own), state)
    return {f for f in own_files(vm_id, spec, state) if f in of_volumes or names_volume(f.name)}
