"""Receives one image content: hashes and writes it as it arrives, and checks it at the end.

The received part stays for a continued upload as long as the process lives: after a restart it
would be unknown whether the disk has all of it.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator

from msgspec import Struct

from controlplane.images.files import ImageFiles
from controlplane.images.header import HEAD_BYTES, inspect, refuse_foreign
from controlplane.images.settings import ImageSettings
from shared.errors import ChecksumMismatch, Disconnected, DiskFull, PayloadTooLarge
from shared.records.images import SEGMENT_BYTES, ImageFormat
from shared.runtime.executor import Offload
from shared.text.units import GIB, MIB

# Data hashed and written at once: large enough to be worth passing to a thread.
STEP_BYTES = 4 * MIB
_SHA512_DIGITS = 128


class Content(Struct, frozen=True, kw_only=True):
    """Properties of a content for its record: see ``shared.records.images.Image``."""

    format: ImageFormat
    size_bytes: int
    virtual_bytes: int
    sha256: str
    segments_sha256: str


class Digests:
    """The SHA-256 of the received data, and of each of its segments."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._whole = hashlib.sha256()
        self._segment = hashlib.sha256()
        self._segments = b""

    def add(self, data: bytes) -> None:
        self._whole.update(data)
        rest = memoryview(data)
        while rest:
            part = rest[: SEGMENT_BYTES - self.size_bytes % SEGMENT_BYTES]
            self._segment.update(part)
            self.size_bytes += len(part)
            rest = rest[len(part) :]
            if self.size_bytes % SEGMENT_BYTES == 0:
                self._segments += self._segment.digest()
                self._segment = hashlib.sha256()

    def whole(self) -> str:
        return self._whole.hexdigest()

    def segments(self) -> bytes:
        """Return the digests of all segments, one after the other; the last may be shorter."""
        is_open = self.size_bytes % SEGMENT_BYTES
        return self._segments + self._segment.digest() if is_open else self._segments


class Intake:
    """One upload or download; ``content`` is set once it is finished."""

    def __init__(
        self, image_id: str, files: ImageFiles, offload: Offload, settings: ImageSettings
    ) -> None:
        self._image_id = image_id
        self._files = files
        self._offload = offload
        self._settings = settings
        self._digests = Digests()
        self.content: Content | None = None

    @property
    def received_bytes(self) -> int:
        return self._digests.size_bytes

    def check_size(self, size_bytes: int) -> None:
        """Raise PayloadTooLarge for a content above the size limit."""
        if size_bytes > self._settings.size_gib_max * GIB:
            raise PayloadTooLarge(
                f"the image is larger than the limit of {self._settings.size_gib_max:g} GiB "
                "(size_gib_max in [images] of the replicas' configuration)"
            )

    async def add(self, pieces: AsyncIterator[bytes]) -> None:
        """Receive data to its end; after a broken connection the received part stays.

        Raises the errors of ``pieces``, PayloadTooLarge, DiskFull, ImageUnfit.
        """
        step = bytearray()
        try:
            async for piece in pieces:
                step += piece
                if len(step) >= STEP_BYTES:
                    await self._consume(step)
                    step = bytearray()
        except Disconnected:
            await self._consume(step)
            raise
        await self._consume(step)

    async def finish(self, checksum: str) -> Content:
        """Check the received data and make it the image's content.

        ``checksum`` is the expected SHA-256 or SHA-512; empty if unknown. Raises ChecksumMismatch,
        ImageUnfit, DiskFull.
        """
        self.content = await self._offload(lambda: self._finish(checksum))
        return self.content

    async def _consume(self, step: bytearray) -> None:
        if step:
            await self._offload(lambda: self._write(bytes(step)))

    def _write(self, data: bytes) -> None:
        start = self.received_bytes
        self.check_size(start + len(data))
        if start == 0:
            refuse_foreign(data[:HEAD_BYTES])
        check_capacity(self._files, self._settings, len(data))
        self._files.write_draft(self._image_id, start, data)
        self._digests.add(data)

    def _sha512(self) -> str:
        digest = hashlib.sha512()
        for offset in range(0, self.received_bytes, STEP_BYTES):
            digest.update(self._files.read_draft(self._image_id, offset, STEP_BYTES))
        return digest.hexdigest()

    def _finish(self, checksum: str) -> Content:
        whole, segments = self._digests.whole(), self._digests.segments()
        bits, found = (512, self._sha512()) if len(checksum) == _SHA512_DIGITS else (256, whole)
        if checksum and checksum != found:
            raise ChecksumMismatch(
                f"the image's SHA-{bits} is {found}, not {checksum} as expected: check the file "
                "and the expected value"
            )
        disk = inspect(
            lambda offset, length: self._files.read_draft(self._image_id, offset, length),
            self.received_bytes,
            int(self._settings.disk_gib_max * GIB),
        )
        self._files.place(self._image_id, segments)
        return Content(
            format=disk.format,
            size_bytes=self.received_bytes,
            virtual_bytes=disk.virtual_bytes,
            sha256=whole,
            segments_sha256=hashlib.sha256(segments).hexdigest(),
        )


def check_capacity(files: ImageFiles, settings: ImageSettings, more_bytes: int) -> None:
    """Raise DiskFull unless the disk has space for more data and for the configured reserve."""
    if files.free_bytes() - more_bytes < settings.keep_free_gib * GIB:
        raise DiskFull(
            "this replica's disk has no space for the image: free some in its data_dir, or "
            "delete images"
        )
