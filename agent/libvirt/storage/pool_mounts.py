"""Notices that the file system of a storage pool is not mounted, and finds its servers.

The pool's directory is empty then: its disks look lost, and new ones would lie below the mount
point, where the next mount hides them. So the agent remembers how many mounts led to each
pool's directory, and works in the pool only while there are as many. A directory with files in it
counts as moved on purpose.
"""

from __future__ import annotations

import logging
import os
import re
from itertools import pairwise
from pathlib import Path

import libvirt
import msgspec

from agent.libvirt.storage import volumes
from agent.libvirt.storage.direct_io import MOUNTS, mount_of
from shared.errors import PoolSilent
from shared.runtime import durable_files

_ROOT = Path("/")
_MODE = 0o600
# With a pool's name, the key of its number of mounts if that is over 1, as below a mounted /var.
_COUNT = "/mounts"
# The kernel lists resolved addresses: NFS and SMB as options, CephFS as an option or in the source.
_SERVER_OPTIONS = re.compile(r"(?:^|,)(?:addr|mountaddr|mon_addr)=([^,]*)")
_IPV4 = re.compile(r"(?<![\w.-])[0-9]{1,3}(?:\.[0-9]{1,3}){3}(?![\w.-])")
_log = logging.getLogger("agent.libvirt.pool_mounts")


class PoolMounts:
    """``file`` keeps the directories of the pools that were mounted; None keeps them in memory."""

    def __init__(self, file: Path | None = None, root: Path = _ROOT) -> None:
        self._file = file
        self._root = root
        self._mounted = {} if file is None else _read(file)

    def check(self, connection: libvirt.virConnect, name: str, directory: Path) -> None:
        """Raise PoolSilent if the pool's file system was mounted earlier, and is not now."""
        count, noted = self._count_mounts(directory), self._mounted.get(name + _COUNT, "")
        expected = (int(noted) if noted.isdecimal() else 1) * self.is_mounted(name, directory)
        if count is None or count == expected:
            return
        if count < expected and not _has_files(connection, name):
            raise PoolSilent(
                f"the file system of storage pool {name!r} is not mounted at {directory}: mount "
                "it; if the directory itself should hold the pool, put a file into it"
            )
        self._mounted.pop(name + _COUNT, None)
        if count > 1:
            self._mounted[name + _COUNT] = str(count)
        if count:
            self._mounted[name] = str(directory)
        else:
            del self._mounted[name]
        self._write()

    def is_mounted(self, name: str, directory: Path | None) -> bool:
        """Return whether a pool had a file system of its own at its last ``check``."""
        return self._mounted.get(name) == str(directory)

    def forget(self, name: str) -> None:
        self._mounted.pop(name + _COUNT, None)
        if self._mounted.pop(name, None) is not None:
            self._write()

    def _count_mounts(self, directory: Path) -> int | None:
        """Return how often the file system changes from ``/`` to a directory; None if unknown."""
        try:
            real = Path(os.path.realpath(directory, strict=True))
            devices = [path.stat().st_dev for path in (real, *real.parents, self._root)]
        except OSError:
            return None  # libvirt says what is wrong with the directory
        return sum(lower != upper for lower, upper in pairwise(devices))

    def _write(self) -> None:
        if self._file is None:
            return
        try:
            durable_files.replace(self._file, msgspec.json.encode(self._mounted), _MODE)
        except OSError as error:
            _log.warning("cannot record which pools are mounted: %s", error)


def servers_of(directory: Path, mounts: Path = MOUNTS) -> tuple[str, ...]:
    """Return the IPv4 addresses of a directory's file servers. Blocks while they do not answer."""
    _, source, options = mount_of(directory, mounts)
    hosts = source.partition(":/")[0] if ":/" in source else ""
    return tuple(sorted({*_IPV4.findall(" ".join((hosts, *_SERVER_OPTIONS.findall(options))))}))


def _read(file: Path) -> dict[str, str]:
    try:
        return msgspec.json.decode(file.read_bytes(), type=dict[str, str])
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.DecodeError) as error:
        _log.warning("recreating %s: %s", os.fspath(file), error)
        return {}


def _has_files(connection: libvirt.virConnect, name: str) -> bool:
    pool = volumes.find_pool(connection, name)
    volumes.refresh(pool)
    return bool(pool.numOfVolumes())
