"""Reads parts of untrusted files, and keeps paths inside the directory of a source."""

import array
import contextlib
import os
import stat
import struct
import sys
from typing import Any, Dict, Iterator, NamedTuple, Optional, Sequence, Tuple

from vault.importer.formats.described import Unfit

SECTOR = 512
MIB = 1024**2
# QEMU's own limit for the tables of qcow2; those of the other formats are smaller.
TABLE_BYTES_MAX = 32 * MIB
_PATH_MAX = 4096


class Place(NamedTuple):
    """A file, or ``size`` bytes from ``offset`` of an archive, which calls them ``member``."""

    path: str
    member: str = ""
    offset: int = 0
    size: int = 0

    def __str__(self) -> str:
        return f"{self.member} in {self.path}" if self.member else self.path


class Layout(NamedTuple):
    """The facts in a disk's header. ``start`` has the first bytes that its guest sees, if they are
    easy to read; ``extents`` are the other files with its data.
    """

    size_bytes: int
    used_bytes: Optional[int]
    options: Dict[str, Any]
    start: bytes = b""
    extents: Tuple[str, ...] = ()
    snapshots: int = 0


def encode_path(path: str) -> bytes:
    """Return a path for the kernel. Under ssh the locale is often C, and Python 3.6 would then
    refuse every name that is not ASCII.
    """
    return path.replace("\0", "\ufffd").encode("utf-8", "surrogateescape")


def decode_path(path: bytes) -> str:
    return path.decode("utf-8", "surrogateescape")


def real_path(path: str) -> str:
    # The kernel refuses a longer path anyway, and Python would take hours to resolve a huge one.
    if len(path) > _PATH_MAX:
        return path
    return decode_path(os.path.realpath(encode_path(path)))


def exists(path: str) -> bool:
    return os.path.lexists(encode_path(path))


def is_inside(path: str, folder: str) -> bool:
    return real_path(path).startswith(real_path(folder).rstrip("/") + "/")


def check_inside(path: str, root: Optional[str]) -> None:
    """Raise Unfit if a path leads out of ``root``, which is None where all files may be read."""
    if root is not None and not is_inside(path, root):
        raise Unfit(
            "outside_source",
            f"{path} points outside {root}: put the file itself there, instead of a link or a path",
        )


def guid_bytes(text: str) -> bytes:
    """Return a UUID as firmware and Microsoft store it, each of its first three groups reversed."""
    plain = bytes.fromhex(text.replace("-", ""))
    return plain[3::-1] + plain[5:3:-1] + plain[7:5:-1] + plain[8:]


def whole_sectors(size: int) -> int:
    return -(-size // SECTOR) * SECTOR


class SourceFile:
    """An open file, block device or member of an archive. Reads past its end raise Unfit."""

    def __init__(self, place: Place, descriptor: int) -> None:
        self.place = place
        self._descriptor = descriptor
        self.is_device = stat.S_ISBLK(os.fstat(descriptor).st_mode)

    @property
    def size(self) -> int:
        """Is measured each time, because the file of a running guest grows."""
        return self.place.size if self.place.member else os.lseek(self._descriptor, 0, os.SEEK_END)

    @property
    def used_bytes(self) -> Optional[int]:
        if self.is_device:
            return None
        return min(self.size, os.fstat(self._descriptor).st_blocks * SECTOR)

    def need(self, end: int) -> None:
        """Raise Unfit if the file ends before ``end``."""
        if end > self.size:
            raise self.cut_off(f"it has {self.size} bytes, and needs at least {end}")

    def read(self, offset: int, length: int) -> bytes:
        if offset < 0:
            raise self.cut_off(f"it has only {self.size} bytes")
        self.need(offset + length)
        content = os.pread(self._descriptor, length, self.place.offset + offset)
        if len(content) < length:
            raise self.cut_off("unexpected end of file")
        return content

    def read_up_to(self, offset: int, length: int) -> bytes:
        length = min(length, self.size - offset)
        return self.read(offset, length) if length > 0 else b""

    def unpack(self, fields: str, offset: int) -> Tuple[Any, ...]:
        return struct.unpack(fields, self.read(offset, struct.calcsize(fields)))

    def read_table(self, entry: str, offset: int, count: int) -> Sequence[int]:
        """Return ``count`` numbers; ``entry`` is their byte order and type, such as ">Q"."""
        table = array.array(entry[1])
        if count * table.itemsize > TABLE_BYTES_MAX:
            raise self.damaged(f"it declares a table of {count} entries")
        table.frombytes(self.read(offset, count * table.itemsize))
        if (entry[0] == "<") != (sys.byteorder == "little"):
            table.byteswap()
        return table

    def options(self) -> Dict[str, Any]:
        """Return the options by which QEMU reads these bytes."""
        whole = {"driver": "host_device" if self.is_device else "file", "filename": self.place.path}
        if not self.place.member:
            return whole
        # QEMU takes whole sectors only; tar fills the last one with zeros.
        size = whole_sectors(self.place.size)
        return {"driver": "raw", "offset": self.place.offset, "size": size, "file": whole}

    def cut_off(self, detail: str) -> Unfit:
        return Unfit("cut_off", f"{self.place} is truncated ({detail}): copy or export it again")

    def damaged(self, detail: str) -> Unfit:
        return Unfit("damaged", f"{self.place} is damaged ({detail}): copy or export it again")

    def not_of_format(self, name: str) -> Unfit:
        return Unfit(
            "wrong_format",
            f"{self.place} is not a {name} file: correct its suffix or the format in its "
            "definition, or copy it again",
        )

    def unsupported(self, detail: str) -> Unfit:
        return Unfit(
            "unsupported",
            f"{self.place} {detail}, which QEMU cannot read: clone it to a plain disk with the "
            "product that created it",
        )

    def has_parent(self, remedy: str) -> Unfit:
        return Unfit(
            "names_other_files",
            f"{self.place} holds only the changes to another disk, as after a snapshot: {remedy}",
        )

    def encrypted(self) -> Unfit:
        return Unfit(
            "encrypted", f"{self.place} is encrypted: decrypt it with the product that created it"
        )


@contextlib.contextmanager
def open_file(place: Place, root: Optional[str]) -> Iterator[SourceFile]:
    """Open a file for reading, or raise Unfit. With ``root``, only plain files in it are opened."""
    check_inside(place.path, root)
    if any("\ud800" <= letter <= "\udfff" for letter in place.path):
        raise Unfit("unreadable", f"the name {place.path} is not in UTF-8: rename it")
    try:
        # Opening a pipe would block forever, and opening a tape or watchdog has side effects.
        mode = os.stat(encode_path(place.path)).st_mode
        if not (stat.S_ISREG(mode) or (stat.S_ISBLK(mode) and root is None)):
            raise Unfit("unreadable", f"{place.path} is not a regular file: put its data into one")
        descriptor = os.open(encode_path(place.path), os.O_RDONLY | os.O_NONBLOCK)
        try:
            yield SourceFile(place, descriptor)
        finally:
            os.close(descriptor)
    except FileNotFoundError:
        raise Unfit(
            "missing", f"{place.path} is missing: put it there, or remove it from the VM"
        ) from None
    except OSError as error:
        raise Unfit(
            "unreadable",
            f"{place.path} cannot be read ({error.strerror}): make sure that the source's user can "
            "read it",
        ) from None
