"""Resolves paths on this node through links, mounts and loop devices.

The agent has no privileges, and its own view of some directories, so a path can stay unknown.
Storage that does not answer blocks every reader. So each directory is read in its own thread, which
is abandoned in that case.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import stat
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from msgspec import Struct

from agent.libvirt.storage.qcow2_header import HEAD_BYTES, backing_file
from shared.errors import HypervisorError
from shared.runtime.timeouts import TIMEOUT_FACTOR

# Reading a file's status takes microseconds; on a busy disk or over a network, a fraction of a
# second.
CHECK_LIMIT_S = 3.0 * TIMEOUT_FACTOR
# More would only queue on the disks.
DIRECTORIES_AT_ONCE_MAX = 32
_DEVICES = "/dev"
# systemd gives the agent private, empty versions of these.
_PRIVATE = frozenset({_DEVICES, "/tmp", "/var/tmp"})
# The first bytes of VMware, QED and Hyper-V files.
_OTHER_FORMATS = (b"KDMV", b"COWD", b"# Disk DescriptorFile", b"QED\0", b"vhdxfile", b"conectix")
_SYSFS_BLOCK = Path("/sys/class/block")
_UDEV_DATA = Path("/run/udev/data")


class ResolvedFile(Struct, frozen=True):
    """The file that a path leads to. ``path`` has its links resolved, as far as the agent can see.

    ``inode`` is the file's device and inode number, or -1 and a block device's own number; None if
    the agent may not read it. ``missing``: the file does not exist.
    """

    path: str
    inode: tuple[int, int] | None = None
    missing: bool = False

    @property
    def is_known(self) -> bool:
        return self.missing or self.inode is not None

    @property
    def identity(self) -> object:
        """Return a value that is equal for two names of one file, as far as that is known."""
        return self.path if self.inode is None else self.inode

    def is_same(self, other: ResolvedFile) -> bool:
        """Return whether both are known to be one file."""
        return self.identity == other.identity or self.path == other.path


class FilePlaces:
    """Reads files. Skips directories that did not answer in time, until they do."""

    def __init__(self) -> None:
        # The directory of each scan that may still run, and when it is overdue.
        self._scans: dict[Future[None], tuple[str, float]] = {}

    async def find(self, paths: Iterable[str]) -> dict[str, ResolvedFile]:
        """Return the file that each path leads to."""
        found: dict[str, ResolvedFile] = {}

        def inspect(path: str) -> None:
            found[path] = place_of(path)

        wanted = frozenset(paths)
        await self._each(wanted, inspect)
        # Copied, since an abandoned thread may still add results.
        reported = dict(found)
        return {path: reported.get(path) or ResolvedFile(path) for path in wanted}

    async def backing_files(self, paths: Iterable[str]) -> dict[str, str | None]:
        """Return the backing file of each qcow2 file; empty for none, None if unknown."""
        found: dict[str, str | None] = {}

        def inspect(path: str) -> None:
            found[path] = _backing_path(path)

        wanted = frozenset(paths)
        await self._each(wanted, inspect)
        reported = dict(found)
        return {path: reported.get(path) for path in wanted}

    async def _each(self, paths: frozenset[str], inspect: Callable[[str], None]) -> None:
        """Call ``inspect`` for each path, except in directories that do not answer."""
        by_directory: dict[str, list[str]] = {}
        for path in sorted(paths):
            by_directory.setdefault(os.path.dirname(path), []).append(path)  # noqa: PTH120
        self._scans = {scan: of_scan for scan, of_scan in self._scans.items() if not scan.done()}
        now_s = asyncio.get_running_loop().time()
        silent = {each for each, due_s in self._scans.values() if now_s >= due_s}
        left = [each for each in by_directory if each not in silent]
        while left:
            now, left = left[:DIRECTORIES_AT_ONCE_MAX], left[DIRECTORIES_AT_ONCE_MAX:]
            scans = [self._scan_directory(each, by_directory[each], inspect) for each in now]
            waiting = [asyncio.wrap_future(scan) for scan in scans]
            _, late = await asyncio.wait(waiting, timeout=CHECK_LIMIT_S)
            for each in late:
                each.cancel()

    def _scan_directory(
        self, directory: str, paths: list[str], inspect: Callable[[str], None]
    ) -> Future[None]:
        """Read a directory's files in a daemon thread, which does not delay the agent's exit."""
        ended: Future[None] = Future()
        ended.set_running_or_notify_cancel()
        self._scans[ended] = directory, asyncio.get_running_loop().time() + CHECK_LIMIT_S

        def run() -> None:
            try:
                for path in paths:
                    inspect(path)
            finally:
                ended.set_result(None)

        threading.Thread(target=run, name="file-places", daemon=True).start()
        return ended


def place_of(path: str) -> ResolvedFile:
    """Return the file that a path leads to. Blocks while its storage does not answer."""
    real = os.path.realpath(path)
    try:
        status = Path(path).stat()
    except (FileNotFoundError, NotADirectoryError):
        number = _device_number(path)
        if number is not None:
            return ResolvedFile(real, (-1, number))
        return ResolvedFile(real, missing=_nearest_directory(real) not in _PRIVATE)
    except (OSError, ValueError):
        return ResolvedFile(real)
    if stat.S_ISBLK(status.st_mode):
        return ResolvedFile(real, (-1, status.st_rdev))
    return ResolvedFile(real, (status.st_dev, status.st_ino))


def loop_device_of(place: ResolvedFile) -> str:
    """Return the loop device that uses a file; empty for none."""
    for device in _SYSFS_BLOCK.glob("loop*"):
        with contextlib.suppress(OSError, ValueError):
            if (device / "loop/backing_file").read_text().rstrip("\n") == place.path:
                return f"{_DEVICES}/{device.name}"
    return ""


def _nearest_directory(path: str) -> str:
    """Return the lowest existing directory of a path."""
    return next((str(parent) for parent in Path(path).parents if os.path.lexists(parent)), "/")


def _device_number(path: str) -> int | None:
    """Return a block device's number, although the agent has no ``/dev`` to read it from."""
    name = os.path.normpath(path).removeprefix(f"{_DEVICES}/")
    if name.startswith("/"):
        return None
    with contextlib.suppress(OSError, ValueError):
        return _parsed_number((_SYSFS_BLOCK / name.replace("/", "!") / "dev").read_text())
    for record in _UDEV_DATA.glob("b*:*"):
        with contextlib.suppress(OSError, ValueError):
            if f"S:{name}" in record.read_text(errors="replace").splitlines():
                return _parsed_number(record.name[1:])
    return None


