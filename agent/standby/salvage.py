"""Makes a volume of a disk that a VM has left behind when it started from its standby.

The volume's file is an empty overlay: from then on nothing on this node deletes the files below.
"""

from __future__ import annotations

from agent.files.fetcher import FileFetcher
from agent.hypervisor.disk_plan import WantedDisk, chain_of
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.port import Hypervisor
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import change_of_file, disk_of_file
from shared.errors import DiskMissing, HypervisorError
from shared.messages.standby_orders import SalvageDisk, StandbyJobState
from shared.messages.vault import Stage
from shared.parts.attachments import DiskFiles, PoolFile
from shared.text.units import GIB


class Salvages:
    def __init__(self, hypervisor: Hypervisor, disks: GuestDisks, fetcher: FileFetcher) -> None:
        self._hypervisor = hypervisor
        self._disks = disks
        self._fetcher = fetcher

    async def salvage(self, order: SalvageDisk) -> StandbyJobState:
        """Raise DiskMissing if the pool answers, and has none of the disk's files."""
        if await self._is_written(order):
            return StandbyJobState(stage=Stage.WAITING)
        pool, name = order.file.pool, order.file.name
        content = await self._disks.content(pool, (name, *order.tops))
        own = [file for file in content.sizes_bytes if disk_of_file(file) == disk_of_file(name)]
        newest = max(own, key=change_of_file, default=name)
        if change_of_file(newest) > change_of_file(name):
            # A restored control plane repeats the order, and a guest has used the volume since.
            if not set(own) <= set(chain_of(newest, content)):
                raise HypervisorError(f"{newest!r} may be incomplete: see novacron volume recover")
            name = newest
        elif name not in content.below:
            top = next((each for each in order.tops if each in content.sizes_bytes), None)
            if top is None:
                raise DiskMissing(f"pool {pool!r} no longer has a file of disk {order.disk!r}")
            await self._hypervisor.delete_volume(pool, name)  # libvirtd died while it made it
            size_gib = max(order.size_gib, -(-content.sizes_bytes[top] // GIB))
            await self._disks.create_overlay(
                WantedDisk(
                    name=order.disk, pool=pool, size_gib=size_gib, files=(top, name), key=order.key
                )
            )
            content = await self._disks.content(pool, (name, *order.tops))
        chain = DiskFiles(disk=order.disk, files=chain_of(name, content))
        await self._fetcher.flush([PoolFile(pool=pool, name=file) for file in chain.files])
        return StandbyJobState(stage=Stage.DONE, chains=(chain,))

    async def _is_written(self, order: SalvageDisk) -> bool:
        """Return whether the old guest still runs. The VM may run here again, from other files."""
        domain = await self._hypervisor.domain(order.domain_name)
        if domain is None or domain.vm_id != order.vm or domain.power not in RUNNING_POWERS:
            return False
        attached = await self._disks.attached(domain.name, domain.generation)
        return any(name in disk.files for disk in attached for name in order.tops)
