"""Copies a content from the replicas that have it, segment by segment.

Each segment is checked against its digest, and the digests against the image's record; checked
segments survive a restart. A replica that sends wrong data, or none, is skipped.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Sequence
from functools import partial
from typing import Protocol

from controlplane.images.files import ImageFiles
from controlplane.images.intake import check_capacity
from controlplane.images.settings import ImageSettings
from shared.errors import DiskFull, NovacronError, Unavailable
from shared.records.images import SEGMENT_BYTES, Image
from shared.runtime.executor import Offload
from shared.text.units import MIB

log = logging.getLogger(__name__)

DIGEST_BYTES = 32
# Size of one message's data; a message may have 4 MiB.
PART_BYTES = 2 * MIB


class PeerContents(Protocol):
    """Reads contents from other replicas, by name. Raises Unavailable, NotFound, OutcomeUnknown."""

    async def digests(self, replica: str, image_id: str) -> bytes: ...

    async def read(self, replica: str, image_id: str, offset: int, length: int) -> bytes: ...


class Copying:
    """The copy of one content; ``holders`` are the replicas to ask."""

    def __init__(
        self,
        image: Image,
        holders: Sequence[str],
        peers: PeerContents,
        files: ImageFiles,
        offload: Offload,
        settings: ImageSettings,
    ) -> None:
        self._image = image
        self._holders = holders
        self._peers = peers
        self._files = files
        self._offload = offload
        self._settings = settings

    async def run(self) -> None:
        """Return once the content is complete; a repeated call continues.

        Raises Unavailable, DiskFull.
        """
        digests = await self._digests()
        await self._offload(self._drop_longer_draft)
        segments = [digests[at : at + DIGEST_BYTES] for at in range(0, len(digests), DIGEST_BYTES)]
        first = 0
        while first < len(segments) and await self._is_here(first, segments[first]):
            first += 1
        for number in range(first, len(segments)):
            await self._fetch(number, segments[number])
        await self._offload(lambda: self._files.place(self._image.id, digests))

    async def _digests(self) -> bytes:
        for holder in self._holders:
            try:
                digests = await self._peers.digests(holder, self._image.id)
            except NovacronError as error:
                log.info(
                    "replica %s did not send the digests of %s: %s", holder, self._image.id, error
                )
                continue
            if hashlib.sha256(digests).hexdigest() == self._image.segments_sha256:
                return digests
            log.error(
                "replica %s has digests of %s that differ from the image's record",
                holder,
                self._image.id,
            )
        raise Unavailable(f"no replica has sent the right digests of {self._image.id}")

    def _drop_longer_draft(self) -> None:
        """Delete a draft that is too long: it is from an interrupted upload of other data."""
        if self._files.draft_bytes(self._image.id) > self._image.size_bytes:
            self._files.drop_draft(self._image.id)

    async def _is_here(self, number: int, digest: bytes) -> bool:
        start, end = self._reach(number)

        def is_right() -> bool:
            if self._files.draft_bytes(self._image.id) < end:
                return False
            data = self._files.read_draft(self._image.id, start, end - start)
            return hashlib.sha256(data).digest() == digest

        return await self._offload(is_right)

    async def _fetch(self, number: int, digest: bytes) -> None:
        for holder in self._holders:
            try:
                if await self._fetch_from(holder, number) == digest:
                    return
            except DiskFull:
                raise
            except NovacronError as error:
                log.info("replica %s did not send %s: %s", holder, self._image.id, error)
                continue
            log.error("replica %s sent damaged data of %s", holder, self._image.id)
        raise Unavailable(f"no replica has sent segment {number} of {self._image.id} intact")

    async def _fetch_from(self, holder: str, number: int) -> bytes:
        """Write one segment and return the digest of the received data."""
        digest = hashlib.sha256()
        start, end = self._reach(number)

        def write_chunk(data: bytes, offset: int) -> None:
            check_capacity(self._files, self._settings, len(data))
            self._files.write_draft(self._image.id, offset, data)
            digest.update(data)

        while start < end:
            length = min(PART_BYTES, end - start)
            data = await self._peers.read(holder, self._image.id, start, length)
            if len(data) != length:
                raise Unavailable(f"received {len(data)} bytes instead of {length}")
            await self._offload(partial(write_chunk, data, start))
            start += length
        return digest.digest()

    def _reach(self, number: int) -> tuple[int, int]:
        """Return the first and last offset of a segment."""
        start = number * SEGMENT_BYTES
        return start, min(start + SEGMENT_BYTES, self._image.size_bytes)
