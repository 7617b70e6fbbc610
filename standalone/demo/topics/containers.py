"""Adds a container image, and a VM that runs it with a variable and a mount."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator

from controlplane.commands.resources.images import StoreContent
from controlplane.commands.transaction import Author
from shared.parts.containers import ContainerImage
from shared.records.images import ImageFormat
from standalone.demo.builder import Builder, Step
from standalone.simulated_node import SHARED_POOL

IMAGE = "tickets-1.4"
_DATA = "/var/lib/tickets"


async def _content() -> AsyncIterator[bytes]:
    yield b"simulated container image".ljust(4096, b"\0")


async def _add_image(builder: Builder) -> None:
    """Record a content as converted, since a real conversion needs sqfstar."""
    image_id = (await builder.post("/images", name=IMAGE))["target"]
    context = builder.cluster.control_plane.context()
    async with context.images.intake(image_id, 0) as intake:
        await intake.add(_content())
        content = await intake.finish("")
        container = ContainerImage(
            id=f"sha256:{hashlib.sha256(IMAGE.encode()).hexdigest()}",
            command=("/usr/bin/tickets", "serve"),
            user="tickets",
            volumes=(_DATA,),
            ports=("8080/tcp",),
        )
        command = StoreContent(
            image_id=image_id,
            replica=context.replica,
            format=ImageFormat.CONTAINER,
            size_bytes=content.size_bytes,
            virtual_bytes=content.virtual_bytes,
            sha256=content.sha256,
            segments_sha256=content.segments_sha256,
            container=container,
            by=Author("system"),
        )
        await context.execute(command)


async def _create_vm(builder: Builder) -> None:
    spec = {
        "vcpus": 1,
        "memory_mib": 256,
        "disks": [
            {"name": "root", "pool": SHARED_POOL, "source": {"image": IMAGE}},
            {"name": "data", "pool": SHARED_POOL, "size_gib": 2},
        ],
        "nics": [{"network": "office"}],
        "container": {
            "env": {"MAIL_SERVER": "mail.example.net"},
            "mounts": [{"disk": "data", "path": _DATA}],
        },
    }
    await builder.post("/vms", name="tickets", labels={"env": "dev", "role": "app"}, spec=spec)


STEPS = (Step(6, _add_image), Step(6, _create_vm))
