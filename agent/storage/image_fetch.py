"""Downloads one image from any replica that has it, and verifies each segment.

An interrupted download resumes at its segment, also after a restart of the agent or of libvirtd. An
existing file is verified before anything is written to it, since disks may be overlays of it.
Receiving, hashing and writing overlap.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import random
from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from msgspec import Struct

from agent.hypervisor.image_pool import RESERVE_BYTES, ImagePool
from agent.storage.image_state import (
    DIGEST_BYTES,
    DownloadState,
    DownloadStates,
    segment_count,
    segment_offset,
    segment_size,
)
from shared.errors import Disconnected, HypervisorError, HypervisorUnavailable, ImageMissing
from shared.records.images import (
    ImageAnswer,
    ImageHead,
    ImageOrder,
    ImagePiece,
    ImageRefused,
    ImageRequest,
)
from shared.runtime.executor import Offload
from shared.runtime.retry import Backoff
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import MIB

log = logging.getLogger(__name__)

Answer = TypeVar("Answer", ImageHead, ImagePiece)

# The unit of hashing and writing, while the next is received. Smaller blocks cost more calls to
# libvirt than they save memory.
BLOCK_BYTES = 8 * MIB
# Even a replica with a slow disk sends a piece much sooner.
IDLE_TIMEOUT_S = 30.0 * TIMEOUT_FACTOR
# Delay after all replicas were tried; the one with the image may be starting.
RETRY = Backoff(first_s=1.0, cap_s=30.0)


class ImageStream(Protocol):
    async def receive(self) -> ImageAnswer:
        """Return the next answer. Raises Disconnected."""
        ...

    async def close(self) -> None: ...


class DialImage(Protocol):
    """Requests an image from one replica. Raises Disconnected."""

    async def __call__(self, address: str, request: ImageRequest) -> ImageStream: ...


class ImagePorts(Struct, frozen=True):
    """``offload`` runs functions that hash data or write state files, in parallel threads."""

    pool: ImagePool
    states: DownloadStates
    dial: DialImage
    offload: Offload
    rng: random.Random


class Fetch:
    """``order`` may be replaced by a newer one for the same image during the download. ``state``
    holds the segments present and checked so far; None before anything is known.
    """

    def __init__(
        self,
        order: ImageOrder,
        remembered: DownloadState | None,
        boot_id: str,
        ports: ImagePorts,
        on_progress: Callable[[int], None],
        reserved_bytes: Callable[[], int],
    ) -> None:
        """``remembered`` is the state stored by an earlier download. ``on_progress(bytes_there)``
        is called for each block. ``reserved_bytes()`` returns how much all started downloads still
        have to write.
        """
        self.order = order
        self._remembered = remembered
        self.state: DownloadState | None = None
        self._boot_id = boot_id
        self._ports = ports
        self._on_progress = on_progress
        self._reserved_bytes = reserved_bytes

    def left_bytes(self) -> int:
        """Return how much is still missing; 0 as long as no copy was created."""
        return 0 if self.state is None else self.state.size_bytes - self.state.bytes_there()

    async def run(self) -> None:
        """Return once the image is complete. Raises ImageMissing when retrying is useless."""
        delays = RETRY.delays(self._ports.rng)
        while True:
            before = self._first_missing()
            try:
                if self.state is None and self._remembered is not None:
                    await self._start_or_resume(self._remembered.digests)
                await self._ask_replicas()
            except ImageMissing:
                raise
            except HypervisorUnavailable as error:
                log.warning("%s: libvirt cannot store it now: %s", self.order.id, error)
            except HypervisorError as error:
                raise ImageMissing(
                    f"{self.order.id} cannot be stored on this node: {error}"
                ) from error
            if self._first_missing() is None:
                return
            if self._first_missing() != before:
                delays = RETRY.delays(self._ports.rng)
            await asyncio.sleep(next(delays))

    async def _ask_replicas(self) -> None:
        """Request missing segments from one replica after another. Raises ImageMissing if none of
        them can provide the image.
        """
        replicas = list(self.order.replicas)
        self._ports.rng.shuffle(replicas)
        useless: list[ImageMissing] = []
        for address in replicas:
            try:
                await self._download_from(address)
                return
            except Disconnected as error:
                log.warning("%s cannot be downloaded from %s: %s", self.order.id, address, error)
            except ImageMissing as error:
                log.error("%s cannot be downloaded from %s: %s", self.order.id, address, error)
                useless.append(error)
        if replicas and len(useless) == len(replicas):
            raise useless[-1]

    async def _download_from(self, address: str) -> None:
        while (first := self._first_missing()) is not None:
            stream = await self._ports.dial(address, ImageRequest(image=self.order.id, first=first))
            log.info(
                "downloading %s from %s, starting at segment %d", self.order.id, address, first
            )
            try:
                await self._accept_digests((await _answer(stream, ImageHead)).digests)
                while first is not None and self._first_missing() == first:
                    await self._download_segment(stream, first)
                    first += 1
            finally:
                await stream.close()

    def _first_missing(self) -> int | None:
        return 0 if self.state is None else self.state.missing()

    async def _accept_digests(self, digests: bytes) -> None:
        """Accept the list of segment digests from a replica, if it matches the recorded one."""
        count = segment_count(self.order.size_bytes)
        recorded = hashlib.sha256(digests).hexdigest() == self.order.segments_sha256
        if not recorded or len(digests) != count * DIGEST_BYTES:
            raise ImageMissing(f"the digests of {self.order.id} do not match the recorded checksum")
        if self.state is None:
            await self._start_or_resume(digests)

    async def _start_or_resume(self, digests: bytes) -> None:
        """Create a copy, or resume an existing one with its valid segments."""
        order, pool = self.order, self._ports.pool
        content = await pool.content()
        size_bytes = content.copies.get(order.id)
        state = DownloadState(
            image=order.id,
            size_bytes=order.size_bytes,
            digests=digests,
            there=bytes(segment_count(order.size_bytes)),
            boot_id=self._boot_id,
        )
        if size_bytes is None:
            # A copy takes up space as it is written, not when it is created.
            if not content.has_space(order.size_bytes + self._reserved_bytes()):
                raise ImageMissing(
                    f"{order.id} needs {order.size_bytes // MIB} MiB, and the pool for images has "
                    f"{content.free_bytes // MIB} MiB free, of which {RESERVE_BYTES // MIB} are "
                    "reserved: free some space there"
                )
            await pool.make_copy(order.id, order.size_bytes)
        elif size_bytes != order.size_bytes:
            raise ImageMissing(
                f"the copy of {order.id} has {size_bytes} bytes, not {order.size_bytes}"
            )
        elif self._remembered is not None and self._remembered.boot_id == self._boot_id:
            state = self._remembered
        else:
            state = await self._read_back(state)
        await self._save(state)

    async def _read_back(self, state: DownloadState) -> DownloadState:
        """Return the state with the segments of a copy that are valid."""
        log.info("verifying the existing copy of %s", state.image)
        for segment in range(len(state.there)):
            offset, size_bytes = segment_offset(segment), segment_size(state.size_bytes, segment)
            found = await self._ports.pool.digest(state.image, offset, size_bytes)
            if found == state.digest(segment):
                state = state.with_segment(segment)
                self._on_progress(state.bytes_there())
        return state

    async def _download_segment(self, stream: ImageStream, segment: int) -> None:
        assert self.state is not None, "the digests came first"
        there, offset = self.state.bytes_there(), segment_offset(segment)
        left = segment_size(self.state.size_bytes, segment)
        hashed = hashlib.sha256()
        storing: asyncio.Future[None] | None = None
        try:
            while left:
                pieces = await _block(stream, left)
                if storing is not None:
                    await storing
                storing = asyncio.ensure_future(self._store(offset, pieces, hashed.update))
                received = sum(map(len, pieces))
                offset, left, there = offset + received, left - received, there + received
                self._on_progress(there)
        finally:
            # The write must end before a later download writes to the same place.
            if storing is not None:
                await asyncio.gather(storing, return_exceptions=True)
        if storing is not None:
            await storing
        if hashed.digest() != self.state.digest(segment):
            raise ImageMissing(f"segment {segment} of {self.order.id} has the wrong checksum")
        await self._save(self.state.with_segment(segment))

    async def _store(
        self, offset: int, pieces: Sequence[memoryview], update: Callable[[memoryview], None]
    ) -> None:
        def hash_pieces() -> None:
            for piece in pieces:
                update(piece)

        writing = self._ports.pool.write(self.order.id, offset, pieces)
        await asyncio.gather(writing, self._ports.offload(hash_pieces))

    async def _save(self, state: DownloadState) -> None:
        await self._ports.offload(lambda: self._ports.states.write(state))
        self.state = state


async def _block(stream: ImageStream, size_bytes_max: int) -> list[memoryview]:
    """Return the next pieces of a segment of which ``size_bytes_max`` are missing."""
    pieces: list[memoryview] = []
    received = 0
    while received < min(size_bytes_max, BLOCK_BYTES):
        data = (await _answer(stream, ImagePiece)).data
        received += len(data)
        if not data or received > size_bytes_max:
            raise Disconnected("the replica sent a segment of the wrong size")
        pieces.append(data)
    return pieces


async def _answer(stream: ImageStream, kind: type[Answer]) -> Answer:
    try:
        async with asyncio.timeout(IDLE_TIMEOUT_S):
            answer = await stream.receive()
    except TimeoutError:
        raise Disconnected(f"the replica sent nothing for {IDLE_TIMEOUT_S:g} s") from None
    if isinstance(answer, kind):
        return answer
    if isinstance(answer, ImageRefused) and not answer.problem.retryable:
        raise ImageMissing(answer.problem.detail)
    reason = (
        answer.problem.detail
        if isinstance(answer, ImageRefused)
        else "the replica sent an unexpected response"
    )
    raise Disconnected(reason)
