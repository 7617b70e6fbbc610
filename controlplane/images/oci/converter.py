"""The child process of ``job.py``: flattens layers into a disk with a squashfs.

It needs no root, and creates no file of the image. The layers are decompressed, one after the
other, into a spool. Their entries make a tree, which is then streamed from there into ``sqfstar``.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import gzip
import io
import os
import resource
import signal
import struct
import subprocess
import sys
import tarfile
import zlib
from collections.abc import Iterator
from typing import IO, BinaryIO

from controlplane.images.oci import manifests
from controlplane.images.oci.archive import Archive
from controlplane.images.oci.job import Job, Layer, Outcome
from controlplane.images.oci.tree import Tree
from shared.errors import DiskFull, ImageUnfit, NovacronError, PayloadTooLarge, SourceFailed
from shared.parts.containers import HEADER_BYTES, SETTINGS_OFFSET, ContainerImage
from shared.runtime.codec import pack, unpack
from shared.text.units import GIB, MIB

MEMORY_BYTES_MAX = 2 * GIB
_STEP_BYTES = MIB
_SECTOR_BYTES = 512
_U32_MAX = 2**32 - 1
_PR_SET_PDEATHSIG = 1
# Others are overlayfs' own, or have no place in a squashfs.
_XATTRS = ("SCHILY.xattr.user.", "SCHILY.xattr.security.capability")
_SQFSTAR = (
    *("sqfstar", "-force", "-quiet", "-no-progress", "-exit-on-error", "-comp", "lz4"),
    *("-processors", "2", "-mem", "128M", "-offset", str(HEADER_BYTES)),
    *(
        "-root-mode",
        "755",
        "-root-uid",
        "0",
        "-root-gid",
        "0",
        "-root-time",
        "0",
        "-mkfs-time",
        "0",
    ),
)


class _Slice(io.RawIOBase):
    """A layer's part of the input."""

    def __init__(self, descriptor: int, layer: Layer) -> None:
        self._descriptor, self._at, self._end = descriptor, layer.offset, layer.offset + layer.size

    def read(self, size: int = -1) -> bytes:
        data = os.pread(self._descriptor, min(size, self._end - self._at), self._at)
        self._at += len(data)
        return data


class Converter:
    def __init__(self, job: Job, spool: BinaryIO) -> None:
        self._job = job
        self._spool = spool
        self._tree = Tree()
        self._entries = self._file_bytes = 0

    def run(self) -> ContainerImage:
        job = self._job
        with open(job.source, "rb", closefd=False) as source:
            source.seek(0)
            blobs = job.blobs or Archive(source).blobs()
        config = manifests.parse_config(blobs.config, len(blobs.layers))
        settings, digests = manifests.settings_of(config), config.rootfs.diff_ids or ()
        for number, (layer, digest) in enumerate(zip(blobs.layers, digests, strict=True), 1):
            start = self._spool.seek(0, os.SEEK_END)
            self._decompress(layer, digest, f"layer {number}")
            self._apply(start, number)
        self._check_space(self._file_bytes)
        self._squash()
        _write_header(job.output, settings)
        return manifests.summary_of(blobs.config, config)

    def _decompress(self, layer: Layer, digest: str, what: str) -> None:
        if layer.digest:
            stored = manifests.hasher(layer.digest)
            for piece in _pieces(_Slice(self._job.source, layer)):
                stored.update(piece)
            manifests.check_digest(layer.digest, stored, what)
        found = manifests.hasher(digest)
        for piece in _decompressed(self._job.source, layer):
            found.update(piece)
            self._check_size(self._spool.tell() + len(piece))
            self._check_space(len(piece))
            self._spool.write(piece)
        manifests.check_digest(digest, found, what)
        # Some tools end a layer right after its last file's data.
        self._spool.write(bytes(-self._spool.tell() % _SECTOR_BYTES + 2 * _SECTOR_BYTES))

    def _apply(self, start: int, layer: int) -> None:
        self._spool.seek(start)
        with tarfile.TarFile(fileobj=self._spool, encoding="utf-8") as archive:
            for entry in archive:
                self._entries += 1
                if self._entries > self._job.entries_max:
                    raise PayloadTooLarge(
                        f"the image's layers have more than {self._job.entries_max:,} entries"
                    )
                # A sparse file is larger than its layer.
                self._file_bytes += max(0, entry.size) if entry.isreg() else 0
                self._check_size(self._file_bytes)
                self._tree.apply(entry, layer)
            # tarfile takes a damaged header for the archive's end.
            self._spool.seek(archive.offset)
            if any(self._spool.read(_SECTOR_BYTES)):
                raise tarfile.ReadError("invalid header")

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > self._job.bytes_max:
            raise PayloadTooLarge(
                f"the image's layers unpack to more than {self._job.bytes_max / GIB:g} GiB "
                "(size_gib_max in [images] of the replicas' configuration)"
            )

    def _check_space(self, more_bytes: int) -> None:
        disk = os.fstatvfs(self._job.spool)
        if disk.f_bavail * disk.f_frsize - more_bytes < self._job.keep_free_bytes:
            raise OSError(errno.ENOSPC, "")

    def _squash(self) -> None:
        output = self._job.output
        with _started((*_SQFSTAR, f"/proc/self/fd/{output}"), "squashfs-tools", output) as sqfstar:
            assert sqfstar.stdin is not None, "it has a pipe"
            with contextlib.suppress(BrokenPipeError), sqfstar.stdin:
                self._write_tar(sqfstar.stdin)
        if sqfstar.returncode:
            raise RuntimeError(f"sqfstar has ended with status {sqfstar.returncode}")

    def _write_tar(self, pipe: IO[bytes]) -> None:
        self._spool.seek(0, os.SEEK_END)
        self._spool.write(bytes(2 * _SECTOR_BYTES))
        self._spool.seek(-2 * _SECTOR_BYTES, os.SEEK_END)
        reader = tarfile.TarFile(fileobj=self._spool)
        paths: dict[int, str] = {}
        for path, entry in self._tree.walk():
            first = path if entry.isdir() else paths.setdefault(id(entry), path)
            header = _header(entry, path, first)
            pipe.write(header.tobuf(tarfile.PAX_FORMAT, "utf-8"))
            if header.size:
                pipe.writelines(_pieces(tarfile.ExFileObject(reader, entry)))
                pipe.write(bytes(-header.size % _SECTOR_BYTES))
        pipe.write(bytes(2 * _SECTOR_BYTES))


