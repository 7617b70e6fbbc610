"""Implements the port ``GuestBackups`` with libvirt's pull-mode backups.

``begin`` has QEMU export a point-in-time view of the disks over NBD, on a Unix socket. The caller
polls ``check`` while the vault reads, and then calls ``end``. Terms:

- A *checkpoint* is a dirty bitmap in each qcow2 file, started with a backup. A disk's backup is
  incremental if the checkpoint of the *base* backup is intact, and full otherwise.
- A *scratch file* holds the old contents of blocks that the guest overwrites during the backup.
- A *helper* is a paused domain that opens the disks of a stopped VM, which has no QEMU.

Only the bitmaps outlive a backup. The helper, the scratch files and libvirt's checkpoint metadata
are removed; after a crash of the agent, by ``end_leftovers``.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import os
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar
from weakref import WeakValueDictionary

import libvirt
from lxml import etree
from msgspec import Struct

from agent.hypervisor.backups import BackupSource, OpenDisks
from agent.hypervisor.disk_plan import WantedDisk, chain_of_disk
from agent.hypervisor.disks import FULL_POOL_REMEDY
from agent.hypervisor.guest_agents import FROZEN_LIMIT_S, GuestAgents, frozen
from agent.hypervisor.image_pool import RESERVE_BYTES
from agent.libvirt.connection import CALL_TIMEOUT_S, LibvirtLink
from agent.libvirt.connection_pool import LibvirtCall
from agent.libvirt.disks.capture_jobs import STUCK, backup_job, is_stuck
from agent.libvirt.disks.disk_copies import qemu_version
from agent.libvirt.disks.stopped_disks import disk_formats, helper_disks, source_of
from agent.libvirt.disks.untracked import check_tracked
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.domains.internal import HELPER_PREFIX, is_internal
from agent.libvirt.domains.lifecycle import act_on, find_domain, metadata_of
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import checkpoints, volumes
from agent.libvirt.storage.ceph_guard import check_responding
from agent.libvirt.storage.checkpoints import LiveDisk
from agent.libvirt.storage.disk_domains import LIVE_HELPER_PREFIX, MERGE_HELPER_PREFIX, helper_xml
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.stores import store_of
from agent.libvirt.xml.disk_source import with_key
from agent.libvirt.xml.domain import parse_xml
from shared.errors import (
    GuestSilent,
    HypervisorError,
    HypervisorUnavailable,
    PoolAtWork,
    PoolSilent,
)
from shared.parts.attachments import PoolFile
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import GIB

if TYPE_CHECKING:
    from shared.disk_stream.frames import DiskReader

T = TypeVar("T")

log = logging.getLogger("agent.libvirt.backups")

# Backups have their own connections, so that waiting for a hung QEMU delays no other VM's start.
CALLS_AT_ONCE_MAX = 2
# QEMU ends a backup within milliseconds, unless the disk is slow.
CLOSE_LIMIT_S = 10.0 * TIMEOUT_FACTOR
_CLOSE_PERIOD_S = 0.02

_HELPER_PREFIX = f"{HELPER_PREFIX}backup-"
CAPTURE_HELPER_PREFIX = f"{HELPER_PREFIX}capture-"
_SCRATCH_PREFIX = "novacron-scratch-"
# A file's name has 255 bytes at most, and an adopted domain's can have nearly as many.
_NAME_MAX = 63
_SOCKET_NAME = "novacron-backup.sock"
# The name under which QEMU exports a disk's dirty bitmap over NBD.
_BITMAP = "dirty"

_NO_BITMAP = (
    "it has no dirty bitmap: the disk is new, or was changed while the VM was off, or QEMU was "
    "killed"
)
_GROWN = "it has grown, and QEMU cannot merge dirty bitmaps of different sizes"
_BROKEN = "its dirty bitmap is inconsistent: QEMU or the node stopped without closing the disk"
_BITMAPS_UNSUPPORTED = (
    "its file format does not support dirty bitmaps (if it is a qcow2 file of an earlier release, "
    "run qemu-img amend -o compat=1.1 FILE on its node while the VM is stopped)"
)


class _Prepared(Struct, frozen=True, kw_only=True):
    """The disks of a backup, by their names in the spec.

    ``incremental`` disks have an intact base checkpoint; ``full`` says why others have none.
    """

    disks: Mapping[str, LiveDisk]
    sizes_bytes: Mapping[str, int]
    incremental: frozenset[str]
    full: Mapping[str, str]


class LibvirtBackups:
    def __init__(
        self,
        link: LibvirtLink,
        pools: LibvirtPools,
        settings: LibvirtSettings,
        agents: GuestAgents,
    ) -> None:
        self._link = link
        self._connections = link.add_connection_pool("backup", CALLS_AT_ONCE_MAX)
        self._pools = pools
        self._settings = settings
        self._agents = agents
        # The node's name separates its scratch files from those of other nodes in a shared pool.
        self._own_scratch = f"{_SCRATCH_PREFIX}{settings.node}@"
        self._scratch: dict[str, tuple[PoolFile, ...]] = {}
        self._closing: dict[str, asyncio.Task[None]] = {}
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def starts(self, name: str) -> asyncio.Lock:
        """Return the lock under which a domain's QEMU or helper starts: both write to its disks."""
        return self._locks.setdefault(name, asyncio.Lock())

    async def begin(self, source: BackupSource) -> OpenDisks:
        if source.name in self._closing:
            raise PoolAtWork("an earlier backup of the VM is still open")
        await check_responding(self._link, self._pools, source.name)
        pools = {disk.name: await self._scratch_pool(disk.pool) for disk in source.disks}
        for pool in sorted({*pools.values()}):
            measure = functools.partial(self.free_bytes, pool)
            await self._pools.space.make_space(pool, RESERVE_BYTES, measure)
        await self._check_space({*pools.values()})
        domain = source.name
        if not source.generation:
            domain = await self.start_helper(_HELPER_PREFIX, source.name, source.disks)

        async def call_on_domain(function: Callable[[libvirt.virDomain], T]) -> T:
            return await self._act(
                functools.partial(
                    on_domain, name=domain, generation=source.generation, function=function
                )
            )

        prefix, suffix = (
            self._own_scratch + source.name[:_NAME_MAX],
            await call_on_domain(profile_suffix),
        )
        scratch = {
            disk.name: PoolFile(pool=pools[disk.name], name=f"{prefix}.{disk.name}{suffix}")
            for disk in source.disks
        }
        await self._delete(dict.fromkeys((*self._scratch.get(source.name, ()), *scratch.values())))
        self._scratch[source.name] = tuple(scratch.values())
        paths = {disk: await self._path(file) for disk, file in scratch.items()}
        prepared = await call_on_domain(functools.partial(_prepare, source=source))
        await self._make_scratch(scratch, prepared)
        directory = await call_on_domain(self._directory)
        socket = str(directory / _SOCKET_NAME)
        begin = functools.partial(
            _begin,
            backup=_backup_xml(prepared, socket, paths, source.base),
            checkpoint=new_checkpoint(prepared.disks.values(), source.checkpoint),
        )
        quiesced = await self._begin_frozen(source, lambda: call_on_domain(begin))
        await call_on_domain(checkpoints.forget_records)
        return OpenDisks(
            sockets=dict.fromkeys(paths, socket), full=prepared.full, quiesced=quiesced
        )

    def read(self, socket: str, disk: str) -> contextlib.AbstractAsyncContextManager[DiskReader]:
        from shared.disk_stream.nbd_reader import read_local

        return read_local(socket, disk, HypervisorError)

    async def check(self, name: str) -> None:
        if not await self._is_open(name):
            raise HypervisorError(
                "QEMU no longer exports the disks: the VM has stopped or started since, or another "
                "tool has aborted the backup (virsh domjobabort)"
            )
        await self._check_space({file.pool for file in self._scratch.get(name, ())})

    async def end(self, name: str, keep: Collection[str] | None) -> None:
        await self._close(name, keep)
        await self._delete(self._scratch.get(name, ()))
        self._scratch.pop(name, None)

    async def end_leftovers(self) -> None:
        for name in await self._link.read(lambda connection: sorted({*_leftovers(connection)})):
            log.warning("%s: aborting a backup from before the agent's restart", name)
            try:
                await self._close(name, None)
            except PoolSilent:  # backups of VMs in other pools must not wait for Ceph
                if name not in self._closing:
                    self._closing[name] = asyncio.create_task(self._close_later(name))
        for pool in self._pools.offered:
            try:
                names = await self._pools.call(
                    pool, functools.partial(volumes.list_volumes, pool=pool)
                )
                left = (name for name in names if name.startswith(self._own_scratch))
                await self._delete(PoolFile(pool=pool, name=name) for name in left)
            except (PoolAtWork, PoolSilent) as error:
                log.info("cannot search pool %s for leftover backup files: %s", pool, error)
            except HypervisorUnavailable:
                raise
            except HypervisorError as error:
                log.info("cannot search pool %s for leftover backup files: %s", pool, error)

    async def _close_later(self, name: str) -> None:
        while name in self._closing:
            await asyncio.sleep(CLOSE_LIMIT_S)
            with contextlib.suppress(HypervisorError):
                await self._close(name, None)
                del self._closing[name]

    async def _act(self, function: LibvirtCall[T]) -> T:
        return await self._link.call(self._connections, function, CALL_TIMEOUT_S)

    async def _close(self, name: str, keep: Collection[str] | None) -> None:
        """End a backup, and delete all checkpoints except ``keep``; with None, delete none."""
        for domain in (name, _HELPER_PREFIX + name):
            await check_responding(self._link, self._pools, domain)
        await self._act(functools.partial(_close, name=name, keep=keep))
        try:
            async with asyncio.timeout(CLOSE_LIMIT_S):
                while await self._is_open(name):  # noqa: ASYNC110 - libvirt's events tell no more
                    await asyncio.sleep(_CLOSE_PERIOD_S)
        except TimeoutError:
            raise HypervisorUnavailable(
                f"libvirt did not close the backup within {CLOSE_LIMIT_S:g} s"
            ) from None

    async def _is_open(self, name: str) -> bool:
        return await self._link.read(
            lambda connection: any(_is_open(domain) for domain in _domains(connection, name))
        )

    async def start_helper(self, prefix: str, name: str, wanted: tuple[WantedDisk, ...]) -> str:
        """Start the helper that opens a stopped domain's disks, and return its name."""
        tops = [(store_of(self._pools, disk.pool), disk.files[-1]) for disk in wanted]
        sources = [await source_of(self._pools, disk) for disk in wanted]

        def free_disks(connection: libvirt.virConnect) -> dict[str, str]:
            known = find_domain(connection, name)
            if known is not None and known.isActive():
                raise HypervisorError("the VM has started meanwhile")
            end_helper(connection, name)
            return {} if known is None else disk_formats(known)

        def start(connection: libvirt.virConnect) -> None:
            disks = helper_disks(wanted, sources, free_disks(connection))
            connection.createXML(helper_xml(prefix + name, disks), libvirt.VIR_DOMAIN_START_PAUSED)

        async with self.starts(name):
            await self._act(free_disks)
            for store, top in tops:
                await store.claim(top)
            await self._act(start)
        return prefix + name

    async def _scratch_pool(self, pool: str) -> str:
        """Return the pool for a disk's scratch file, which libvirt cannot have in Ceph."""
        if pool not in self._pools.ceph:
            return pool
        free_bytes = {}
        for local in self._pools.offered.keys() - self._pools.shared or self._pools.offered:
            with contextlib.suppress(HypervisorError):
                reclaimable = self._pools.space.reclaimable.get(local, 0)
                free_bytes[local] = await self.free_bytes(local) + reclaimable
        if not free_bytes:
            raise HypervisorError(
                f"a backup of a disk in pool {pool!r} needs scratch space in a directory pool, and "
                "none responds on the VM's node"
            )
        return max(sorted(free_bytes), key=free_bytes.__getitem__)

    async def _begin_frozen(
        self, source: BackupSource, begin: Callable[[], Awaitable[None]]
    ) -> bool:
        """Call ``begin``, with the guest's file systems frozen if its guest agent answers.

        Returns whether they were frozen. A guest that cannot be frozen is still backed up.
        """
        entered = False
        if source.generation:
            try:
                async with frozen(self._agents, source.name, source.generation):
                    entered = True
                    await begin()
                return True
            except TimeoutError as error:
                raise HypervisorUnavailable(
                    f"the backup did not start within {FROZEN_LIMIT_S:g} s"
                ) from error
            except GuestSilent as no_answer:
                log.info("%s: not frozen for its backup: %s", source.name, no_answer)
            except HypervisorError as error:
                if entered or isinstance(error, HypervisorUnavailable):
                    raise
                log.warning("%s: not frozen for its backup: %s", source.name, error)
        await begin()
        return False

    def _directory(self, domain: libvirt.virDomain) -> Path:
        """Return libvirt's private directory for a running domain.

        AppArmor lets the domain's QEMU create a socket only there.
        """
        found = next(self._settings.qemu_dir.glob(f"domain-{domain.ID()}-*"), None)
        if found is None:
            raise HypervisorError(
                f"{self._settings.qemu_dir} cannot be read: add the agent's user to QEMU's group "
                "(see novacron-agent doctor)"
            )
        return found

    async def _path(self, file: PoolFile) -> str:
        return str(await self._pools.target(file.pool) / file.name)

    async def free_bytes(self, pool: str) -> int:
        if pool in self._pools.ceph:
            return await self._pools.ceph[pool].free_bytes()
        directory = await self._pools.target(pool)
        return await self._pools.call(
            pool, functools.partial(_free_bytes, pool=pool, directory=directory)
        )

    async def _check_space(self, pools: Iterable[str]) -> None:
        for pool in sorted(pools):
            free_bytes = await self.free_bytes(pool)
            if free_bytes < RESERVE_BYTES:
                raise HypervisorError(
                    f"pool {pool!r} has {free_bytes / GIB:.1f} GiB free, and a backup needs "
                    "scratch space there for blocks that the guest overwrites; "
                    f"{RESERVE_BYTES / GIB:g} GiB must stay free for guests: {FULL_POOL_REMEDY}"
                )

    async def _make_scratch(self, files: Mapping[str, PoolFile], prepared: _Prepared) -> None:
        """Create each disk's scratch file before the backup begins.

        Otherwise libvirt has QEMU create the files. QEMU 7.2 then aborts, killing the guest, if
        anyone queries block statistics at that moment.
        """
        for disk, file in files.items():
            store, key = store_of(self._pools, file.pool), prepared.disks[disk].key
            await store.create(file.name, prepared.sizes_bytes[disk], key=key)
            if key:
                await self._pools.keys.offer(key)

    async def _delete(self, files: Iterable[PoolFile]) -> None:
        by_pool: dict[str, list[str]] = {}
        for file in files:
            by_pool.setdefault(file.pool, []).append(file.name)
        for pool, names in by_pool.items():
            await self._pools.call(
                pool, functools.partial(volumes.delete_volumes, pool=pool, names=names)
            )


