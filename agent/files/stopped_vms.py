"""Tells which files hold the disks of a stopped VM, so that they can move to another node.

It only reads. The files count only if the VM would start with them here: whatever else has its
newest data would stay behind, or be deleted.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Mapping

from msgspec.structs import replace

from agent.drift.guard import DriftGuard, check_stopped
from agent.fence import Fence
from agent.guest.tpm_files import has_tpm, read_tpm
from agent.guest.uefi_variables import read_uefi_variables
from agent.hypervisor.disk_plan import PoolVolumes, wanted_disks
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.image_pool import image_of_file
from agent.hypervisor.port import Hypervisor
from agent.storage.disk_changes import DiskChanges
from agent.storage.disk_obstacles import merged_by_others
from agent.storage.interrupted_merges import check_chains
from shared.derived.snapshot_memory import local_memory_files
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import files_of
from shared.errors import (
    DiskElsewhere,
    DiskMissing,
    HypervisorError,
    HypervisorUnavailable,
    StateConflict,
)
from shared.journals.migration import MovedFile
from shared.messages.file_orders import InspectFiles, StoppedFiles
from shared.messages.protocol import Desired
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile
from shared.runtime.codec import pack


class StoppedVmFiles:
    """``desired`` returns the desired states of the node's VMs by id."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        disks: GuestDisks,
        changes: DiskChanges,
        fence: Fence,
        desired: Callable[[], Mapping[str, Desired]],
    ) -> None:
        self._hypervisor = hypervisor
        self._disks = disks
        self._changes = changes
        self._fence = fence
        self._guard = DriftGuard(disks, fence)
        self._desired = desired

    async def inspect(self, order: InspectFiles) -> StoppedFiles:
        """Raises HypervisorUnavailable, and another NovacronError with why the VM cannot move."""
        desired = self._desired().get(order.vm)
        if desired is None or desired.disks != order.state or desired.migration is not None:
            raise HypervisorUnavailable("the node does not have the VM's latest record yet")
        await self._check_stopped(desired)
        await self._check_newest(desired)
        names = {disk.pool for disk in desired.spec.disks if disk.name in order.disks}
        memory = local_memory_files(desired.disks, order.shared_pools)
        names.update(file.pool for file in memory)
        pools = {name: await self._disks.content(name) for name in sorted(names)}
        files = tuple(dict.fromkeys(_files(desired, order.disks, pools)))
        there = (file for file in memory if file.name in pools[file.pool].sizes_bytes)
        files += tuple(MovedFile(pool=file.pool, name=file.name) for file in there)
        variables = await self._uefi_variables(desired) if order.for_move else b""
        tpm = None
        if order.for_move and has_tpm(desired):
            domain = await self._hypervisor.domain(desired.domain_name)
            tpm = await read_tpm(self._hypervisor, self._fence, desired, domain)
        stamps = [
            await self._disks.stamp(PoolFile(pool=file.pool, name=file.name)) for file in files
        ]
        await self._check_stopped(desired)  # a guest need not write at once
        return StoppedFiles(
            files=files,
            stamp=hashlib.sha256(pack((files, stamps))).hexdigest(),
            size_bytes=sum(pools[file.pool].allocated_bytes[file.name] for file in files),
            uefi_variables=variables,
            tpm=None if tpm is None else replace(tpm, final=True),
        )

    async def _check_stopped(self, desired: Desired) -> None:
        domain = await self._hypervisor.domain(desired.domain_name)
        if domain is not None and domain.power is ObservedPower.UNKNOWN:
            raise HypervisorUnavailable("libvirt does not report whether the guest is running")
        if domain is not None and domain.power in RUNNING_POWERS:
            raise StateConflict(
                "its guest is running: it was started meanwhile, perhaps with virsh"
            )

    async def _check_newest(self, desired: Desired) -> None:
        """Raise HypervisorError unless the recorded files have the VM's newest data."""
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        await check_stopped(self._disks, desired.domain_name, wanted, adopted=False)
        await self._guard.check_start(desired, self._fence.facts(desired.vm_id).foreign_files)
        if files := await self._guard.merged(desired):
            raise DiskElsewhere(merged_by_others(files))
        await self._changes.drift.check_newest(desired)
        await check_chains(self._disks, desired.spec, desired.disks)

    async def _uefi_variables(self, desired: Desired) -> bytes:
        """Return the guest's variables, compressed; empty if the record has the right ones."""
        packed = await read_uefi_variables(self._hypervisor, desired)
        if len(packed) > desired.uefi_bytes_max:
            raise HypervisorError(
                "it has too many UEFI variables to transfer: start it, and migrate it live"
            )
        return packed


def _files(
    desired: Desired, disks: tuple[str, ...], pools: Mapping[str, PoolVolumes]
) -> Iterator[MovedFile]:
    """Yield the files of disks and of their snapshots, each after its backing file.

    A recorded file that was merged just before the guest stopped is no longer among them.
    """
    pool_of = {disk.name: disk.pool for disk in desired.spec.disks}
    images = {origin.disk: origin.image for origin in desired.origins}
    chains = [*files_of(desired.vm_id, desired.spec, desired.disks)]
    chains += [file for snapshot in desired.disks.snapshots for file in snapshot.files]
    for chain in chains:
        if chain.disk not in disks:
            continue
        pool = pool_of[chain.disk]
        # An unreported start may have ended before it created the disks.
        is_made = desired.has_run or any(file.disk == chain.disk for file in desired.disks.files)
        if is_made or chain.files[-1] in pools[pool].sizes_bytes:
            yield from reversed(list(_down(pool, chain.files, images.get(chain.disk), pools[pool])))


def _down(
    pool: str, recorded: tuple[str, ...], image: str | None, volumes: PoolVolumes
) -> Iterator[MovedFile]:
    """Yield a backing chain from its top, as far as it is recorded. Raises HypervisorError."""
    name = recorded[-1]
    while True:
        if name not in volumes.sizes_bytes:
            raise DiskMissing(
                f"pool {pool!r} has no volume {name!r}: mount the pool's file system, or restore "
                "the volume"
            )
        below = volumes.below.get(name)
        if below is None or image_of_file(below) == image:
            yield MovedFile(pool=pool, name=name, image=None if below is None else image)
            return
        if below not in recorded[: recorded.index(name)]:
            raise HypervisorError(
                f"volume {name!r} in pool {pool!r} is an overlay of {below!r}, which is not in the "
                "VM's record and would not be copied: start the VM, and migrate it live"
            )
        yield MovedFile(pool=pool, name=name, below=below)
        name = below
