"""Implements the port ``GuestMemory`` over libvirt's external snapshots and saved images."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial

import libvirt
from lxml import etree

from agent.hypervisor.definitions import read_definition
from agent.hypervisor.memory import FILE_UNUSABLE, OVERLAY_WRITTEN, MemoryProgress
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.disks.disk_copies import ask_qemu
from agent.libvirt.disks.guest_disks import LibvirtDisks
from agent.libvirt.disks.live_disks import snapshot_element
from agent.libvirt.domains import lifecycle
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.live.nics import set_link_in
from agent.libvirt.storage import volumes
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.streams import NotFlushed, OpenVolume
from agent.libvirt.xml.saved_domain import xml_for_load
from shared.errors import DiskLocked, HypervisorError, HypervisorUnavailable
from shared.parts.attachments import PoolFile
from shared.runtime.timeouts import TIMEOUT_FACTOR

# The first bytes of a memory file.
_PARTIAL, _COMPLETE = b"LibvirtQemudPart", b"LibvirtQemudSave"
# A query in the job's first moments waits for the job's end, and would hold up the VM's stop.
_PROGRESS_LIMIT_S = 3.0 * TIMEOUT_FACTOR
_ENDED = (libvirt.VIR_ERR_OPERATION_INVALID, libvirt.VIR_ERR_NO_DOMAIN)

Launch = Callable[[str, int, lifecycle.DomainAct], Awaitable[None]]


class LibvirtMemory:
    """``launch(name, generation, act)`` prepares a start, which ``act`` then executes."""

    def __init__(
        self, link: LibvirtLink, pools: LibvirtPools, disks: LibvirtDisks, launch: Launch
    ) -> None:
        self._link = link
        self._pools = pools
        self._disks = disks
        self._launch = launch

    async def snapshot(
        self,
        name: str,
        generation: int,
        overlays: Mapping[str, PoolFile],
        file: PoolFile,
        sizes_gib: Mapping[str, int],
    ) -> None:
        path = await self._path(file)
        delete = partial(volumes.delete_volume, pool=file.pool, volume=file.name)
        await self._pools.call(file.pool, delete)
        sources, flags = await self._disks.prepare_overlays(name, generation, overlays, sizes_gib)
        flags &= ~libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_DISK_ONLY
        flags |= libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_LIVE

        def write(domain: libvirt.virDomain) -> None:
            # QEMU leaves the disks of a paused guest inactive, and aborts at the next block job.
            if domain.state()[0] != libvirt.VIR_DOMAIN_RUNNING:
                raise HypervisorError("the guest is paused: resume it, and try again")
            root = snapshot_element(domain, sources)
            etree.SubElement(root, "memory", snapshot="external", file=path)
            with lifecycle.saving(domain):
                domain.snapshotCreateXML(etree.tostring(root, encoding="unicode"), flags)

        try:
            await self._link.run_long(
                partial(lifecycle.act_on, name=name, generation=generation, act=write)
            )
        except DiskLocked as error:
            # After a failure libvirt resumes the running guest, whose own leases refuse that.
            why = "libvirt's job has failed, as it does in a full pool: read libvirtd's log"
            raise HypervisorError(why) from error
        try:
            # libvirt flushes the memory, but not the header that then marks the file as complete.
            await self._pools.flush(file.pool, file.name)
        except NotFlushed:
            await self._pools.call(file.pool, delete)
            raise

    async def progress(self, name: str) -> MemoryProgress | None:
        def read(connection: libvirt.virConnect) -> MemoryProgress | None:
            domain = lifecycle.find_domain(connection, name)
            return None if domain is None else _progress(domain)

        try:
            async with asyncio.timeout(_PROGRESS_LIMIT_S):
                return await self._link.read_job(read)
        except TimeoutError as error:
            raise HypervisorUnavailable("libvirt does not report the snapshot yet") from error

    async def abort(self, name: str, generation: int) -> None:
        def abort(domain: libvirt.virDomain) -> None:
            lifecycle.abort_save(domain.connect(), name)

        await self._link.act(partial(lifecycle.act_on, name=name, generation=generation, act=abort))

    async def recover(self, name: str, generation: int, file: PoolFile) -> None:
        def resume(domain: libvirt.virDomain) -> None:
            if domain.jobStats(0)["type"] or tuple(domain.state()) != lifecycle.PAUSED_MIGRATING:
                return
            try:
                domain.resume()
            except libvirt.libvirtError as error:
                if error.get_error_code() != libvirt.VIR_ERR_RESOURCE_BUSY:
                    raise
                # QEMU paused the guest while no libvirtd was there to release its leases.
                ask_qemu(domain, "cont")

        if (await self._read(file))[0] == _PARTIAL:
            await self._link.act(
                partial(lifecycle.act_on, name=name, generation=generation, act=resume)
            )

    async def spare_bytes(self, pool: str) -> int:
        free_bytes = await self._pools.call(pool, partial(volumes.free_bytes, pool=pool))
        return free_bytes - self._pools.space.reserve_bytes(pool)

    async def stored_bytes(self, file: PoolFile) -> int:
        magic, size_bytes = await self._read(file)
        return size_bytes if magic == _COMPLETE else 0

    async def load(
        self, name: str, generation: int, file: PoolFile, overlays: Collection[PoolFile]
    ) -> str:
        if not await self.stored_bytes(file):
            raise HypervisorError(FILE_UNUSABLE)
        for overlay in overlays:
            if not await self._disks.is_blank(overlay.pool, overlay.name):
                raise HypervisorError(OVERLAY_WRITTEN)
        path, generation_ids = await self._path(file), list[str]()

        def restore(domain: libvirt.virDomain) -> None:
            connection = domain.connect()
            defined = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE)
            xml = xml_for_load(connection.saveImageGetXMLDesc(path, 0), defined)
            connection.restoreFlags(path, xml, libvirt.VIR_DOMAIN_SAVE_PAUSED)
            generation_ids.append(_generation_id(domain.XMLDesc(0)))
            _take_links(domain, defined)

        await self._launch(name, generation, restore)
        return generation_ids[0]

    async def generation_id(self, name: str, generation: int) -> str:
        def read(connection: libvirt.virConnect) -> str:
            domain = connection.lookupByName(name)
            lifecycle.check_generation(domain, name, generation)
            return _generation_id(xml_of(domain))

        return await self._link.read(read)

    async def _read(self, file: PoolFile) -> tuple[bytes, int]:
        """Return a file's first bytes and its size."""

        def read(connection: libvirt.virConnect) -> tuple[bytes, int]:
            volume = volumes.find_volume(volumes.find_pool(connection, file.pool), file.name)
            if volume is None:
                return b"", 0
            data = OpenVolume(connection, volume)
            return bytes(data.read(0, len(_COMPLETE))), data.sizes()[0]

        return await self._pools.call(file.pool, read)

    async def _path(self, file: PoolFile) -> str:
        return str(await self._pools.target(file.pool) / file.name)


def _take_links(domain: libvirt.virDomain, defined: str) -> None:
    """Set a loaded guest's links. In the XML of the load, the saved ones would override them."""
    live = etree.fromstring(domain.XMLDesc(0))
    for nic in read_definition(etree.fromstring(defined)).nics:
        set_link_in(domain, live, nic.mac, nic.link, libvirt.VIR_DOMAIN_AFFECT_LIVE)


def _generation_id(xml: str) -> str:
    return str(etree.fromstring(xml).findtext("genid", ""))


def _progress(domain: libvirt.virDomain) -> MemoryProgress | None:
    try:
        stats = domain.jobStats(0)
    except libvirt.libvirtError as error:
        if error.get_error_code() not in _ENDED:
            raise
        return None
    if stats.get("operation") != libvirt.VIR_DOMAIN_JOB_OPERATION_SNAPSHOT:
        return None
    return MemoryProgress(
        elapsed_s=stats.get("time_elapsed", 0) / 1000,
        written_bytes=int(stats.get("data_processed", 0)),
    )