def profile_suffix(domain: libvirt.virDomain) -> str:
    """Return the required name suffix of files that QEMU writes for a backup or a capture.

    When one disk's job ends, libvirt drops all these files from the domain's AppArmor profile. The
    Ansible role `agent` lets QEMU reopen files whose names end with the name of its own profile.
    """
    return f".libvirt-{domain.UUIDString()}"


def end_helper(connection: libvirt.virConnect, name: str, only: str = "") -> None:
    """Destroy the helpers that hold a stopped domain's disks; ``only`` selects a name prefix."""
    prefixes = (_HELPER_PREFIX, CAPTURE_HELPER_PREFIX, MERGE_HELPER_PREFIX, LIVE_HELPER_PREFIX)
    for prefix in (only,) if only else prefixes:
        _end_helper(connection, prefix + name)


def _end_helper(connection: libvirt.virConnect, name: str) -> None:
    helper = find_domain(connection, name)
    if helper is None:
        return
    try:
        # QEMU stores its dirty bitmaps only if it exits cleanly.
        helper.destroyFlags(libvirt.VIR_DOMAIN_DESTROY_GRACEFUL)
    except libvirt.libvirtError:
        if find_domain(connection, name) is not None:
            helper.destroy()


def on_domain(
    connection: libvirt.virConnect,
    name: str,
    generation: int,
    function: Callable[[libvirt.virDomain], T],
) -> T:
    """Return ``function(domain)``, after checking the generation; 0 stands for a helper."""
    results: list[T] = []

    def act(domain: libvirt.virDomain) -> None:
        results.append(function(domain))

    if generation:
        act_on(connection, name, generation, act)
        return results[0]
    helper = find_domain(connection, name)
    if helper is None:
        raise HypervisorError("the VM has started meanwhile")
    return function(helper)


