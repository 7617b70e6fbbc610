"""Tests images on real replicas: which uploads are accepted, and where the copies go."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager

import pytest

from controlplane.services.schemas.cluster_views import ClusterView
from shared.model import OperationState
from shared.records.images import SEGMENT_BYTES, ImageFormat, ImageState
from shared.text.units import MIB
from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.publisher import Publisher, published
from tests.integration.replica_api import Api, Refused, problem_of, until
from tests.integration.replica_process import Cell, ReplicaProcess
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import SHORT_LEASE, World

pytestmark = pytest.mark.etcd


@pytest.fixture(scope="module")
def module_replica(module_etcd: EtcdCluster) -> Iterator[ReplicaProcess]:
    """A replica that may import what this machine publishes."""
    with Cell(module_etcd.endpoints) as cell:
        images = {"allow_private_sources": True, "sources_ca": str(cell.files.ca_file)}
        with ReplicaProcess(cell, settings={"images": images}) as replica:
            yield replica


def a_disk(size_bytes: int = 5 * MIB) -> bytes:
    """Return a raw disk that is like no other."""
    return os.urandom(size_bytes)


async def test_uploaded_image_becomes_ready_with_its_checksum(shared_world: World) -> None:
    api, content = shared_world.api, a_disk()
    waiting = await api.write("POST", "/images", {"name": "uploaded"})
    assert (await api.image("uploaded")).state is ImageState.WAITING
    filled = await api.upload("uploaded", content)
    assert filled.id == waiting.id
    await api.done(filled)
    image = await api.image("uploaded")
    assert (image.state, image.format) == (ImageState.READY, ImageFormat.RAW)
    assert (image.size_bytes, image.virtual_bytes) == (len(content), len(content))
    assert image.sha256 == hashlib.sha256(content).hexdigest()
    assert image.replicas == ("r1",)
    on_disk = shared_world.replica.data_dir / "images" / f"{image.id}.img"
    assert on_disk.read_bytes() == content


async def test_a_wrong_checksum_leaves_nothing(shared_world: World) -> None:
    api = shared_world.api
    await api.write("POST", "/images", {"name": "mistaken"})
    with pytest.raises(Refused) as refused:
        await api.upload("mistaken", a_disk(), sha256="0" * 64)
    assert refused.value.problem.code == "checksum_mismatch"
    image = await api.image("mistaken")
    assert (image.state, image.received_bytes) == (ImageState.WAITING, 0)
    assert list((shared_world.replica.data_dir / "images").glob(f"{image.id}*")) == []


@pytest.fixture
def web(module_replica: ReplicaProcess) -> Iterator[Publisher]:
    with published(*module_replica.cell.replica_files("web")) as publisher:
        yield publisher


async def test_image_import_continues_after_a_broken_connection(
    shared_world: World, web: Publisher
) -> None:
    api, content = shared_world.api, a_disk(12 * MIB)
    web.files["/debian.img"] = content
    web.redirects["/latest"] = "/debian.img"
    web.breaks_at = 5 * MIB
    source = {"url": web.url("/latest"), "sha256": hashlib.sha256(content).hexdigest()}
    begun = await api.write("POST", "/images", {"name": "imported", "source": source})
    await api.done(begun)
    image = await api.image("imported")
    assert (image.state, image.source) == (ImageState.READY, source["url"])
    # It went on from where it broke.
    parts = [part for path, part in web.asked if path == "/debian.img"]
    assert parts == ["", f"bytes={5 * MIB}-", f"bytes={10 * MIB}-"]


async def test_secrets_of_an_image_url_appear_in_no_event_record_or_log(
    shared_world: World, web: Publisher
) -> None:
    api = shared_world.api
    web.files["/signed.img"] = a_disk()
    url = web.url("/signed.img?signature=s3cr3t").replace("127", "ada:passw0rd@127", 1)
    begun = await api.write("POST", "/images", {"name": "signed", "source": {"url": url}})
    await api.done(begun)
    assert (await api.image("signed")).source.endswith("/signed.img?…")
    assert web.asked == [("/signed.img?signature=s3cr3t", "")]
    texts = [
        (await api.send("GET", f"/api/v1/{each}")).text for each in ("events", "audit-records")
    ]
    texts.append(shared_world.replica.log_text())
    assert not [each for each in texts if "s3cr3t" in each or "passw0rd" in each]


@pytest.mark.parametrize(
    ("content", "path", "code"),
    [
        (b"\x1f\x8b" + bytes(510), "/a", "image_unfit"),
        (bytes(512), "/a?checked", "checksum_mismatch"),
        (bytes(512), "/missing", "source_failed"),
        (bytes(512), "/loop", "source_failed"),
        (bytes(512), "/to-http", "source_refused"),
    ],
)
async def test_an_import_that_fails_says_why_and_can_be_tried_again(
    shared_world: World, web: Publisher, content: bytes, path: str, code: str
) -> None:
    api = shared_world.api
    web.files["/a"] = content
    web.redirects |= {"/loop": "/loop", "/to-http": "http://127.0.0.1/a"}
    source = {"url": web.url(path)} | ({"sha256": "0" * 64} if "checked" in path else {})
    for _ in range(2):
        begun = await api.write("POST", "/images", {"name": "unfit", "source": source})
        ended = await api.ended(begun)
        assert ended.state is OperationState.FAILED
        assert ended.error is not None
        assert ended.error.code == code
        image = await api.image("unfit")
        assert (image.state, image.fault) == (ImageState.FAILED, ended.error)
        assert list((shared_world.replica.data_dir / "images").glob(f"{image.id}*")) == []


async def test_image_of_a_vms_disk_cannot_be_deleted_before_the_vm(shared_world: World) -> None:
    api = shared_world.api
    await api.write("POST", "/images", {"name": "needed"})
    await api.done(await api.upload("needed", a_disk()))
    disk = {"name": "root", "size_gib": 1, "source": {"image": "needed"}}
    await api.done(await api.create("user", disks=[disk], power="stopped"))
    assert (await api.image("needed")).vms == 1
    refused = problem_of(await api.send("DELETE", "/api/v1/images/needed"))
    assert (refused.code, refused.status) == ("in_use", 409)
    assert "user" in refused.detail
    await api.done(await api.delete("user"))
    assert (await api.send("DELETE", "/api/v1/images/needed")).status_code == 200


@asynccontextmanager
async def three_replicas(world: World) -> AsyncIterator[tuple[list[ReplicaProcess], Api]]:
    """Yield the replicas beside the world's, and a client of one of them."""
    cell = world.cell
    with ExitStack() as stack:
        others = [
            stack.enter_context(ReplicaProcess(cell, name, SHORT_LEASE, leads=False))
            for name in ("r2", "r3")
        ]
        async with Api(others[0].api_url, cell, cell.token) as api:

            async def know_each_other() -> bool:
                return len((await api.get(ClusterView, "/cluster")).replicas) == 3

            await until(know_each_other, "three replicas")
            yield others, api


