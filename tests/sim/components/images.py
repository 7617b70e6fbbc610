"""An image for the simulation's VMs to begin with, small enough to be read and hashed for free."""

from __future__ import annotations

from hashlib import sha256

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.images import (
    NoteCopy,
    RegisterImage,
    StoreContent,
    UpdateImage,
)
from controlplane.commands.transaction import Author, Transaction
from controlplane.images.catalog import BUILT_IN
from shared.model import DEFAULT_TENANT, DiskSpec
from shared.parts.containers import ContainerImage
from shared.parts.spec_parts import DiskSource
from shared.records.images import Image, ImageFormat, ImageState
from tests.sim.cluster import SimCluster

IMAGE = "base"
# Ten sectors of a raw disk.
CONTENT = bytes(range(256)) * 20
BY = Author("admin")


async def add_image(cluster: SimCluster, replaces: str = "", name: str = IMAGE) -> str:
    """Put the image on every replica's disk, as if it had come there long ago; return its id."""
    context = cluster.context()
    image_id, digest = context.new_id("image"), sha256(CONTENT)
    list_digest = sha256(digest.digest()).hexdigest()
    names = tuple(cluster.replicas)
    for replica in cluster.replicas.values():
        replica.images.write_draft(image_id, 0, CONTENT)
        replica.images.place(image_id, digest.digest())
    register = RegisterImage(
        id=image_id, name=name, tenant=DEFAULT_TENANT, source="", importer="", sha256="", by=BY
    )
    update = UpdateImage(id=image_id, image_id=replaces, catalog=BUILT_IN[0], importer="", by=BY)
    await context.execute(update if replaces else register)
    await context.execute(
        StoreContent(
            image_id=image_id,
            replica=names[0],
            format=ImageFormat.RAW,
            size_bytes=len(CONTENT),
            virtual_bytes=len(CONTENT),
            sha256=digest.hexdigest(),
            segments_sha256=list_digest,
            by=BY,
        )
    )
    for other in names[1:]:
        copy = NoteCopy(image_id=image_id, replica=other, segments_sha256=list_digest, is_here=True)
        await context.execute(copy)
    while context.state.images[image_id].record.state is not ImageState.READY:
        await context.state.changes.next()
    return image_id


class MarkAsContainer(Struct, frozen=True):
    image_id: str

    def decide(self, transaction: Transaction) -> None:
        image, container = transaction.resource(Image, self.image_id), ContainerImage(id="sha256:0")
        transaction.put(replace(image, format=ImageFormat.CONTAINER, container=container))


async def add_container_image(cluster: SimCluster, name: str) -> None:
    marking = MarkAsContainer(await add_image(cluster, name=name))
    await cluster.leading().leader.apply(marking, 5.0)


def from_image(name: str = "root", pool: str = "default", *, copy: bool = False) -> DiskSpec:
    return DiskSpec(name=name, size_gib=1, pool=pool, source=DiskSource(image=IMAGE, copy=copy))
