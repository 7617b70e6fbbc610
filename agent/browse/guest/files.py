"""Answers requests to list and to read the files of mounted file systems."""

# ruff: noqa: PTH112, PTH114, PTH115 (names are bytes, which pathlib does not take)
from __future__ import annotations

import bisect
import errno
import fcntl
import os
import stat
from collections.abc import Callable, Generator, Iterator, Sequence

from shared.backup_files import frames
from shared.backup_files.frames import json_frame

# Their names take about 100 MiB of the helper's memory.
NAMES_MAX = 1_000_000
# As in Linux.
LINKS_MAX = 40
# A smaller file is read whole, which saves looking for its holes.
SPARSE_BYTES_MIN = 1024 * 1024
# A larger one bypasses the page cache, which takes most of an emulated guest's time.
DIRECT_BYTES_MIN = 128 * 1024
PAGE_BYTES = 4096
# The last two are for a name that NTFS or exFAT cannot have.
_NO_SUCH_NAME = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG, errno.EILSEQ, errno.EOVERFLOW)
# Followed by the type and a number.
MOUNT_PREFIX = "/mnt/"
_NTFS_PREFIX = f"{MOUNT_PREFIX}ntfs".encode()
_BTRFS_PREFIX = f"{MOUNT_PREFIX}btrfs".encode()
_SUBVOLUME_INODE = 256
_ROOT_NAMES = b"etc", b"usr", b"bin"
LVM = "LVM2_member"
# By blkid's type: what may have file systems inside.
_CONTAINERS = (LVM, "crypto_LUKS", "BitLocker", "linux_raid_member")
# An alias of a Windows app, which has no content.
_APP_TAG = b"0x8000001b"

Frames = Iterator[bytes | memoryview]


class Failure(Exception):
    """``found`` is the number of a path's names that lead to a directory."""

    def __init__(self, code: str, detail: str = "", found: int = 0) -> None:
        super().__init__(detail)
        self.fields = {"code": code, "detail": detail, "found": found}


class FileSystem:
    """``disk`` is a position among the helper's disks. ``reason`` says why it cannot be read."""

    def __init__(
        self, disk: int, name: str, size: int, kind: str = "", label: str = "", reason: str = ""
    ) -> None:
        self.disk, self.name, self.size = disk, name, size
        self.kind, self.label, self.reason = kind, label, reason


class Files:
    """``mount`` returns where a file system is mounted, or raises Failure.

    ``watch`` returns a check that raises Failure if the kernel has reported an error since.
    """

    def __init__(
        self,
        file_systems: Sequence[FileSystem],
        mount: Callable[[FileSystem], bytes],
        watch: Callable[[], Callable[[], None]],
    ) -> None:
        self._file_systems, self._mount, self._watch = file_systems, mount, watch
        # The directory whose pages are being listed, and its names.
        self._listed: tuple[bytes, list[bytes]] = b"", []

    def answer(
        self, path: Sequence[str], after: str = "", limit: int = 0, buffer: memoryview | None = None
    ) -> Frames:
        """Yield the frames of a listing, or without a ``limit`` of a download.

        ``path`` is a disk's position, the name of a file system there, and the names in that.
        Large files are read into ``buffer``, which consists of whole pages. With one, a frame is
        valid only until the next is taken.
        """
        check, end = self._watch(), {}
        try:
            yield from self._answer(path, after.encode("latin-1"), limit, buffer)
        except Failure as failure:
            end = failure.fields
        except OSError as error:
            name = os.fsencode(error.filename or "").rpartition(b"/")[2].decode("latin-1")
            end = Failure(frames.UNREADABLE, f"{name}: {error.strerror}".lstrip(": ")).fields
        try:
            # ext4 skips a directory block that it cannot read, so even "not found" needs this.
            check()
        except Failure as failure:
            end = failure.fields
        if end.get("code") not in (None, frames.NOT_FOUND):
            self._listed = b"", []
        yield json_frame(frames.END, end)

    def _answer(
        self, path: Sequence[str], after: bytes, limit: int, buffer: memoryview | None
    ) -> Frames:
        place = list(path[:2])
        found = [it for it in self._file_systems if [str(it.disk), it.name][: len(place)] == place]
        yield from (json_frame(frames.FILE_SYSTEM, vars(it)) for it in found)
        if len(place) < 2:
            return
        if not found:
            raise self._absence(*place)
        if found[0].reason:
            raise Failure(frames.UNREADABLE, found[0].reason)
        file = _resolve(self._mount(found[0]), [name.encode("latin-1") for name in path[2:]])
        if not limit:
            yield from _tree(file, buffer)
            return
        status = os.lstat(file)
        yield _entry(file, status, 0)
        if stat.S_ISDIR(status.st_mode):
            listed = self._listed
            if listed[0] != file or not after:
                listed = self._listed = file, _names(file)
            first = bisect.bisect_right(listed[1], after)
            for name in listed[1][first : first + limit]:
                yield _entry(child := b"%s/%s" % (file, name), os.lstat(child), 1)

    def _absence(self, disk: str, name: str) -> Failure:
        """An unknown whole disk may have a damaged partition table. A container has no partition
        of its disk's table.
        """
        for it in self._file_systems:
            is_whole = it.name == "0"
            may_hide = it.kind in _CONTAINERS and (is_whole or not name.isdecimal())
            if str(it.disk) == disk and it.reason and (may_hide or (is_whole and not it.kind)):
                place = "this disk" if is_whole else f"this disk's volume {it.name}"
                return Failure(frames.UNREADABLE, f"{place} may have it, but {it.reason}")
        return Failure(frames.NOT_FOUND, found=1)


