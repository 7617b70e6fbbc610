"""Implements the port ``GuestDisks`` over libvirt."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path
from typing import TypeVar

import libvirt
from lxml import etree
from msgspec.structs import replace

from agent.hypervisor.definitions import Definitions, ceph_volume
from agent.hypervisor.disk_names import ceph_directory
from agent.hypervisor.disk_plan import (
    WHOLE_COPY,
    AttachedDisk,
    CopyMode,
    DiskCopy,
    Merge,
    PoolVolumes,
    SkippedFile,
    WantedDisk,
)
from agent.hypervisor.disks import TOO_SMALL, OnProgress
from agent.hypervisor.guest_agents import FROZEN_LIMIT_S, GuestAgents, frozen
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.definitions.reader import (
    DefinitionReader,
    file_name,
    has_foreign_files,
    may_exist,
    resolved,
    with_pool_files,
)
from agent.libvirt.disks import disk_copies, io_control, offline_merges
from agent.libvirt.disks.active_merges import end_early, merge_down
from agent.libvirt.disks.backups import end_helper
from agent.libvirt.disks.file_fetch import LibvirtFetch
from agent.libvirt.disks.leases import note_new_leases
from agent.libvirt.disks.live_disks import (
    DiskChain,
    attach_disk,
    attached_disks,
    described_disk,
    detach_disk,
    inserted_cds,
    live_disks,
    snapshot_element,
)
from agent.libvirt.disks.untracked import refuse_untracked
from agent.libvirt.domains import lifecycle as libvirt_domains
from agent.libvirt.storage import checkpoints, volumes
from agent.libvirt.storage.ceph_guard import check_responding
from agent.libvirt.storage.direct_io import BTRFS
from agent.libvirt.storage.disk_domains import LIVE_HELPER_PREFIX, MERGE_HELPER_PREFIX
from agent.libvirt.storage.images import file_of_copy
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.qcow2_header import HEAD_BYTES, cluster_table, disk_bytes, is_qcow2
from agent.libvirt.storage.stores import DirectoryStore, VolumeStore, store_of
from agent.libvirt.xml.disk_source import DiskSource, block_job_name, common_key, key_of_disk
from agent.libvirt.xml.domain import (
    cdrom_element,
)
from shared.errors import (
    DiskLocked,
    DiskMissing,
    DomainNotFound,
    GenerationMismatch,
    HypervisorError,
    HypervisorUnavailable,
    PoolAtWork,
    PoolSilent,
)
from shared.messages.file_orders import FileCopy
from shared.parts.attachments import PoolFile
from shared.parts.encryption.disk_keys import DiskInClear
from shared.parts.spec_parts import IoLimits
from shared.text.units import GIB

T = TypeVar("T")

# By then the destination has closed the images, or Ceph has noticed its death.
_RETAKE_AFTER_S = 35.0

_SNAPSHOT_FLAGS = (
    libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_DISK_ONLY
    | libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_ATOMIC
    # libvirt refuses to migrate a domain with snapshot metadata.
    | libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_NO_METADATA
)


class LibvirtDisks:
    def __init__(
        self, link: LibvirtLink, pools: LibvirtPools, image_pool: str, agents: GuestAgents
    ) -> None:
        self._link = link
        self._agents = agents
        self._pools = pools
        self._image_pool = image_pool
        self._definitions = DefinitionReader()
        self._background: set[asyncio.Task[None]] = set()
        self._fetches: dict[LibvirtFetch, bool] = {}

    async def attached(self, name: str, generation: int) -> tuple[AttachedDisk, ...]:
        directories = await self._pools.directories(())
        try:
            return await self._of(
                name, generation, lambda domain: attached_disks(domain, directories)
            )
        except PoolSilent:
            await self._unchecked(name, generation, refuse_untracked)
            disks = await self._unchecked(name, generation, live_disks)
            return tuple(described_disk(disk, directories) for disk in disks)

    def retake_locks(self, name: str, generation: int) -> None:
        """Have an idle guest lock its RBD images again, after a failed migration has taken them.

        Not at once: QEMU would stand still until it has the locks.
        """

        async def read_images() -> None:
            await asyncio.sleep(_RETAKE_AFTER_S)
            with contextlib.suppress(HypervisorError, GenerationMismatch):
                await self.attached(name, generation)  # QEMU reads from each to describe it

        task = asyncio.create_task(read_images())
        self._background.add(task)
        task.add_done_callback(self._background.discard)

    async def definitions(self, name: str, wanted: tuple[WantedDisk, ...]) -> Definitions:
        directories = await self._pools.directories(sorted({disk.pool for disk in wanted}))
        found = await self._link.read(lambda connection: self._definitions.read(connection, name))
        seen = with_pool_files(found, directories)
        if has_foreign_files(seen, wanted):
            # This may block while the storage behind a file does not answer, as libvirt does.
            seen = await self._pools.ask_all(
                lambda connection: resolved(connection, found, wanted, directories)
            )
        # Callers search these pools, and must not wait for a Ceph that the VM does not use.
        unused = self._pools.ceph.keys() - {disk.pool for disk in wanted}
        listed = {pool: str(path) for pool, path in directories.items() if pool not in unused}
        return replace(seen, directories=listed)

    async def attach(self, name: str, generation: int, disk: WantedDisk) -> None:
        try:
            await self._store(disk.pool).claim(disk.files[-1])
        except DiskLocked as error:  # an attempt that timed out may have opened it
            raise PoolAtWork(str(error)) from error
        source = await self._store(disk.pool).source(disk.files[-1])
        direct = self._pools.takes_direct_io(disk.pool, self._image_pool)
        remote = disk.pool in self._pools.shared
        await self._of(
            name,
            generation,
            lambda domain: attach_disk(domain, source, disk, direct=direct, remote=remote),
        )

    async def detach(self, name: str, generation: int, target: str) -> None:
        await self._of(name, generation, lambda domain: detach_disk(domain, target))

    async def set_limits(self, name: str, generation: int, target: str, limits: IoLimits) -> None:
        await self._of(
            name, generation, lambda domain: io_control.set_limits(domain, target, limits)
        )

    async def io_errors(self, name: str, generation: int) -> dict[str, bool]:
        events = self._link.io_failures.get(name, {})
        return await self._of(name, generation, lambda domain: io_control.io_errors(domain, events))

    async def cdroms(self, name: str, generation: int) -> tuple[str | None, ...]:
        return await self._unchecked(name, generation, inserted_cds)

    async def change_cd(self, name: str, generation: int, drive: int, image: str | None) -> None:
        path = None
        if image is not None:
            path = await self._path(self._image_pool, file_of_copy(image))
        xml = etree.tostring(cdrom_element(drive, path), encoding="unicode")
        flags = libvirt.VIR_DOMAIN_AFFECT_LIVE | libvirt.VIR_DOMAIN_DEVICE_MODIFY_FORCE
        await self._of(name, generation, lambda domain: domain.updateDeviceFlags(xml, flags))

    async def switch_to_overlays(
        self,
        name: str,
        generation: int,
        files: Mapping[str, PoolFile],
        *,
        quiesced: bool,
        sizes_gib: Mapping[str, int] | None = None,
    ) -> None:
        sources, flags = await self.prepare_overlays(name, generation, files, sizes_gib or {})

        def begin(domain: libvirt.virDomain) -> None:
            note_new_leases(domain, *(source.path for source in sources.values()))
            root = snapshot_element(domain, sources)
            domain.snapshotCreateXML(etree.tostring(root, encoding="unicode"), flags)

        if not quiesced:
            await self._of(name, generation, begin)
            return
        # libvirt's own quiesce flag is not used: libvirt does not thaw a guest whose freeze took
        # too long.
        try:
            async with frozen(self._agents, name, generation):
                await self._of(name, generation, begin)
        except TimeoutError as error:
            raise HypervisorUnavailable(
                f"the snapshot was not complete within {FROZEN_LIMIT_S:g} s"
            ) from error

    async def prepare_overlays(
        self,
        name: str,
        generation: int,
        files: Mapping[str, PoolFile],
        sizes_gib: Mapping[str, int],
    ) -> tuple[dict[str, DiskSource], int]:
        """Prepare a snapshot; return the sources of its overlays, and libvirt's flags."""

        def read_tops(domain: libvirt.virDomain) -> list[tuple[DiskChain, int]]:
            """Return the disks, with their sizes, if the agent must create the overlays."""
            # Later, they would be in a lower file, where libvirt finds them no more.
            checkpoints.delete_broken(domain)
            disks = [disk for disk in live_disks(domain) if disk.target in files]
            # QEMU would create RBD images that grow by writing, and take seconds for an encrypted
            # file. The flag for existing files holds for all disks.
            if not any(disk.key or files[disk.target].pool in self._pools.ceph for disk in disks):
                return []
            return [(disk, domain.blockInfo(disk.target)[0]) for disk in disks]

        flags, sources = _SNAPSHOT_FLAGS, {}
        for disk, size_bytes in await self._of(name, generation, read_tops):
            flags |= libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_REUSE_EXT
            file = files[disk.target]
            size_gib = sizes_gib.get(file.name, 0)
            sources[disk.target] = await self._prepare_overlay(disk, size_bytes, file, size_gib)
        for target in files.keys() - sources.keys():
            sources[target] = DiskSource(await self._path(files[target].pool, files[target].name))
        return sources, flags

    async def _prepare_overlay(
        self, disk: DiskChain, size_bytes: int, file: PoolFile, size_gib: int
    ) -> DiskSource:
        """Create an empty overlay of a guest's top volume.

        That of an earlier attempt is reused, never replaced: libvirt may still switch to it.
        """
        store, key = self._store(file.pool), disk.key
        top = file_name(disk.paths[0], await self._pools.directories(()))
        content = await store.content((file.name,))
        # The creation of an encrypted file replaces one that was never finished.
        if file.name not in (content.encrypted if key else content.sizes_bytes):
            await store.create(file.name, size_bytes, await store.backing(top), key=key)
        elif content.below.get(file.name) != top or not await self.is_blank(file.pool, file.name):
            raise HypervisorError(f"pool {file.pool!r} already has a volume {file.name!r}")
        if (ceph := self._pools.ceph.get(file.pool)) is not None:
            await ceph.extend(file.name, size_gib * GIB)
        return await store.source(file.name)

    async def resize(self, name: str, generation: int, target: str, size_gib: int) -> None:
        def resize(domain: libvirt.virDomain) -> None:
            checkpoints.delete_broken(domain)
            flags = libvirt.VIR_DOMAIN_BLOCK_RESIZE_BYTES
            domain.blockResize(target, size_gib * GIB, flags)

        await self._of(name, generation, resize)

    async def merge(self, name: str, generation: int, merge: Merge) -> None:
        disk = await self._of(name, generation, partial(disk_copies.live_disk, target=merge.target))
        lower, upper = block_job_name(disk, merge.lower), block_job_name(disk, merge.upper)
        if (top := ceph_volume(disk.find("source"))) and (ceph := self._pools.ceph.get(top.pool)):
            size_bytes = disk_bytes(await ceph.read(merge.upper, 0, HEAD_BYTES))
            if not await ceph.extend(merge.lower, size_bytes):
                raise HypervisorError(TOO_SMALL)
        await self._of(name, generation, partial(disk_copies.persist_chain, disk=disk))
        # Never blockPull: QEMU 7.2 crashes if disk statistics are read while it ends.
        await self._of(
            name, generation, lambda domain: domain.blockCommit(merge.target, lower, upper, 0, 0)
        )

    async def abort_merge(self, name: str, generation: int, target: str) -> None:
        await self._of(name, generation, partial(disk_copies.abort_merge, target=target))

    async def top_bytes(self, name: str, generation: int, target: str) -> int:
        return int(await self._of(name, generation, lambda domain: domain.blockInfo(target)[2]))

    async def commit_live(
        self, name: str, generation: int, pool: str, merge: Merge, on_progress: OnProgress
    ) -> None:
        from agent.libvirt.disks.unlocked_merges import commit

        await commit(self._link, self._pools, name, generation, pool, merge, on_progress)

    async def set_backing_live(self, name: str, pool: str, overlay: str, backing: str) -> None:
        from agent.libvirt.disks.unlocked_merges import set_backing

        await set_backing(self._link, self._pools, name, pool, overlay, backing)

    async def end_live_merge(self, name: str) -> None:
        await self._link.act(partial(end_helper, name=name, only=LIVE_HELPER_PREFIX))

    async def merge_stopped(self, name: str, disk: WantedDisk, merge: Merge) -> None:
        await offline_merges.merge_stopped(self._link, self._pools, name, disk, merge)

    async def relink(self, name: str, skipped: SkippedFile) -> None:
        await offline_merges.relink(self._link, self._pools, name, skipped)

    async def end_stopped_merge(self, name: str) -> None:
        await self._link.act(partial(end_helper, name=name, only=MERGE_HELPER_PREFIX))

    async def merge_down(
        self, name: str, generation: int, target: str, lower: str, *, begins: bool
    ) -> None:
        await self._of(name, generation, note_new_leases)
        await self._of(
            name, generation, lambda domain: merge_down(domain, target, lower, begins=begins)
        )

    async def end_early_merges(self, name: str, generation: int) -> None:
        await self._unchecked(name, generation, end_early)

    async def begin_copy(
        self, name: str, generation: int, target: str, file: PoolFile, mode: CopyMode = WHOLE_COPY
    ) -> None:
        store = self._store(file.pool)
        await self._pools.target(file.pool)
        if self._pools.file_system(file.pool) == BTRFS:
            await self._of(name, generation, partial(disk_copies.check_cached, target=target))
        size_bytes = await self._of(name, generation, lambda domain: domain.blockInfo(target)[0])
        over = None
        if mode.below is not None:
            over = await store.backing(mode.below)
        elif mode.shallow:
            over = await self._of(name, generation, partial(disk_copies.backing_of, target=target))
        disk = await self._of(name, generation, partial(disk_copies.live_disk, target=target))
        await store.create(file.name, int(size_bytes), over, key=mode.key or key_of_disk(disk))
        copy = await store.source(file.name)
        await self._of(name, generation, disk_copies.keep_spare_threads)
        await self._of(
            name, generation, lambda domain: disk_copies.begin(domain, target, copy, mode)
        )

    async def copy_of(self, name: str, generation: int, target: str) -> DiskCopy | None:
        directories = await self._pools.directories(())

        def read(domain: libvirt.virDomain) -> DiskCopy | None:
            found = disk_copies.find(domain, target)
            return found and replace(found, file=file_name(found.file, directories))

        return await self._unchecked(name, generation, read)

    async def switch_to_copy(self, name: str, generation: int, target: str) -> None:
        direct = {
            directory
            for pool, directory in (await self._pools.directories(())).items()
            if self._pools.takes_direct_io(pool, self._image_pool)
        }

        def switch(domain: libvirt.virDomain) -> None:
            copy = disk_copies.find(domain, target)
            note_new_leases(domain)
            disk_copies.switch(domain, target)
            if copy is not None and Path(copy.file).parent in direct:
                disk_copies.bypass_page_cache(domain, copy.file)

        await self._of(name, generation, switch)

    async def end_copy(self, name: str, generation: int, target: str) -> None:
        # QEMU closes a copy in its main loop. While Ceph hangs, a guest in any pool would too.
        find = partial(disk_copies.find, target=target)
        if self._pools.ceph and (copy := await self._unchecked(name, generation, find)):
            for pool, ceph in self._pools.ceph.items():
                if Path(copy.file).parent == Path(ceph_directory(pool)) and ceph.client.key:
                    await ceph.probe([Path(copy.file).name])
        await self._unchecked(name, generation, lambda domain: disk_copies.end(domain, target))

    async def redefine(self, name: str, old: Collection[PoolFile], new: PoolFile) -> None:
        directories = await self._pools.directories({file.pool for file in (*old, new)})
        paths = {str(directories[file.pool] / file.name) for file in old}
        source = await self._store(new.pool).source(new.name)

        def redefine(connection: libvirt.virConnect) -> None:
            domain = libvirt_domains.find_domain(connection, name)
            if domain is not None:
                disk_copies.redefine(domain, paths, source)

        await self._link.act(redefine)

    async def content(self, pool: str, near: Collection[str] | None = None) -> PoolVolumes:
        return await self._store(pool).content(near)

    async def may_exist(self, path: str) -> bool:
        return await self._pools.ask_all(lambda connection: may_exist(connection, path))

    async def key_of(self, pool: str, volume: str) -> str:
        try:
            return common_key(await self._store(pool).chain(volume))
        except DiskInClear:
            return ""

    async def is_blank(self, pool: str, volume: str) -> bool:
        store = self._store(pool)
        try:
            head = await store.read(volume, 0, HEAD_BYTES)
            if (
                isinstance(store, DirectoryStore)
                and not is_qcow2(head)
                and await store.lacks(volume)
            ):
                return True  # an encrypted file that was never finished
            return not any(await store.read(volume, *cluster_table(head)))
        except DiskMissing:
            return False

    async def create_overlay(self, disk: WantedDisk) -> None:
        store, (*_, below, name) = self._store(disk.pool), disk.files
        if (ceph := self._pools.ceph.get(disk.pool)) is not None:
            await ceph.check_closed(below)  # a start only checks the top volume for writers
        await store.create(name, disk.size_gib * GIB, await store.backing(below), key=disk.key)

    async def resize_volume(self, pool: str, volume: str, size_gib: int) -> None:
        await self._store(pool).grow(volume, size_gib * GIB)

    async def fetch(
        self,
        uri: str | None,
        files: tuple[FileCopy, ...],
        on_progress: OnProgress,
        mib_per_s: int = 0,
    ) -> None:
        fetch = LibvirtFetch(self._link, self._pools, self._image_pool, on_progress, mib_per_s)
        self._fetches[fetch] = uri is None
        try:
            await fetch.run(uri, files)
        finally:
            del self._fetches[fetch]

    async def end_copies_of(self, name: str) -> None:
        """End the copies within this node that would lock a domain's disks against its start."""
        if local := [fetch for fetch, is_local in self._fetches.items() if is_local]:
            disks = await self._link.read(lambda found: live_disks(found.lookupByName(name)))
            for fetch in local:
                await fetch.cancel_if_reading([disk.paths[0] for disk in disks])

    async def stamp(self, file: PoolFile) -> str:
        return await self._pools.call(file.pool, partial(volumes.stamp, file=file))

    async def flush(self) -> None:
        await asyncio.to_thread(os.sync)  # libvirt has no call for it

    def _store(self, pool: str) -> VolumeStore:
        return store_of(self._pools, pool)

    async def _path(self, pool: str, volume: str) -> str:
        return str(await self._pools.target(pool) / volume)

    async def _of(
        self, name: str, generation: int, function: Callable[[libvirt.virDomain], T]
    ) -> T:
        """Call ``function`` with a running domain of exactly that generation."""
        await check_responding(self._link, self._pools, name)
        return await self._unchecked(name, generation, function)

    async def _unchecked(
        self, name: str, generation: int, function: Callable[[libvirt.virDomain], T]
    ) -> T:
        """Do the same for a call in which QEMU never waits for Ceph."""

        def find(connection: libvirt.virConnect) -> T:
            domain = libvirt_domains.find_domain(connection, name)
            if domain is None:
                raise DomainNotFound(f"this node has no domain {name!r}")
            libvirt_domains.check_generation(domain, name, generation)
            return function(domain)

        return await self._link.read(find)
