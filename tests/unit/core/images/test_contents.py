"""Tests a replica's image files: one writer at a time, and no partial content kept as whole."""

from __future__ import annotations

import errno
import hashlib
import random
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pytest

from controlplane.images import copying, intake
from controlplane.images.contents import ImageContents
from controlplane.images.files import ImageFiles, ImageFolder
from controlplane.images.settings import ImageSettings
from shared.errors import (
    Disconnected,
    DiskFull,
    ImageUnfit,
    NotFound,
    PayloadTooLarge,
    StateConflict,
    Unavailable,
)
from shared.records.images import Image, ImageFormat
from shared.runtime.executor import inline
from shared.text.units import GIB, KIB, MIB
from tests.sim.components.image_disk import ImageDisk
from tests.worlds.core.world import BORN

SEGMENT = 256 * KIB
CONTENT = random.Random(1).randbytes(3 * SEGMENT - SEGMENT // 2)
IMAGE = "image-1"


@pytest.fixture(autouse=True)
def _small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (intake, copying):
        monkeypatch.setattr(module, "SEGMENT_BYTES", SEGMENT)
    monkeypatch.setattr(intake, "STEP_BYTES", SEGMENT // 4)
    monkeypatch.setattr(copying, "PART_BYTES", SEGMENT // 2)


@pytest.fixture(params=["disk", "memory"])
def files(request: pytest.FixtureRequest, tmp_path: Path) -> ImageFiles:
    return ImageFolder(tmp_path / "images") if request.param == "disk" else ImageDisk()


def contents(files: ImageFiles, **settings: Any) -> ImageContents:
    return ImageContents(files, inline, ImageSettings(**{"keep_free_gib": 0, **settings}))


async def pieces(content: bytes, *, breaks: bool = False) -> AsyncGenerator[bytes]:
    for start in range(0, len(content), 10_000):
        yield content[start : start + 10_000]
    if breaks:
        raise Disconnected("the client went away")


async def taken(held: ImageContents, content: bytes = CONTENT) -> Image:
    """Take a content in and return its image's record."""
    async with held.intake(IMAGE) as taking:
        await taking.add(pieces(content))
        found = await taking.finish("")
    assert found.format is ImageFormat.RAW
    assert found.sha256 == hashlib.sha256(content).hexdigest()
    return Image(
        id=IMAGE,
        name="debian",
        created_at=BORN,
        updated_at=BORN,
        size_bytes=found.size_bytes,
        segments_sha256=found.segments_sha256,
        replicas=("r1", "r2"),
    )


async def test_stored_image_is_found_by_the_next_process(files: ImageFiles) -> None:
    before = contents(files)
    image = await taken(before)
    now = contents(files)
    await now.scan(lambda _: False)
    assert now.held == before.held == {IMAGE: image.segments_sha256}
    assert await now.read(IMAGE, 10, 20) == CONTENT[10:30]
    assert len(await now.digests(IMAGE)) == 3 * 32
    await now.remove(IMAGE)
    assert files.ids() == []
    with pytest.raises(NotFound):
        await now.read(IMAGE, 0, 1)


async def test_upload_continues_after_a_broken_connection(files: ImageFiles) -> None:
    held, half = contents(files), 300_001
    with pytest.raises(Disconnected):
        async with held.intake(IMAGE) as taking:
            await taking.add(pieces(CONTENT[:half], breaks=True))
    assert held.received_bytes(IMAGE) == half
    with pytest.raises(StateConflict, match=f"{half} bytes"):
        async with held.intake(IMAGE, 5):
            pass
    async with held.intake(IMAGE, half) as taking:
        await taking.add(pieces(CONTENT[half:]))
        found = await taking.finish(hashlib.sha256(CONTENT).hexdigest())
    assert found.size_bytes == len(CONTENT)
    assert (held.received_bytes(IMAGE), files.drafts()) == (0, [])


async def test_refused_image_content_leaves_no_files(files: ImageFiles) -> None:
    for refusal, settings, content in (
        (ImageUnfit, {}, CONTENT + b"x"),
        (ImageUnfit, {}, b"\x1f\x8b" + CONTENT),
        (PayloadTooLarge, {"size_gib_max": len(CONTENT) / GIB / 2}, CONTENT),
        (DiskFull, {"keep_free_gib": 1e9}, CONTENT),
    ):
        held = contents(files, **settings)
        with pytest.raises(refusal):
            await taken(held, content)
        assert (files.drafts(), files.ids(), held.partial_ids()) == ([], [], ())


async def test_image_content_has_one_writer_at_a_time(files: ImageFiles) -> None:
    held = contents(files)
    async with held.intake(IMAGE) as taking:
        assert held.is_in_hand(IMAGE)
        with pytest.raises(StateConflict):
            await held.remove(IMAGE)
        with pytest.raises(StateConflict):
            async with held.intake(IMAGE):
                pass
        await taking.add(pieces(CONTENT))
        await taking.finish("")
    assert not held.is_in_hand(IMAGE)


class Peers:
    """Replicas that send what ``at`` has; what they are asked for is counted."""

    def __init__(self, at: ImageContents) -> None:
        self._at = at
        self.lying: set[str] = set()
        self.reads: list[tuple[str, int]] = []
        self.reads_left = 100

    async def digests(self, replica: str, image_id: str) -> bytes:
        return b"?" if replica in self.lying else await self._at.digests(image_id)

    async def read(self, replica: str, image_id: str, offset: int, length: int) -> bytes:
        self.reads_left -= 1
        if self.reads_left < 0:
            raise Unavailable("they are gone")
        self.reads.append((replica, offset))
        return (
            bytes(length)
            if replica in self.lying
            else await self._at.read(image_id, offset, length)
        )


async def test_a_copy_goes_on_over_a_restart_and_past_who_lies(files: ImageFiles) -> None:
    source = contents(ImageDisk())
    image, peers = await taken(source), Peers(source)
    peers.lying, peers.reads_left = {"r1"}, 5
    with pytest.raises(Unavailable):
        await contents(files).copy(image, image.replicas, peers)
    # Two parts of a segment from who lies, two from the other; the next segment had begun.
    assert [replica for replica, _ in peers.reads] == ["r1", "r1", "r2", "r2", "r1"]
    peers.lying, peers.reads_left, peers.reads = set(), 100, []
    again = contents(files)
    await again.scan(lambda image_id: image_id == IMAGE)
    await again.copy(image, image.replicas, peers)
    assert peers.reads[0] == ("r1", SEGMENT)
    assert await again.read(IMAGE, 0, len(CONTENT)) == CONTENT
    assert again.held == source.held


async def test_image_file_restored_by_hand_is_found_on_the_next_look(files: ImageFiles) -> None:
    held = contents(files)
    await held.scan(lambda _: False)
    image = await taken(contents(files))
    assert held.held == {}
    await held.poll_again(IMAGE)
    assert held.held == {IMAGE: image.segments_sha256}
    await held.poll_again("image-2")
    assert len(held.held) == 1


async def test_a_copy_takes_the_place_of_an_upload_that_broke_off(files: ImageFiles) -> None:
    source, held = contents(ImageDisk()), contents(files)
    image = await taken(source)
    with pytest.raises(Disconnected):
        async with held.intake(IMAGE) as taking:
            await taking.add(pieces(CONTENT + bytes(SEGMENT), breaks=True))
    await held.copy(image, image.replicas, Peers(source))
    assert await held.read(IMAGE, 0, 2 * len(CONTENT)) == CONTENT
    assert held.partial_ids() == ()


async def test_a_draft_that_nobody_goes_on_with_is_deleted(files: ImageFiles) -> None:
    files.write_draft(IMAGE, 0, b"half")
    await contents(files).scan(lambda _: False)
    assert files.drafts() == []


async def test_a_disk_that_fails_is_told_in_our_words() -> None:
    class Broken(ImageDisk):
        code = errno.EIO

        def read(self, image_id: str, offset: int, length: int) -> bytes:
            raise OSError(self.code, "broken")

    disk = Broken()
    with pytest.raises(Unavailable):
        await contents(disk).read(IMAGE, 0, MIB)
    disk.code = errno.ENOSPC
    with pytest.raises(DiskFull):
        await contents(disk).read(IMAGE, 0, MIB)