def _prepare(domain: libvirt.virDomain, source: BackupSource) -> _Prepared:
    """Find a backup's disks, delete obsolete checkpoints, and choose the incremental disks."""
    if _is_open(domain):  # libvirt began an earlier backup after the agent's call timed out
        domain.abortJob()
    _check_io_threads(domain)
    disks = find_disks(domain, source.disks)
    if any(source.checkpoint in disk.checkpoints for disk in disks.values()):
        # The vault may have read the whole first attempt. Recreating the checkpoint would hide from
        # the next backup what the guest has written since.
        raise HypervisorError("this backup was already started")
    if source.checkpoint:
        keep = {source.base, *source.keep}
        checkpoints.delete_all_but(domain, checkpoints.read_disks(domain), keep)
    sizes_bytes = {name: int(domain.blockInfo(disk.target)[0]) for name, disk in disks.items()}
    if not source.base:
        return _Prepared(disks=disks, sizes_bytes=sizes_bytes, incremental=frozenset(), full={})
    full = record_base(domain, disks, source.base)
    incremental = frozenset(disks.keys() - full.keys())
    return _Prepared(disks=disks, sizes_bytes=sizes_bytes, incremental=incremental, full=full)


def _check_io_threads(domain: libvirt.virDomain) -> None:
    """Raise HypervisorError if a backup would crash QEMU; only adopted VMs have I/O threads."""
    root = parse_xml(xml_of(domain))
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    has_io_thread = root.find("./devices/*/driver[@iothread]") is not None
    if has_io_thread and qemu_version(domain).startswith("7."):
        raise HypervisorError(
            "the guest's disks have an I/O thread, with which QEMU 7 crashes at the end of a "
            "backup: back the VM up while it is stopped, or remove iothread from its domain "
            "(virsh edit), and stop and start the VM"
        )


