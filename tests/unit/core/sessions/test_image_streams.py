"""Tests that replicas send an image only to nodes whose VMs need it."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.images.contents import ImageContents
from controlplane.images.settings import ImageSettings
from controlplane.sessions import image_streams
from controlplane.sessions.image_streams import ImageStreams
from shared.parts.attachments import DiskOrigin
from shared.records.images import (
    PIECE_BYTES,
    SEGMENT_BYTES,
    ImageHead,
    ImagePiece,
    ImageRefused,
    ImageRequest,
)
from shared.runtime.executor import inline
from shared.text.units import MIB
from tests.sim.components.image_disk import ImageDisk
from tests.worlds.core.world import CoreWorld

ORIGINS = (
    DiskOrigin(disk="root", image="image-1"),
    DiskOrigin(disk="data", image="image-2", copied=True),
)
CONTENT = random.Random(1).randbytes(MIB + 5)


class Site:
    """A replica with one content, and ``n1`` with a VM."""

    def __init__(self, content: bytes = CONTENT) -> None:
        self.core = CoreWorld()
        disk = ImageDisk()
        disk.write_draft("image-1", 0, content)
        disk.place("image-1", b"digests")
        contents = ImageContents(disk, inline, ImageSettings())
        self.streams = ImageStreams(self.core.state, contents)
        self.vm_id = self.core.running()

    def give(self, *origins: DiskOrigin) -> None:
        vm = replace(self.core.vm(self.vm_id), origins=origins)
        self.core.state.put(vm, self.core.state.revision)
        self.core.state.changes.notify()

    async def ask(self, image_id: str = "image-1", first: int = 0, node: str = "n1") -> list[Any]:
        request = ImageRequest(image=image_id, first=first)
        return [answer async for answer in self.streams.send(request, node)]


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_streams, "CATCH_UP_S", 0.05)
    monkeypatch.setattr(image_streams, "QUEUE_WAIT_S", 0.05)


async def test_a_node_is_sent_what_its_vms_began_with() -> None:
    site = Site()
    site.give(*ORIGINS)
    head, *pieces = await site.ask()
    assert head == ImageHead(digests=b"digests")
    assert all(isinstance(piece, ImagePiece) for piece in pieces)
    assert [len(piece.data) for piece in pieces] == [PIECE_BYTES, 5]
    assert b"".join(piece.data for piece in pieces) == CONTENT


async def test_a_fetch_goes_on_at_a_segment() -> None:
    site = Site(bytes(SEGMENT_BYTES) + b"the rest")
    site.give(*ORIGINS)
    assert (await site.ask(first=1))[1:] == [ImagePiece(data=memoryview(b"the rest"))]
    assert (await site.ask(first=2))[1:] == []


async def test_image_is_refused_to_nodes_whose_vms_do_not_need_it() -> None:
    site = Site()
    site.core.join("n2")
    for asked in (site.ask(), site.ask(node="n2"), site.ask(node="n3")):
        (refused,) = await asked
        assert refused.problem.code == "unavailable"
    site.give(*ORIGINS)
    (refused,) = await site.ask(node="n2")
    assert refused.problem.code == "unavailable"
    # It is the node's, and not here.
    (refused,) = await site.ask("image-2")
    assert refused.problem.code == "unavailable"


async def test_a_replica_that_has_not_seen_the_vm_yet_waits_for_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(image_streams, "CATCH_UP_S", 10)
    site = Site()
    asking = asyncio.ensure_future(site.ask())
    await asyncio.sleep(0.01)
    assert not asking.done()
    site.give(*ORIGINS)
    assert len(await asking) == 3


async def test_few_are_sent_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site()
    site.give(*ORIGINS)
    request = ImageRequest(image="image-1")
    open_ones = [site.streams.send(request, "n1") for _ in range(image_streams.STREAMS_MAX)]
    for each in open_ones:
        assert isinstance(await anext(each), ImageHead)
    (refused,) = await site.ask()
    assert isinstance(refused, ImageRefused)
    assert refused.problem.retryable
    await open_ones[0].aclose()
    assert len(await site.ask()) == 3