async def test_every_replica_comes_to_have_it_also_one_that_was_away(world: World) -> None:
    async with three_replicas(world) as ((second, third), api):
        third.kill()
        content = a_disk(SEGMENT_BYTES + 3 * MIB)
        await api.write("POST", "/images", {"name": "debian"})
        # A majority of three has it without the one that is away.
        await api.done(await api.upload("debian", content))
        assert (await world.api.image("debian")).state is ImageState.READY
        await asyncio.to_thread(third.restart)

        async def is_everywhere() -> bool:
            return (await api.image("debian")).replicas == ("r1", "r2", "r3")

        await until(is_everywhere, "a copy on every replica")
        image_id = (await api.image("debian")).id
        for replica in (world.replica, second, third):
            held = replica.data_dir / "images" / f"{image_id}.img"
            assert held.read_bytes() == content
        await world.api.send("DELETE", f"/api/v1/images/{image_id}")

        async def is_gone() -> bool:
            folders = (each.data_dir / "images" for each in (world.replica, second, third))
            return not any(path.name.startswith(image_id) for f in folders for path in f.iterdir())

        await until(is_gone, "disks without it")


async def test_an_upload_that_broke_off_goes_on(shared_world: World) -> None:
    api, content = shared_world.api, a_disk(12 * MIB)
    await api.write("POST", "/images", {"name": "cut-off"})

    async def half() -> AsyncIterator[bytes]:
        yield content[: 6 * MIB]
        raise OSError("the line is dead")

    with pytest.raises(OSError, match="line"):
        await api.upload("cut-off", half())

    async def has_come() -> bool:
        return (await api.image("cut-off")).received_bytes == 6 * MIB

    await until(has_come, "what had come")
    sha256 = hashlib.sha256(content).hexdigest()
    await api.done(await api.upload("cut-off", content[6 * MIB :], offset=6 * MIB, sha256=sha256))
    assert (await api.image("cut-off")).sha256 == sha256


async def test_a_node_makes_a_disk_of_what_was_uploaded(shared_world: World) -> None:
    """Over the agents' own port, in two segments."""
    api, node, content = shared_world.api, WitnessNode("n1"), a_disk(SEGMENT_BYTES + MIB)
    await api.write("POST", "/images", {"name": "begun-with"})
    await api.done(await api.upload("begun-with", content))
    async with shared_world.agent(node):
        disk = {"name": "root", "size_gib": 1, "source": {"image": "begun-with"}}
        await api.done(await api.create("made", disks=[disk]))
        image_id = (await api.image("begun-with")).id
        assert node.storage.copies == {image_id: content}
        await api.done(await api.delete("made"))