def find_disks(domain: libvirt.virDomain, wanted: Iterable[WantedDisk]) -> dict[str, LiveDisk]:
    """Return a domain's disks by their names in the spec. Raises PoolAtWork."""
    if is_stuck(domain):
        raise HypervisorError(STUCK)
    check_tracked(domain)
    live = {(*disk.below, disk.file): disk for disk in checkpoints.read_disks(domain)}
    disks = {}
    for wanted_disk in wanted:
        found = live.get(chain_of_disk(wanted_disk, live))
        if found is None:
            raise HypervisorError(f"the guest does not have its disk {wanted_disk.name!r}")
        if domain.blockJobInfo(found.target, 0):
            raise PoolAtWork(f"files of disk {wanted_disk.name!r} are being merged or copied")
        disks[wanted_disk.name] = found
    return disks


def record_base(
    domain: libvirt.virDomain, disks: Mapping[str, LiveDisk], base: str
) -> dict[str, str]:
    """Register the checkpoint ``base`` with libvirt for the disks whose bitmap is intact.

    Returns, for each other disk, why it needs a full backup.
    """
    full = {name: reason for name, disk in disks.items() if (reason := _why_full(disk, base))}
    candidates = {disk.target: name for name, disk in disks.items() if name not in full}
    intact = checkpoints.record(domain, base, tuple(candidates)) if candidates else ()
    return full | {name: _BROKEN for target, name in candidates.items() if target not in intact}


