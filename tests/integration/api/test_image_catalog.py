"""Tests imports and updates from the catalog, on a real replica with a mirror on loopback."""

from __future__ import annotations

import hashlib
import os
from collections.abc import AsyncIterator, Iterator

import pytest

from controlplane.services.schemas.image_views import ImageList
from controlplane.services.schemas.views import OperationView
from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.publisher import Publisher, published
from tests.integration.replica_api import Api
from tests.integration.replica_process import Cell, ReplicaProcess
from tests.integration.world import World

pytestmark = pytest.mark.etcd

FOLDER, FILE = "/cloud.debian.org/images/cloud/trixie/latest", "debian-13-generic-amd64.qcow2"
DISK, SUMS = f"{FOLDER}/{FILE}", f"{FOLDER}/SHA512SUMS"
PAGE = b"<!DOCTYPE html><title>Please log in</title>"


@pytest.fixture(scope="module")
def module_replica(module_etcd: EtcdCluster) -> Iterator[ReplicaProcess]:
    with Cell(module_etcd.endpoints) as cell:
        images = {"sources_ca": str(cell.files.ca_file)}
        with ReplicaProcess(cell, settings={"images": images}) as replica:
            yield replica


@pytest.fixture
async def mirror(shared_world: World) -> AsyncIterator[Publisher]:
    with published(*shared_world.cell.replica_files("web")) as publisher:
        publisher.files = new_build()
        await set_mirror(shared_world.api, publisher, internal=True)
        yield publisher


async def set_mirror(api: Api, publisher: Publisher, *, internal: bool) -> None:
    body = {"url": publisher.url("/"), "internal": internal}
    assert (await api.send("PUT", "/api/v1/image-catalog/mirror", body)).is_success


def new_build() -> dict[str, bytes]:
    disk = os.urandom(5 * 2**20)
    return {DISK: disk, SUMS: f"{hashlib.sha512(disk).hexdigest()}  {FILE}\n".encode()}


async def import_as(api: Api, name: str) -> OperationView:
    return await api.ended(
        await api.write("POST", "/images", {"name": name, "catalog": "debian-13"})
    )


def requested(publisher: Publisher) -> list[str]:
    return [path for path, _ in publisher.asked]


async def test_update_downloads_only_a_changed_build(
    shared_world: World, mirror: Publisher
) -> None:
    api = shared_world.api
    await import_as(api, "base")
    first = await api.image("base")
    await api.done(await api.write("POST", "/images/base/actions/update"))
    assert requested(mirror) == [SUMS, DISK, SUMS]
    assert await api.image("base") == first

    mirror.files = new_build()
    await api.done(await api.write("POST", "/images/base/actions/update"))
    assert (await api.image("base")).sha256 == hashlib.sha256(mirror.files[DISK]).hexdigest()
    old = await api.image(f"base.{first.created_at:%Y%m%d}")
    assert (old.id, old.superseded) == (first.id, True)


async def test_build_that_changes_after_its_checksum_is_imported_by_the_retry(
    shared_world: World, mirror: Publisher
) -> None:
    mirror.next_files = new_build()
    assert (await import_as(shared_world.api, "raced")).error is None
    assert requested(mirror) == [SUMS, DISK, SUMS, DISK]


@pytest.mark.parametrize(
    ("path", "content", "reason", "requests"),
    [
        (DISK, bytes(512), "does not match its checksum", [SUMS, DISK] * 2),
        (DISK, PAGE, "it is a web page", [SUMS, DISK]),
        (SUMS, PAGE, "it is a web page", [SUMS] * 2),
    ],
    ids=["wrong checksum", "page as image", "page as checksums"],
)
async def test_failed_import_leaves_nothing(
    shared_world: World,
    mirror: Publisher,
    path: str,
    content: bytes,
    reason: str,
    requests: list[str],
) -> None:
    mirror.files[path] = content
    failed = await import_as(shared_world.api, "broken")
    assert failed.error is not None
    assert reason in failed.error.detail
    assert requested(mirror) == requests
    images = await shared_world.api.get(ImageList, "/images")
    assert "broken" not in [image.name for image in images.items]
    assert not list((shared_world.replica.data_dir / "images").glob(f"{failed.target}*"))


async def test_only_the_internal_server_itself_may_have_a_private_address(
    shared_world: World, mirror: Publisher
) -> None:
    api = shared_world.api
    with published(*shared_world.cell.replica_files("web")) as other:
        mirror.redirects[SUMS] = other.url(SUMS)
        redirected = await import_as(api, "redirected")
        body = {"name": "by-url", "source": {"url": mirror.url(DISK)}}
        by_url = await api.ended(await api.write("POST", "/images", body))
        await set_mirror(api, other, internal=False)
        unmarked = await import_as(api, "unmarked")
    for operation in (redirected, by_url, unmarked):
        assert operation.error is not None
        assert operation.error.code == "source_refused"
    assert (requested(mirror), requested(other)) == ([SUMS], [])
