"""Tests that a node learns where to fetch its VMs' images, also when the source changes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from shared.messages.protocol import Desired, InSync
from shared.parts.attachments import DiskOrigin
from shared.records.images import Image, ImageFormat, ImageState
from tests.worlds.agent.pipes import PipeEnd
from tests.worlds.core.agent_sessions import Site, site
from tests.worlds.core.world import BORN

pytestmark = pytest.mark.virtual_clock

IMAGE = Image(
    id="image-1",
    name="debian",
    created_at=BORN,
    updated_at=BORN,
    state=ImageState.READY,
    format=ImageFormat.QCOW2,
    segments_sha256="aa",
    replicas=("r1",),
)
ORIGIN = DiskOrigin(disk="root", image="image-1")


def put(it: Site, image: Image) -> None:
    it.state.put(image, it.state.revision + 1)


async def addresses(stream: PipeEnd) -> tuple[str, ...]:
    """Return where the next message with an image says that it is."""
    while True:
        message: Desired = await stream.expect(Desired)
        if message.images:
            return message.images[0].replicas


async def test_a_node_learns_where_its_images_are() -> None:
    async with site() as it:
        stream = await it.joined()
        await stream.expect(InSync)
        vm_id = await it.permitted_vm()
        stored = it.state.vms[vm_id]
        put(it, IMAGE)
        it.state.put(replace(stored.record, origins=(ORIGIN,)), stored.revision)
        assert await addresses(stream) == ("192.0.2.10:8444",)
        # Another replica has a copy by now.
        put(it, replace(IMAGE, replicas=("r1", "r2")))
        assert await addresses(stream) == ("192.0.2.10:8444", "192.0.2.11:8444")
        # One has moved, which no record tells.
        it.replicas["r1"] = "192.0.2.20:8444"
        it.agent_sessions.refresh_replica_addresses()
        assert await addresses(stream) == ("192.0.2.20:8444", "192.0.2.11:8444")