def _resolve(root: bytes, names: list[bytes]) -> bytes:
    """Return a file's path without symbolic links, which never lead out of their file system.

    A last link that leads nowhere is the result itself. Raises Failure.
    """
    here: list[bytes] = []
    for position, name in enumerate(names):
        if (found := _follow(root, here, name)) is None:
            link = b"/".join((root, *here, name))
            if os.path.islink(link):
                if position == len(names) - 1:
                    return link
                detail = b"%s is a symbolic link to %s, which cannot be followed in its file system"
                raise Failure(frames.UNREADABLE, (detail % (name, _target(link))).decode("latin-1"))
            is_directory = os.path.isdir(b"/".join((root, *here)))
            raise Failure(frames.NOT_FOUND, found=position + (2 if is_directory else 1))
        here = found
    return b"/".join((root, *here))


def _follow(root: bytes, start: list[bytes], name: bytes) -> list[bytes] | None:
    here, left, links = list(start), [name], 0
    while left:
        if (name := left.pop()) in (b"", b".", b".."):
            here = here[:-1] if name == b".." else here
            continue
        path = b"/".join((root, *here, name))
        try:
            is_link = stat.S_ISLNK(os.lstat(path).st_mode)
        except OSError as error:
            # ntfs-3g reports each failed lookup so, also one in a damaged directory.
            is_doubtful = error.errno == errno.ENOENT and root.startswith(_NTFS_PREFIX)
            if is_doubtful and name in _names(path.rpartition(b"/")[0]):
                raise OSError(errno.EIO, "the file system is damaged", path) from error
            if error.errno in _NO_SUCH_NAME:
                return None
            raise
        if not is_link:
            here.append(name)
            continue
        if (links := links + 1) > LINKS_MAX:
            return None
        target = _target(path)
        if target.startswith(b"/"):
            if (top := _guest_root(root, here)) is None:
                return None
            here = top
        left += reversed(target.split(b"/"))
    return here


def _guest_root(root: bytes, here: list[bytes]) -> list[bytes] | None:
    """Return where an absolute link in ``here`` begins, or None if that is another file system."""
    top = list(here) if root.startswith(_BTRFS_PREFIX) else []
    while top and os.lstat(b"/".join((root, *top))).st_ino != _SUBVOLUME_INODE:
        top.pop()
    if root.startswith(_NTFS_PREFIX):
        return top
    etc, *programs = (os.path.lexists(b"/".join((root, *top, it))) for it in _ROOT_NAMES)
    return top if etc and any(programs) else None


def _target(link: bytes, *, is_read: bool = True) -> bytes:
    """ntfs-3g shows files that it cannot read as links, and junctions with its mount point."""
    target = os.readlink(link)
    if not link.startswith(_NTFS_PREFIX):
        return target
    if is_read and target.startswith(b"unsupported reparse") and not target.endswith(_APP_TAG):
        why = "only Windows can read it (CompactOS, deduplication or cloud storage)"
        raise OSError(errno.ENOTSUP, why, link)
    return b"/" + b"".join(target.split(b"/", 3)[3:]) if target.startswith(_NTFS_PREFIX) else target


