"""Images among replicas that die, lose their disks and come back."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

import pytest

from controlplane.services.history.operations import get_operation
from controlplane.services.resources.images import IMAGES, make_image
from controlplane.services.resources.named_resources import delete_item, get_item
from controlplane.services.schemas.requests import ImageSource, NewImage, WaitQuery
from shared.model import OperationState
from shared.records.images import IMAGE_METHOD, ImageRefused, ImageRequest, ImageState
from shared.text.units import MIB
from tests.sim.cluster import ADMIN, ClusterSettings, SimCluster
from tests.sim.components.image_disk import ImageDisk
from tests.sim.components.process import Process, adopt_by_context
from tests.sim.virtual_loop import run_virtual

URL = "https://images.example/debian.img"
CONTENT = random.Random(1).randbytes(5 * MIB)
# Of two segments.
LARGE = random.Random(1).randbytes(65 * MIB)
NAMES = ("replica-1", "replica-2", "replica-3")

Story = Callable[[SimCluster], Awaitable[None]]


def run(story: Story, content: bytes = CONTENT) -> None:
    async def main() -> None:
        settings = ClusterSettings(replicas=3, nodes=1)
        cluster = SimCluster(settings, random.Random(4))
        cluster.web.contents[URL] = content
        await cluster.start()
        await cluster.until_ready()
        # Every replica is registered by now.
        await asyncio.sleep(10)
        await story(cluster)
        await cluster.stop()

    run_virtual(main(), adopt_by_context)


async def begin(cluster: SimCluster, name: str, url: str = URL) -> str:
    """Ask a replica for an import, and return its operation's id."""
    context, process = cluster.control_plane(name).context(), cluster.replicas[name].process
    assert process is not None
    new = NewImage(name="debian", source=ImageSource(url=url))
    return (await process.spawn(make_image(context, ADMIN, new), "a user's request")).id


async def everywhere(cluster: SimCluster) -> None:
    """Look, after a minute, whether each replica has the content, and the record says so."""
    await asyncio.sleep(60)
    await cluster.until_ready()
    assert (await get_item(cluster.context(), ADMIN, IMAGES, "debian")).replicas == NAMES
    for replica in cluster.replicas.values():
        (image_id,) = replica.images.ids()
        assert replica.images.read(image_id, 0, len(LARGE)) == cluster.web.contents[URL]


@pytest.mark.parametrize("killed", [None, *NAMES])
def test_an_import_is_finished_whoever_dies(killed: str | None) -> None:
    async def story(cluster: SimCluster) -> None:
        operation_id = await begin(cluster, "replica-2")
        await asyncio.sleep(1)
        if killed is not None:
            cluster.replicas[killed].crash()
        await asyncio.sleep(60)
        await cluster.until_ready()
        ended = await get_operation(cluster.context(), ADMIN, operation_id, WaitQuery(wait=120))
        assert ended.state is OperationState.SUCCEEDED, ended.error
        if killed is not None:
            cluster.replicas[killed].start()
        await everywhere(cluster)

    run(story, LARGE)


def test_a_url_with_a_secret_dies_with_the_replica_that_knew_it() -> None:
    async def story(cluster: SimCluster) -> None:
        cluster.web.contents[f"{URL}?…"] = LARGE
        operation_id = await begin(cluster, "replica-2", f"{URL}?key=secret")
        await asyncio.sleep(1)
        cluster.replicas["replica-2"].crash()
        await asyncio.sleep(60)
        await cluster.until_ready()
        ended = await get_operation(cluster.context(), ADMIN, operation_id, WaitQuery(wait=120))
        assert ended.state is OperationState.FAILED
        assert ended.error is not None
        assert "import the image again" in ended.error.detail

    run(story, LARGE)


def test_a_replica_that_lost_its_disk_fetches_all_again() -> None:
    async def story(cluster: SimCluster) -> None:
        await begin(cluster, "replica-1")
        await everywhere(cluster)
        for replica in (cluster.replicas["replica-1"], cluster.replicas["replica-2"]):
            replica.crash()
            replica.images = ImageDisk()
            replica.start()
            await asyncio.sleep(30)
            await cluster.until_ready()
            await everywhere(cluster)
        image = await get_item(cluster.context(), ADMIN, IMAGES, "debian")
        assert image.state is ImageState.READY

    run(story)


def test_a_node_asks_for_images_and_is_sent_those_of_its_vms_only() -> None:
    async def story(cluster: SimCluster) -> None:
        await begin(cluster, "replica-1")
        await everywhere(cluster)
        image = await get_item(cluster.context(), ADMIN, IMAGES, "debian")

        async def fetch() -> object:
            stream = await cluster.network.dial("replica-2:8444", IMAGE_METHOD)
            await stream.send(ImageRequest(image=image.id))
            return await stream.receive()

        node = Process("node-1", "a stranger's process")
        refused = await node.spawn(fetch(), "fetch")
        assert isinstance(refused, ImageRefused)
        assert refused.problem.code == "unavailable"

    run(story)


def test_deleted_image_is_removed_from_a_replica_that_was_away() -> None:
    async def story(cluster: SimCluster) -> None:
        await begin(cluster, "replica-1")
        await everywhere(cluster)
        away = cluster.replicas["replica-3"]
        away.crash()
        await asyncio.sleep(30)
        await cluster.until_ready()
        await delete_item(cluster.context(), ADMIN, IMAGES, "debian")
        await asyncio.sleep(10)
        assert [len(replica.images.ids()) for replica in cluster.replicas.values()] == [0, 0, 1]
        away.start()
        await asyncio.sleep(30)
        assert away.images.ids() == []

    run(story)
