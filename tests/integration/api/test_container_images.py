"""Tests a real replica's pulls from Debian's docker-registry, which skopeo fills."""

from __future__ import annotations

import asyncio
import os
import subprocess

import pytest

from controlplane.store import keys
from shared.model import OperationState
from shared.parts.containers import HEADER_BYTES
from shared.records.images import ImageFormat
from shared.text.units import MIB
from tests.integration.registry import PASSWORD, USER, running_registry
from tests.integration.replica_process import Cell, ReplicaProcess
from tests.worlds.core.container_images import Layout, entry

pytestmark = pytest.mark.etcd

LOGIN = {"user": USER, "password": PASSWORD}
WEB = Layout([entry("a", b"old")], [entry("a", b"new")], Cmd=["/a"], Volumes={"/data": {}})


@pytest.fixture(scope="module")
def module_replica(module_etcd):
    with Cell(module_etcd.endpoints) as cell:
        images = {"allow_private_sources": True, "sources_ca": str(cell.files.ca_file)}
        with ReplicaProcess(cell, settings={"images": images}) as replica:
            yield replica


@pytest.fixture(scope="module")
def registry(module_replica, tmp_path_factory):
    directory = tmp_path_factory.mktemp("registry")
    with running_registry(directory, *module_replica.cell.replica_files("registry")) as running:
        running.web = running.push(WEB.write(directory / "web"), "shop/web:1.4")
        yield running


async def pull(world, name, url, **login):
    return await world.api.write("POST", "/images", {"name": name, "source": {"url": url, **login}})


def file_of(world, image, path):
    disk = world.replica.data_dir / "images" / f"{image.id}.img"
    return subprocess.check_output(("unsquashfs", "-o", str(HEADER_BYTES), "-cat", disk, path))


async def seeds(world):
    store = world.store()
    try:
        return [item async for page in store.scan(f"{keys.LIBRARY}seeds/") for item in page.items]
    finally:
        await store.close()


@pytest.mark.parametrize("options", [("--format=v2s2",), ("--dest-compress-format=zstd",)])
async def test_image_is_pulled_and_its_password_is_gone(shared_world, registry, tmp_path, options):
    name = options[0].rpartition("=")[2]
    layout = Layout([entry("a", name.encode())], Volumes={"/data": {}})
    url = registry.push(layout.write(tmp_path), f"shop/{name}", *options)
    await shared_world.api.done(await pull(shared_world, name, url, **LOGIN))
    image = await shared_world.api.image(name)
    assert (image.format, image.container.volumes) == (ImageFormat.CONTAINER, ("/data",))
    assert file_of(shared_world, image, "a") == name.encode()
    assert not await seeds(shared_world)
    audit = await shared_world.api.send("GET", "/api/v1/audit-records")
    assert PASSWORD not in audit.text + shared_world.replica.log_text()


@pytest.mark.parametrize(
    ("tag", "login", "message"),
    [
        ("2", LOGIN, "has no tag '2' of shop/web"),
        ("1.4", {**LOGIN, "password": "wrong"}, "has refused the login of 'ada'"),
        ("1.4", {}, "requires a login"),
    ],
)
async def test_failed_pull_says_why(shared_world, registry, tag, login, message):
    url = registry.web.replace("1.4", tag)
    ended = await shared_world.api.ended(await pull(shared_world, "failed", url, **login))
    assert (ended.state, message in ended.error.detail) == (OperationState.FAILED, True)
    assert not await seeds(shared_world)


@pytest.mark.parametrize("kind", ["oci-archive", "docker-archive"])
async def test_archive_that_skopeo_wrote_is_uploaded(shared_world, tmp_path, kind):
    places = (f"oci:{WEB.write(tmp_path / 'web')}:1", f"{kind}:{tmp_path / 'web.tar'}")
    await asyncio.to_thread(subprocess.check_call, ("skopeo", "--insecure-policy", "copy", *places))
    api = shared_world.api
    await api.write("POST", "/images", {"name": kind})
    await api.done(await api.upload(kind, (tmp_path / "web.tar").read_bytes()))
    assert file_of(shared_world, await api.image(kind), "a") == b"new"


async def test_killed_replica_leaves_no_files_and_pulls_again(shared_world, registry, tmp_path):
    content, replica = os.urandom(12 * MIB), shared_world.replica
    url = registry.push(Layout([entry("a", content)]).write(tmp_path), "shop/large")
    before = {*(replica.data_dir / "images").glob("*")}
    registry.stalls_after = 10 * MIB
    begun = await pull(shared_world, "large", url, **LOGIN)
    assert await asyncio.to_thread(registry.stalled.wait, 30)
    (stored,) = await seeds(shared_world)
    assert PASSWORD.encode() not in stored.value
    replica.kill()
    assert {*(replica.data_dir / "images").glob("*")} == before
    registry.stalls_after = 0
    await asyncio.to_thread(replica.start)
    await shared_world.api.done(begun)
    assert file_of(shared_world, await shared_world.api.image("large"), "a") == content