def _names(directory: bytes) -> list[bytes]:
    names = []
    with os.scandir(directory) as entries:
        for entry in entries:
            names.append(entry.name)
            if len(names) > NAMES_MAX:
                detail = f"a directory has more than {NAMES_MAX:,} entries"
                raise Failure(frames.UNREADABLE, detail)
    names.sort()
    return names


def _entry(
    path: bytes, status: os.stat_result, depth: int, extents: Sequence[tuple[int, int]] = ()
) -> bytes:
    target = _target(path, is_read=False) if stat.S_ISLNK(status.st_mode) else b""
    fields = {
        "name": path.rpartition(b"/")[2].decode("latin-1") if depth else "",
        "depth": depth,
        "mode": status.st_mode,
        "size": status.st_size if stat.S_ISREG(status.st_mode) else 0,
        "mtime": status.st_mtime_ns // 10**9,
        "uid": status.st_uid,
        "gid": status.st_gid,
        "target": target.decode("latin-1"),
        "extents": extents,
    }
    return json_frame(frames.ENTRY, fields)


def _tree(top: bytes, buffer: memoryview | None) -> Frames:
    """Yield a file, or a directory with all below it, depth first and in the order of names."""
    parent, _, name = top.rpartition(b"/")
    levels = [(parent, iter([name]))]
    while levels:
        directory, names = levels[-1]
        if (name := next(names, b"")) == b"":
            levels.pop()
            continue
        path, depth = b"%s/%s" % (directory, name), len(levels) - 1
        status = os.lstat(path)
        if stat.S_ISREG(status.st_mode):
            yield from _file(path, status, depth, buffer)
            continue
        if stat.S_ISLNK(status.st_mode):
            _target(path)
        yield _entry(path, status, depth)
        if stat.S_ISDIR(status.st_mode):
            levels.append((path, iter(_names(path))))


def _file(path: bytes, status: os.stat_result, depth: int, buffer: memoryview | None) -> Frames:
    file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
    try:
        extents = _extents(file, status.st_size)
        yield _entry(path, status, depth, extents)
        for start, length in extents:
            offset, end = start, start + length
            if buffer is not None and length >= DIRECT_BYTES_MIN:
                offset = yield from _direct(file, start, end, buffer)
            while offset < end:
                data = os.pread(file, min(end - offset, DIRECT_BYTES_MIN), offset)
                if not data:
                    raise OSError(errno.EIO, "it is shorter than its size")
                offset += len(data)
                yield frames.frame(frames.DATA, data)
    except OSError as error:
        raise OSError(error.errno, error.strerror, path) from error
    finally:
        os.close(file)


def _direct(
    file: int, offset: int, end: int, buffer: memoryview
) -> Generator[memoryview, None, int]:
    """Yield DATA frames without copying, as far as the file system allows. Return that offset."""
    try:
        fcntl.fcntl(file, fcntl.F_SETFL, os.O_DIRECT)
        while offset < end:
            left = end - offset
            space = buffer[PAGE_BYTES:][: left + -left % PAGE_BYTES]
            if not (count := min(os.preadv(file, [space], offset), left)):
                break
            for done in range(0, count, frames.PAYLOAD_BYTES_MAX):
                start, length = PAGE_BYTES + done, min(count - done, frames.PAYLOAD_BYTES_MAX)
                # A head replaces the end of the frame before it, which has been sent.
                head = frames.head(frames.DATA, length)
                buffer[start - len(head) : start] = head
                yield buffer[start - len(head) : start + length]
            offset += count
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
    fcntl.fcntl(file, fcntl.F_SETFL, 0)
    return offset


def _extents(file: int, size: int) -> list[tuple[int, int]]:
    """Return offset and length of each part of a file that is no hole."""
    if size < SPARSE_BYTES_MIN:
        return [(0, size)] if size else []
    extents: list[tuple[int, int]] = []
    end = 0
    while end < size:
        try:
            start = os.lseek(file, end, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:
                break
            raise
        is_last = len(extents) == frames.EXTENTS_MAX - 1
        end = size if is_last else min(os.lseek(file, start, os.SEEK_HOLE), size)
        extents.append((start, end - start))
    return extents