def _header(entry: tarfile.TarInfo, path: str, first_path: str) -> tarfile.TarInfo:
    """Return a header with nothing but what a squashfs stores."""
    header = tarfile.TarInfo(path)
    if not (0 <= entry.uid < _U32_MAX and 0 <= entry.gid < _U32_MAX):
        raise ImageUnfit(f"the owner of {path[:200]!r} is not valid")
    header.mode, header.uid, header.gid = entry.mode & 0o7777, entry.uid, entry.gid
    header.mtime = int(min(max(entry.mtime, 0), _U32_MAX))
    if path != first_path:
        header.type, header.linkname = tarfile.LNKTYPE, first_path
        return header
    header.pax_headers = {k: v for k, v in entry.pax_headers.items() if k.startswith(_XATTRS)}
    if entry.isdir() or entry.issym() or entry.isdev():
        header.type, header.linkname = entry.type, entry.linkname if entry.issym() else ""
        header.devmajor, header.devminor = entry.devmajor, entry.devminor
    elif entry.isreg():
        header.size = entry.size
    return header


def _pieces(file: io.IOBase | IO[bytes]) -> Iterator[bytes]:
    return iter(lambda: file.read(_STEP_BYTES), b"")


def _decompressed(source: int, layer: Layer) -> Iterator[bytes]:
    """Yield a layer's tar. Its first bytes tell the compression: media types are often wrong."""
    magic, stored = os.pread(source, min(4, layer.size), layer.offset), _Slice(source, layer)
    if magic.startswith(b"\x1f\x8b"):
        yield from _pieces(gzip.GzipFile(fileobj=stored))
    elif magic == b"\x28\xb5\x2f\xfd":
        part = f"tail -c +{layer.offset + 1} /proc/self/fd/{source} | head -c {layer.size}"
        with _started(("zstd", "--version"), "zstd", source):
            pass
        with _started(("sh", "-c", f"{part} | zstd -dc"), "dash", source, reads=True) as zstd:
            assert zstd.stdout is not None, "it has a pipe"
            yield from _pieces(zstd.stdout)
    else:
        yield from _pieces(stored)


def _started(
    command: tuple[str, ...], package: str, descriptor: int, *, reads: bool = False
) -> subprocess.Popen[bytes]:
    try:
        return subprocess.Popen(
            command,
            bufsize=_STEP_BYTES,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE if reads else sys.stderr,
            pass_fds=(descriptor,),
        )
    except FileNotFoundError:
        raise SourceFailed(
            f"the replica lacks {command[0]}: install the package {package} on all replicas"
        ) from None


def _write_header(output: int, settings: bytes) -> None:
    """Add the settings and a partition table. Linux cuts the second partition at the disk's end."""
    size_bytes = os.fstat(output).st_size
    size_bytes += -size_bytes % MIB
    first, end = HEADER_BYTES // _SECTOR_BYTES, size_bytes // _SECTOR_BYTES
    spans = ((first, end - first), (end, _U32_MAX - end))
    table = b"".join(struct.pack("<4xB3xII", 0x83, *span) for span in spans)
    os.ftruncate(output, size_bytes)
    os.pwrite(output, table.ljust(64, b"\0") + b"\x55\xaa", 446)
    os.pwrite(output, settings, SETTINGS_OFFSET)


def outcome_of(job: Job) -> Outcome:
    failure: NovacronError
    try:
        with open(job.spool, "r+b", closefd=False) as spool:
            return Outcome(image=Converter(job, spool).run())
    except NovacronError as error:
        failure = error
    except (tarfile.TarError, gzip.BadGzipFile, zlib.error, EOFError, ValueError) as error:
        failure = ImageUnfit(f"the archive or a layer is damaged or truncated: {str(error)[:200]}")
    except MemoryError:
        failure = PayloadTooLarge("the image's layers have too many entries or attributes")
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        failure = DiskFull("this replica has no space to convert the image: free some in data_dir")
    return Outcome(error=type(failure).__name__, message=str(failure))


if __name__ == "__main__":
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    sys.stdout.buffer.write(pack(outcome_of(unpack(sys.stdin.buffer.read(), Job))))