def _why_full(disk: LiveDisk, base: str) -> str:
    """Return why a disk's changes since ``base`` are unknown; empty if its bitmap seems intact."""
    if not disk.supports_bitmaps:
        return _BITMAPS_UNSUPPORTED
    is_intact = disk.checkpoints.get(base)
    if is_intact is None:
        return _NO_BITMAP
    if base in disk.outgrown:
        return _GROWN
    return "" if is_intact else _BROKEN


def _begin(domain: libvirt.virDomain, backup: str, checkpoint: str | None) -> None:
    domain.backupBegin(backup, checkpoint, libvirt.VIR_DOMAIN_BACKUP_BEGIN_REUSE_EXTERNAL)


def _backup_xml(
    prepared: _Prepared, socket: str, scratch_paths: Mapping[str, str], base: str
) -> str:
    root = etree.Element("domainbackup", mode="pull")
    etree.SubElement(root, "server", transport="unix", socket=socket)
    disks = etree.SubElement(root, "disks")
    for name, found in prepared.disks.items():
        disk = etree.SubElement(disks, "disk", name=found.target, backup="yes", type="file")
        disk.set("exportname", name)
        if name in prepared.incremental:
            disk.set("backupmode", "incremental")
            disk.set("incremental", base)
            disk.set("exportbitmap", _BITMAP)
        else:
            disk.set("backupmode", "full")
        with_key(etree.SubElement(disk, "scratch", file=scratch_paths[name]), found.key)
    return str(etree.tostring(root, encoding="unicode"))


