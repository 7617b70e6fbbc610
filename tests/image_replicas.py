"""Replicas that have an image, and what may go wrong with them: for the agent's tests.

What they send is what the real ones send; how it gets there is up to the test.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from hashlib import sha256

from agent.storage.image_state import segment_count, segment_offset, segment_size
from shared.errors import Disconnected
from shared.model import Problem
from shared.records.images import (
    PIECE_BYTES,
    ImageAnswer,
    ImageFormat,
    ImageHead,
    ImageOrder,
    ImagePiece,
    ImageRefused,
    ImageRequest,
)
from shared.text.units import MIB

IMAGE = "image-abcdef00000000000000000001"


class StoredImage:
    """An image's content with its segments' digests; ``pieces`` yields what a replica sends."""

    def __init__(self, content: bytes, image: str = IMAGE, piece_bytes: int = PIECE_BYTES) -> None:
        self.id = image
        self.content = content
        self._piece_bytes = piece_bytes
        self.digests = b"".join(
            sha256(self._segment(number)).digest() for number in range(segment_count(len(content)))
        )

    def order(
        self,
        *replicas: str,
        format: ImageFormat = ImageFormat.QCOW2,
        virtual_bytes: int = MIB,
    ) -> ImageOrder:
        return ImageOrder(
            id=self.id,
            format=format,
            size_bytes=len(self.content),
            virtual_bytes=virtual_bytes,
            segments_sha256=sha256(self.digests).hexdigest(),
            replicas=replicas,
        )

    def pieces(self, first: int) -> Iterator[bytes]:
        for number in range(first, segment_count(len(self.content))):
            segment = self._segment(number)
            for start in range(0, len(segment), self._piece_bytes):
                yield segment[start : start + self._piece_bytes]

    def _segment(self, number: int) -> bytes:
        start = segment_offset(number)
        return self.content[start : start + segment_size(len(self.content), number)]


class Replicas:
    """Several of them, by address; a test says which one does what."""

    def __init__(self, image: StoredImage) -> None:
        self.image = image
        # Further ones that all of them have, by id.
        self.more: dict[str, StoredImage] = {}
        self.asked: list[tuple[str, int]] = []
        self.away: set[str] = set()
        self.refusing: dict[str, Problem] = {}
        # What one sends instead, or after how many pieces its stream breaks.
        self.others: dict[str, StoredImage] = {}
        self.break_after: dict[str, int] = {}
        self.broken = asyncio.Event()

    async def dial(self, address: str, request: ImageRequest) -> AnswerStream:
        self.asked.append((address, request.first))
        if address in self.away:
            raise Disconnected(f"{address} did not accept a connection")
        return AnswerStream(self._answers(address, request))

    def _answers(self, address: str, request: ImageRequest) -> Iterator[ImageAnswer]:
        image = self.more.get(request.image, self.image)
        assert request.image == image.id
        if address in self.refusing:
            yield ImageRefused(problem=self.refusing[address])
            return
        yield ImageHead(digests=image.digests)
        sent = self.others.get(address, image).pieces(request.first)
        for number, piece in enumerate(sent):
            if number == self.break_after.get(address):
                self.broken.set()
                return
            yield ImagePiece(data=memoryview(piece))


class AnswerStream:
    def __init__(self, answers: Iterator[ImageAnswer]) -> None:
        self._answers = answers

    async def receive(self) -> ImageAnswer:
        answer = next(self._answers, None)
        if answer is None:
            raise Disconnected("the stream ended")
        return answer

    async def close(self) -> None:
        self._answers = iter(())
