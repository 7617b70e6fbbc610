"""The bucket in memory, which the simulation uses, behaves as a real one does."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.worlds.vault.memory_bucket import MemoryBucket
from vault.bucket import s3
from vault.bucket.port import Bucket

World = tuple[Bucket, Callable[[float], None]]


@pytest.fixture(params=["memory", "radosgw"])
def world(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> World:
    if request.param == "memory":
        bucket = MemoryBucket()
        return bucket, bucket.sleep
    monkeypatch.setattr(s3, "PAGE", 2)
    gateway = request.getfixturevalue("gateway")
    return gateway.bucket(gateway.create_bucket()), time.sleep


def ignore(done: int, total: int) -> None:
    pass


def test_objects_are_read_replaced_and_deleted_and_their_versions_stay(
    world: World, tmp_path: Path
) -> None:
    bucket, _ = world
    assert (bucket.read("a"), list(bucket.objects()), list(bucket.versions())) == (None, [], [])
    for data in (b"first", b"", b"the third"):
        bucket.write("a", data)
    assert (bucket.read("a"), bucket.read("a", limit=3)) == (b"the third", b"the")
    versions = list(bucket.versions("a"))
    assert [(it.size, it.is_current) for it in versions] == [(9, True), (0, False), (5, False)]
    assert versions[0].at_s >= versions[2].at_s
    assert [(it.key, it.etag) for it in bucket.objects()] == [("a", versions[0].etag)]
    assert bucket.read("a", versions[1].version, limit=3) == b""

    bucket.delete(["a", "never"])

    assert (bucket.read("a"), list(bucket.objects())) == (None, [])
    assert [(it.size, it.is_current) for it in bucket.versions()] == [
        (size, False) for size in (9, 0, 5)
    ]
    (tmp_path / "a").write_bytes(b"a longer file")
    bucket.save(versions[2], tmp_path / "a")
    assert (tmp_path / "a").read_bytes() == b"first"


def test_listings_have_every_name(world: World) -> None:
    bucket, _ = world
    keys = sorted(["a b", "a+b", "a%41", "a%42", "a&<b>", "b/ü", "b/c~1", "c"])
    for key in keys:
        bucket.write(key, key.encode())

    assert [it.key for it in bucket.objects()] == keys
    assert [it.key for it in bucket.versions()] == keys
    assert [bucket.read(it.key) for it in bucket.objects("b/")] == [b"b/c~1", "b/ü".encode()]


def test_an_upload_follows_links_and_skips_equal_files_unless_forced(
    world: World, tmp_path: Path
) -> None:
    bucket, _ = world
    (tmp_path / "r/data").mkdir(parents=True)
    for name in ("r/equal", "r/other", "unnamed"):
        (tmp_path / name).write_bytes(b"ours")
    (tmp_path / "r/data/link").symlink_to(tmp_path / "unnamed")
    bucket.write("r/equal", b"ours")
    bucket.write("r/other", b"else")
    keys, seen = ["r/data/link", "r/equal", "r/other"], list[tuple[int, int]]()

    bucket.upload(tmp_path, keys, lambda *figures: seen.append(figures), force=False)

    assert [it.key for it in bucket.versions()] == [*keys, "r/other"]
    assert [bucket.read(key) for key in keys] == [b"ours"] * 3
    assert seen[-1] == (12, 12)
    bucket.upload(tmp_path, ["r/equal"], ignore, force=True)
    assert len(list(bucket.versions("r/equal"))) == 2


def test_a_download_has_the_objects_of_its_time(world: World, tmp_path: Path) -> None:
    bucket, sleep = world
    for key in ("r/replaced", "r/data/deleted", "r~2/gone", "r/unnamed"):
        bucket.write(key, b"old")
    bucket.delete(["r~2/gone"])
    bucket.write("r/replaced", b"due")
    at_s = math.floor(max(it.at_s for it in bucket.versions())) + 1
    sleep(1.1)
    for key in ("r/replaced", "r/later"):
        bucket.write(key, b"new")
    bucket.delete(["r/data/deleted"])
    (tmp_path / "r").mkdir()
    (tmp_path / "r/replaced").write_bytes(b"bad")

    bucket.download(tmp_path, ["r/replaced", "r/data/deleted", "r~2/gone", "r/later"], at_s, ignore)

    found = {path.name: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    assert found == {"replaced": b"due", "deleted": b"old"}