def new_checkpoint(disks: Iterable[LiveDisk], name: str) -> str | None:
    """Return the XML of a new checkpoint; None without a name, or if no disk supports bitmaps."""
    targets = [disk.target for disk in disks if disk.supports_bitmaps]
    return checkpoints.checkpoint_xml(name, targets) if name and targets else None


def _close(connection: libvirt.virConnect, name: str, keep: Collection[str] | None) -> None:
    for domain in _domains(connection, name):
        if _is_open(domain):
            domain.abortJob()
        if keep is None:
            checkpoints.forget_records(domain)
        else:
            checkpoints.delete_all_but(domain, checkpoints.read_disks(domain), keep)
    end_helper(connection, name, _HELPER_PREFIX)


def _domains(connection: libvirt.virConnect, name: str) -> Iterator[libvirt.virDomain]:
    """Yield the running domains that have a VM's disks: its own, or a helper."""
    own, helper = find_domain(connection, name), find_domain(connection, _HELPER_PREFIX + name)
    if own is not None and own.isActive() and metadata_of(own) is not None:
        yield own
    if helper is not None:
        yield helper


def _is_open(domain: libvirt.virDomain) -> bool:
    """Return whether a backup of NovaCron's is open; other tools' are theirs."""
    root = backup_job(domain)
    server = None if root is None else root.find("./server")
    return server is not None and Path(server.get("socket", "")).name == _SOCKET_NAME


def _leftovers(connection: libvirt.virConnect) -> Iterator[str]:
    """Yield the domains of which an earlier agent has begun a backup."""
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        name = domain.name()
        if name.startswith(_HELPER_PREFIX):
            yield name.removeprefix(_HELPER_PREFIX)
        elif is_internal(name) or metadata_of(domain) is None:
            continue
        elif _is_open(domain) or checkpoints.has_records(domain):
            yield name


def _free_bytes(connection: libvirt.virConnect, pool: str, directory: Path) -> int:
    """Return the free space of a pool, without reading all its files where possible."""
    try:
        found = os.statvfs(directory)
    except OSError:  # the agent may lack access to the directory
        return volumes.free_bytes(connection, pool)
    return found.f_bavail * found.f_frsize
