"""Runs calls on storage pools: one at a time for each pool, and none blocks another pool's.

libvirt refuses to refresh a pool while it creates a volume in it. And storage that does not answer
blocks every caller, libvirtd's threads included, until it is back: then further calls on that pool
fail at once, and everything that does not need it continues.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
from collections.abc import Iterable, Mapping
from concurrent.futures import wait
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import libvirt
from msgspec import Struct
from msgspec.structs import replace

from agent.hypervisor.disk_names import ceph_directory
from agent.hypervisor.pool_space import PoolSpace
from agent.libvirt.connection import CALL_TIMEOUT_S, LibvirtLink
from agent.libvirt.connection_pool import ConnectionPool, LibvirtCall
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import directory_pools, volumes
from agent.libvirt.storage.direct_io import file_system_of, takes_direct_io
from agent.libvirt.storage.key_secrets import LibvirtKeys
from agent.libvirt.storage.pool_check import write_fault
from agent.libvirt.storage.pool_mounts import PoolMounts, servers_of
from agent.libvirt.storage.streams import flushing
from shared.errors import HypervisorError, HypervisorUnavailable, PoolAtWork, PoolSilent
from shared.messages.pools import DesiredPool
from shared.parts.inventory import PoolFacts
from shared.runtime.timeouts import TIMEOUT_FACTOR

if TYPE_CHECKING:
    from agent.libvirt.storage.ceph_pool import CephPool

T = TypeVar("T")

# Creating, deleting or reading volumes takes well below a second, on a busy disk a few.
UNRESPONSIVE_AFTER_S = 10.0 * TIMEOUT_FACTOR
# The agent's first message to a new leader waits for the pools' facts, and so does its first call.
GREETING_WAIT_S = 3.0
# Not stretched on slow machines: the greeting has a fixed time limit.
FIRST_FACTS_WAIT_S = 10.0

_TRIALS = "(new)"

_log = logging.getLogger("agent.libvirt.pools")


class _Pool(Struct, frozen=True):
    """A storage pool; the holder of ``lock`` may use its ``connections``, which have one thread."""

    name: str
    connections: ConnectionPool
    lock: asyncio.Lock


class LibvirtPools:
    """``offered`` has the node's directory pools for disks, configured and recorded, and whether
    each is shared. ``ceph`` has its Ceph pools, which libvirt does not know and which take no
    ``call``. ``faults`` say why a pool could not be used when its facts were read last.
    """

    def __init__(self, link: LibvirtLink, settings: LibvirtSettings) -> None:
        self.faults: dict[str, str] = {}
        self.ceph: Mapping[str, CephPool] = {}
        self.space = PoolSpace()
        self.keys = LibvirtKeys(link)
        self.files_socket = settings.files_socket
        self._link = link
        self._settings = settings
        self._mounts = PoolMounts(settings.mounts_file)
        self._targets = settings.pool_targets()
        self._configured = {name: name in settings.shared_pools for name in settings.pools}
        self._recorded: dict[str, DesiredPool] = {}
        self.offered: Mapping[str, bool] = self._configured
        self._pools = {name: self._new_pool(name) for name in self._targets}
        self._all = _Pool("(any)", link.add_connection_pool("pools", 1), asyncio.Lock())
        self._last_facts: dict[str, PoolFacts] = {}
        self._directories: dict[str, Path] = {}
        self._file_systems: dict[str, str] = {}
        self._linked: dict[str, bool] = {}
        # Pools that have taken a new volume, and in which nothing has failed since.
        self._writable: set[str] = set()
        self._write_faults: dict[str, str] = {}

    @property
    def shared(self) -> frozenset[str]:
        return frozenset(name for name, is_shared in self.offered.items() if is_shared).union(
            self.ceph
        )

    def configured(self) -> dict[str, str]:
        """Return the directories of the pools in the node's configuration."""
        directories = self._targets | self._directories
        return {name: str(directories[name]) for name in self._configured}

    def directory_of(self, pool: str) -> Path | None:
        """Return a pool's directory without a call, so also if the pool has never answered."""
        recorded = self._recorded.get(pool)
        configured = self._targets.get(pool) if recorded is None else Path(recorded.directory)
        return self._directories.get(pool, configured)

    def configure(self, pools: Iterable[DesiredPool]) -> None:
        """Offer these recorded pools too; libvirt learns of each with its first call.

        A pool of the node's configuration takes precedence over a record of the same name.
        """
        before = self._recorded
        self._recorded = {pool.name: pool for pool in pools if pool.name not in self._targets}
        for name in self._recorded.keys() - self._pools.keys():
            self._pools[name] = self._new_pool(name)
        self.offered = self._configured | {
            name: pool.shared for name, pool in self._recorded.items()
        }
        for name in before.keys() | self._recorded.keys():
            old, new = before.get(name), self._recorded.get(name)
            if old and new and (old.directory, old.shared) == (new.directory, new.shared):
                continue
            for known in (self._directories, self._last_facts, self._write_faults, self.faults):
                known.pop(name, None)
            self._writable.discard(name)
            if new is None:
                self._mounts.forget(name)
                remove = functools.partial(directory_pools.remove, name=name)
                self._pools[name].connections.submit(remove)

    def _new_pool(self, name: str) -> _Pool:
        return _Pool(name, self._link.add_connection_pool(f"pool-{name}", 1), asyncio.Lock())

    def ensure(self) -> None:
        """Create and start each missing pool; blocks, but not for a pool that does not answer.

        A node without one of its pools still has guests to manage, so a failure is only logged,
        once.
        """
        self._directories = {}  # a pool may have moved while libvirtd was away
        submitted = {}
        for name in self.offered.keys() | self._targets.keys():
            connections = self._pools[name].connections
            if connections.busy_s() < UNRESPONSIVE_AFTER_S:
                ensure = functools.partial(self._ensure, name=name)
                submitted[connections.submit(ensure)] = name
        ended, late = wait(submitted, timeout=GREETING_WAIT_S)
        for each in ended:
            error = each.exception()
            if error is not None:
                _log.warning("pool %s is not usable: %s", submitted[each], error)
        for each in late:
            _log.warning(
                "pool %s does not respond: VMs that do not use it are not affected", submitted[each]
            )

    def _ensure(self, connection: libvirt.virConnect, name: str) -> Path:
        if (recorded := self._recorded.get(name)) is not None:
            directory_pools.ensure(connection, self._settings, recorded)
        elif name in self._targets:
            volumes.ensure_pool(connection, name, self._targets[name])
        return self._locate(connection, name)

    def _locate(self, connection: libvirt.virConnect, name: str) -> Path:
        directory = volumes.pool_target(connection, name)
        self._file_systems[name] = file_system_of(directory)
        self._directories[name] = directory
        self._linked[name] = name in self._recorded and directory_pools.is_behind_link(
            self._settings, directory
        )
        return directory

    def has_linked_pool(self) -> bool:
        """Return whether a symbolic link lies between a recorded pool and its root."""
        return any(self._linked.get(name) for name in self._recorded)

    async def call(self, pool: str, function: LibvirtCall[T]) -> T:
        """Run ``function``, which uses one pool, in a thread.

        Raises PoolSilent if its storage does not answer, or its file system is not mounted.
        """

        def mounted(connection: libvirt.virConnect) -> T:
            directory = self._directories.get(pool)
            if directory is None and pool in self._recorded:
                directory = self._ensure(connection, pool)
            if directory is not None:
                self._mounts.check(connection, pool, directory)
            return function(connection)

        try:
            return await self._call(self._pools.get(pool, self._all), mounted)
        except HypervisorError:
            self._writable.discard(pool)
            raise

    async def flush(self, pool: str, volume: str) -> None:
        """Make a volume survive a power loss. Raises NotFlushed and PoolSilent."""
        if pool in self.ceph:
            return  # An image is flushed when its writer closes it.
        path = str(await self.target(pool) / volume)

        def flush(_: libvirt.virConnect) -> None:
            with flushing(self.files_socket) as flush_file:
                flush_file(path)

        await self.call(pool, flush)

    async def call_apart(self, pool: str, function: LibvirtCall[T]) -> T:
        """Run ``function``, which tries a new pool, without delaying calls on existing pools."""
        if _TRIALS not in self._pools:
            self._pools[_TRIALS] = self._new_pool(_TRIALS)
        return await self._call(replace(self._pools[_TRIALS], name=pool), function)

    async def ask_all(self, function: LibvirtCall[T]) -> T:
        """Run ``function``, which uses all of libvirt's pools, in a thread. Raises PoolSilent."""
        return await self._call(self._all, function)

    async def target(self, pool: str) -> Path:
        """Return the directory that holds a pool's volumes."""
        if pool in self.ceph:
            return Path(ceph_directory(pool))
        return await self.call(pool, functools.partial(self._locate, name=pool))

    def file_system(self, pool: str) -> str:
        """Return the type of a pool's file system, as of the last call of ``target``."""
        return "" if pool in self.ceph else self._file_systems[pool]

    def takes_direct_io(self, pool: str, image_pool: str) -> bool:
        """Return whether disks in a pool use direct I/O, as of the last call of ``target``."""
        if pool in self.ceph:
            return True  # which turns the cache of librbd off
        return takes_direct_io(self._file_systems[pool], self._file_systems.get(image_pool))

    async def directories(self, needed: Iterable[str]) -> dict[str, Path]:
        """Return the directories of the node's pools.

        Pools that have not answered yet are left out, unless they are ``needed``. Raises
        PoolSilent.
        """
        for pool in needed:
            if pool not in self._directories:
                await self.target(pool)
        return self._directories | {pool: Path(ceph_directory(pool)) for pool in self.ceph}

    async def facts(self) -> tuple[PoolFacts, ...]:
        """Return the facts of the offered pools, by name.

        A local pool that was never read is left out. A shared pool is always listed, or the
        control plane would take its disks for local ones.
        """
        offered = sorted({**self.offered, **dict.fromkeys(self.ceph, True)}.items())
        found = await asyncio.gather(*(self._facts(name, shared) for name, shared in offered))
        self.faults = {name: why for name, why in self.faults.items() if name in dict(offered)}
        return tuple(
            facts
            or PoolFacts(name=name, capacity_gib=0.0, free_gib=0.0, shared=True, unavailable=True)
            for (name, shared), facts in zip(offered, found, strict=True)
            if facts or shared
        )

    async def _facts(self, name: str, shared: bool) -> PoolFacts | None:
        def read(connection: libvirt.virConnect) -> PoolFacts | None:
            found, directory = self._read(connection, name, shared=shared), self.directory_of(name)
            if found is None or directory is None:
                return found
            filesystem = volumes.filesystem_of(directory) if self.space.reclaimable else ""
            return replace(found, servers=servers_of(directory), filesystem=filesystem)

        # The first report waits longer: without it, no VM that needs the pool could be placed here.
        wait_s = GREETING_WAIT_S if name in self._last_facts else FIRST_FACTS_WAIT_S
        try:
            async with asyncio.timeout(wait_s):
                ceph = self.ceph.get(name)
                facts = await (self.call(name, read) if ceph is None else ceph.facts())
        except TimeoutError:
            return self._last_facts.get(name)  # a short delay may just mean a busy pool
        except PoolSilent as error:
            self.faults[name] = str(error)
            known = self._last_facts.get(name)
            return None if known is None else replace(known, free_gib=0.0, unavailable=True)
        self.faults.pop(name, None)
        if facts is None:
            return None
        facts = replace(facts, mounted=self._mounts.is_mounted(name, self._directories.get(name)))
        if fault := self._write_faults.get(name):
            # Calls are still made: guests may use the disks that the pool has.
            self.faults[name], facts = fault, replace(facts, free_gib=0.0)
        self._last_facts[name] = facts
        return facts

    def _read(self, connection: libvirt.virConnect, name: str, *, shared: bool) -> PoolFacts | None:
        """Return a pool's facts, after a check that it takes new disks unless that is known."""
        facts = volumes.read_pool(connection, name, shared=shared)
        if facts is None or name in self._writable:
            return facts
        with contextlib.suppress(PoolAtWork):  # the last result stays, until the next check
            fault = write_fault(connection, name)
            if not fault:
                self._writable.add(name)
            elif fault != self._write_faults.get(name):
                _log.error("%s", fault)
            self._write_faults[name] = fault
        # The check has started a pool that was stopped.
        return volumes.read_pool(connection, name, shared=shared)

    async def _call(self, pool: _Pool, function: LibvirtCall[T]) -> T:
        await self._acquire(pool)
        try:
            return await self._link.call(pool.connections, function, CALL_TIMEOUT_S)
        except HypervisorUnavailable as error:
            if pool.connections.busy_s() < CALL_TIMEOUT_S:
                raise
            raise _unresponsive_error(pool) from error
        finally:
            pool.lock.release()

    async def _acquire(self, pool: _Pool) -> None:
        """Wait for the pool's lock, as long as the pool answers other callers."""
        while True:
            if pool.connections.busy_s() > UNRESPONSIVE_AFTER_S:
                raise _unresponsive_error(pool)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(UNRESPONSIVE_AFTER_S):
                    await pool.lock.acquire()
                    return


def _unresponsive_error(pool: _Pool) -> PoolSilent:
    return PoolSilent(
        f"storage pool {pool.name!r} does not respond: check on the node whether its files can be "
        "read"
    )
