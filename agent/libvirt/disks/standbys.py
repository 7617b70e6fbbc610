"""Implements the port ``StandbyDisks`` over libvirt: captures are backups in its push mode.

A stopped VM has no QEMU, so a helper domain opens its disks, as for a backup.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import TypeVar

import libvirt
from lxml import etree

from agent.hypervisor.standbys import (
    CHECKPOINT_PREFIX,
    FOREIGN_CHECKPOINT_PREFIX,
    NO_BASE,
    CaptureProgress,
    CaptureSource,
    DiskNeed,
    checkpoint_of,
)
from agent.libvirt.connection import CALL_TIMEOUT_S, LibvirtLink
from agent.libvirt.connection_pool import LibvirtCall
from agent.libvirt.disks import backups, offline_merges
from agent.libvirt.disks.backups import CAPTURE_HELPER_PREFIX, LibvirtBackups
from agent.libvirt.disks.capture_jobs import is_captured
from agent.libvirt.domains.internal import is_internal
from agent.libvirt.domains.lifecycle import find_domain, metadata_of
from agent.libvirt.storage import checkpoints
from agent.libvirt.storage.ceph_guard import check_responding
from agent.libvirt.storage.checkpoints import LiveDisk
from agent.libvirt.storage.disk_domains import end_leftover
from agent.libvirt.storage.file_claims import Use
from agent.libvirt.storage.file_users import FileUsers
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.stores import store_of
from agent.libvirt.xml.disk_source import with_key
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.standby_orders import CapturedDisk
from shared.parts.attachments import PoolFile

T = TypeVar("T")

log = logging.getLogger("agent.libvirt.standbys")

# A capture may have to wait for a QEMU that hangs, and must hold up nothing else meanwhile.
CALLS_AT_ONCE_MAX = 3
_CLOSE_PERIOD_S = 0.02
_NOT_RUNNING = (libvirt.VIR_ERR_NO_DOMAIN, libvirt.VIR_ERR_OPERATION_INVALID)
_LAST_JOB = libvirt.VIR_DOMAIN_JOB_STATS_COMPLETED


class LibvirtStandbys:
    def __init__(
        self,
        link: LibvirtLink,
        pools: LibvirtPools,
        backups: LibvirtBackups,
        users: FileUsers,
    ) -> None:
        self._link = link
        self._connections = link.add_connection_pool("capture", CALLS_AT_ONCE_MAX)
        self._pools = pools
        self._backups = backups
        self._users = users

    @property
    def pools(self) -> Mapping[str, bool]:
        return self._pools.offered

    async def prepare_capture(self, source: CaptureSource) -> Mapping[str, DiskNeed]:
        if not source.generation:
            await self._backups.start_helper(CAPTURE_HELPER_PREFIX, source.name, source.disks)
        in_ceph = {  # QEMU does not tell the space that RBD images take
            disk.name: await self._pools.ceph[disk.pool].used_bytes(disk.files[-1])
            for disk in source.disks
            if disk.pool in self._pools.ceph
        }
        return await self._on(source, partial(_prepare, source=source, used_bytes=in_ceph))

    async def begin_capture(self, source: CaptureSource, files: tuple[CapturedDisk, ...]) -> None:
        disks = await self._on(source, partial(backups.find_disks, wanted=source.disks))
        paths = {}
        for file in files:
            pool, name = file.file.pool, file.file.name
            store, disk = store_of(self._pools, pool), disks[file.disk]
            await store.create(name, disk.size_bytes, key=disk.key)
            paths[file.disk] = (await store.source(name)).path
        changes = {file.disk for file in files if not file.why_whole}
        await self._on(
            source, partial(_begin, source=source, disks=disks, paths=paths, changes=changes)
        )

    async def capture_progress(self, source: CaptureSource) -> CaptureProgress:
        return await self._on(source, _progress)

    async def end_capture(self, name: str) -> None:
        try:
            async with asyncio.timeout(backups.CLOSE_LIMIT_S):
                while await self._act(partial(_end, name=name)):  # noqa: ASYNC110 - no event tells
                    await asyncio.sleep(_CLOSE_PERIOD_S)
        except TimeoutError:
            raise HypervisorUnavailable(
                f"libvirt did not close the capture within {backups.CLOSE_LIMIT_S:g} s"
            ) from None

    async def keep_checkpoints(
        self, name: str, copies: Collection[str], *, foreign: bool = False
    ) -> None:
        def keep(connection: libvirt.virConnect) -> None:
            domain = _running(connection, name)
            if domain is not None:
                _delete_all_but(domain, copies, foreign=foreign)

        await check_responding(self._link, self._pools, name)
        await self._act(keep)

    async def end_leftovers(self) -> None:
        for name in await self._link.read(lambda connection: sorted({*_leftovers(connection)})):
            log.warning("%s: aborting a capture from before the agent's restart", name)
            await self.end_capture(name)
        await self._link.act(offline_merges.end_leftovers)

    async def free_bytes(self, pool: str) -> int:
        return await self._backups.free_bytes(pool)

    async def other_uses(self, files: Collection[PoolFile]) -> tuple[str, ...]:
        found = await self._users.find(files, "", all_pools=False)
        return tuple(
            f"volume {file.name!r} in pool {file.pool!r}: {why.reason}"
            for file, why in found.items()
            if why.use >= Use.LIKELY
        )

    async def merge(self, pool: str, lower: str, upper: str, over: str) -> None:
        await offline_merges.merge(self._link, self._pools, pool, lower, upper, over)

    async def end_merge(self, lower: PoolFile) -> None:
        await self._link.act(partial(end_leftover, name=offline_merges.helper_name(lower)))

    async def _act(self, function: LibvirtCall[T]) -> T:
        return await self._link.call(self._connections, function, CALL_TIMEOUT_S)

    async def _on(self, source: CaptureSource, function: Callable[[libvirt.virDomain], T]) -> T:
        name = source.name if source.generation else CAPTURE_HELPER_PREFIX + source.name
        await check_responding(self._link, self._pools, name)
        return await self._act(
            partial(backups.on_domain, name=name, generation=source.generation, function=function)
        )


def _prepare(
    domain: libvirt.virDomain, source: CaptureSource, used_bytes: Mapping[str, int]
) -> dict[str, DiskNeed]:
    disks, base = backups.find_disks(domain, source.disks), checkpoint_of(source.base)
    if any(checkpoint_of(source.copy) in disk.checkpoints for disk in disks.values()):
        # The standby's node may have the files of that capture. A new checkpoint of this name would
        # hide from the next one what the guest has written since.
        raise HypervisorError("this capture was already started")
    _delete_all_but(domain, (source.base,), foreign=source.foreign)
    checkpoints.delete_temporary(domain, disks.values())
    based = {name: disk for name, disk in disks.items() if name in source.based}
    try:
        why_whole = backups.record_base(domain, based, base)
    finally:
        checkpoints.forget_records(domain)
    needs, suffix = {}, backups.profile_suffix(domain)
    for name, disk in disks.items():
        why = why_whole.get(name, "") if name in based else NO_BASE
        # A guest that discards all its free space dirties many blocks, which need no storage.
        changed_bytes = disk.size_bytes if why else disk.changed_bytes[base]
        needed_bytes = min(changed_bytes, used_bytes.get(name, disk.allocated_bytes))
        needs[name] = DiskNeed(needed_bytes=needed_bytes, why_whole=why, suffix=suffix)
    return needs


def _delete_all_but(domain: libvirt.virDomain, copies: Collection[str], *, foreign: bool) -> None:
    keep = {checkpoint_of(copy) for copy in copies}
    kind = FOREIGN_CHECKPOINT_PREFIX if foreign else CHECKPOINT_PREFIX
    checkpoints.delete_all_but(domain, checkpoints.read_disks(domain), keep, kind)


def _begin(
    domain: libvirt.virDomain,
    source: CaptureSource,
    disks: Mapping[str, LiveDisk],
    paths: Mapping[str, str],
    changes: Collection[str],
) -> None:
    base = checkpoint_of(source.base)
    root = etree.Element("domainbackup", mode="push")
    listed = etree.SubElement(root, "disks")
    for name, found in disks.items():
        disk = etree.SubElement(listed, "disk", name=found.target, backup="yes", type="file")
        disk.set("backupmode", "incremental" if name in changes else "full")
        if name in changes:
            disk.set("incremental", base)
        etree.SubElement(disk, "driver", type="qcow2")
        with_key(etree.SubElement(disk, "target", file=paths[name]), found.key)
    try:
        if backups.record_base(domain, {name: disks[name] for name in changes}, base):
            raise HypervisorError("the dirty bitmaps of its disks were just lost")
        domain.jobStats(_LAST_JOB)  # libvirt then forgets the outcome of an earlier job
        domain.backupBegin(
            etree.tostring(root, encoding="unicode"),
            backups.new_checkpoint(disks.values(), checkpoint_of(source.copy)),
            libvirt.VIR_DOMAIN_BACKUP_BEGIN_REUSE_EXTERNAL,
        )
    finally:
        checkpoints.forget_records(domain)


def _progress(domain: libvirt.virDomain) -> CaptureProgress:
    is_over = not is_captured(domain)
    stats = domain.jobStats(
        _LAST_JOB | libvirt.VIR_DOMAIN_JOB_STATS_KEEP_COMPLETED if is_over else 0
    )
    if is_over:
        is_backup = stats.get("operation") == libvirt.VIR_DOMAIN_JOB_OPERATION_BACKUP
        if not is_backup or stats["type"] != libvirt.VIR_DOMAIN_JOB_COMPLETED:
            why = (
                stats.get("errmsg") or "libvirtd has restarted, or another tool has aborted the job"
            )
            raise HypervisorError(f"QEMU has not written all of the disks: {why}")
        # libvirt tells of the end before QEMU has closed the files, and asks QEMU only after that.
        checkpoints.read_disks(domain)
    return CaptureProgress(
        done_bytes=int(stats.get("disk_processed", 0)),
        total_bytes=int(stats.get("disk_total", 0)),
        is_complete=is_over,
    )


def _end(connection: libvirt.virConnect, name: str) -> bool:
    """Take a step towards the end of a capture; return whether another is needed."""
    backups.end_helper(connection, name, CAPTURE_HELPER_PREFIX)
    domain = _running(connection, name)
    if domain is None or not is_captured(domain):
        return False
    with _unless_ended():
        domain.abortJob()
    return True


@contextlib.contextmanager
def _unless_ended() -> Iterator[None]:
    try:
        yield
    except libvirt.libvirtError as error:
        if error.get_error_code() not in _NOT_RUNNING:
            raise


def _running(connection: libvirt.virConnect, name: str) -> libvirt.virDomain | None:
    domain = find_domain(connection, name)
    is_ours = domain is not None and domain.isActive() and metadata_of(domain) is not None
    return domain if is_ours else None


def _leftovers(connection: libvirt.virConnect) -> Iterator[str]:
    """Yield the domains of which an earlier agent has begun a capture."""
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        name = domain.name()
        if name.startswith(CAPTURE_HELPER_PREFIX):
            yield name.removeprefix(CAPTURE_HELPER_PREFIX)
        elif not is_internal(name) and metadata_of(domain) is not None and is_captured(domain):
            yield name
