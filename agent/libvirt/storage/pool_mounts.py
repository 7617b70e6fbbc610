"""Notices that the file system of a storage pool is not mounted, and finds its servers.

The pool's directory is empty then: its disks look lost, and new ones would lie below the mount
point, where the next mount hides them. So the agent remembers which pools had a file system of
their own, and works in such a pool only while it has one. A directory with files in it counts as
moved on purpose.
"""

from __future__ import annotations

import logging
import os
import re
from pathlib import Path

import libvirt
import msgspec

from agent.libvirt.storage import volumes
from agent.libvirt.storage.direct_io import MOUNTS, mount_of
from shared.errors import PoolSilent
from shared.runtime import durable_files

_ROOT = Path("/")
_MODE = 0o600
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
        is_mounted = self._is_mounted(directory)
        if is_mounted is None:
            return
        expected = self._mounted.get(name) == str(directory)
        if is_mounted == expected:
            return
        if not is_mounted and not _has_files(connection, name):
            raise PoolSilent(
                f"the file system of storage pool {name!r} is not mounted at {directory}: mount "
                "it; if the directory itself should hold the pool, put a file into it"
            )
        if is_mounted:
            self._mounted[name] = str(directory)
        else:
            del self._mounted[name]
        self._write()

    def is_mounted(self, name: str, directory: Path | None) -> bool:
        """Return whether a pool had a file system of its own at its last ``check``."""
        return self._mounted.get(name) == str(directory)

    def forget(self, name: str) -> None:
        if self._mounted.pop(name, None) is not None:
            self._write()

    def _is_mounted(self, directory: Path) -> bool | None:
        """Return whether a directory is on another file system than ``/``; None if unknown."""
        try:
            return directory.stat().st_dev != self._root.stat().st_dev
        except OSError:
            return None  # libvirt says what is wrong with the directory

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