def _parsed_number(text: str) -> int:
    major, _, minor = text.strip().partition(":")
    return os.makedev(int(major), int(minor))


def _backing_path(path: str) -> str | None:
    """Return the path of a qcow2 file's backing file; empty for none, None if unknown."""
    try:
        with Path(path).open("rb") as file:
            head = file.read(HEAD_BYTES)
        reported = backing_file(head)
    except HypervisorError:
        # Raw files have no backing file; other formats may.
        return None if head.startswith(_OTHER_FORMATS) else ""
    except (OSError, ValueError):
        return None
    if reported.startswith("json:"):
        return _path_in_json(reported.removeprefix("json:"))
    plain = reported.removeprefix("file:")
    if not plain:
        return ""
    # QEMU resolves a relative path from the directory in the file's name, not from a link's target.
    return os.path.join(os.path.dirname(path), plain)  # noqa: PTH118, PTH120


def _path_in_json(text: str) -> str | None:
    try:
        names = list(_file_names(json.loads(text)))
    except (ValueError, RecursionError):
        return None
    return names[0] if len(names) == 1 and names[0].startswith("/") else None


def _file_names(node: Any) -> Iterator[str]:
    if isinstance(node, dict):
        for key, value in node.items():
            if key.endswith("filename") and isinstance(value, str):
                yield value
            else:
                yield from _file_names(value)
