"""Tests which vault and which target may write to a prefix."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.worlds.vault.copied_target import (
    Target,
    changes,
    copied,
    recover,
    reported,
    returned,
    seal,
)
from tests.worlds.vault.memory_bucket import MemoryBucket
from vault.bucket.manifest import MANIFEST, OWNER
from vault.bucket.ownership import write_durably
from vault.engine.faults import Fault


def test_small_manifest_is_in_its_file_when_that_is_flushed(tmp_path, monkeypatch):
    sizes = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: sizes.append(os.fstat(descriptor).st_size))
    write_durably(tmp_path / MANIFEST, b"small")
    assert sizes[0] == len(b"small")


def refusal(target: Target, take_over: str | None = None) -> str:
    """Return the code with which a claim, or else a round, is refused without a change."""
    target.bucket.steps.clear()
    try:
        target.copy() if take_over is None else target.claim(take_over)
    except Fault as fault:
        code = fault.code
    else:
        return ""
    assert changes(target.bucket.steps) == []
    return code


@pytest.mark.parametrize("url", ["s3://acme/main", "s3://acme/other"], ids=["endpoint", "url"])
@pytest.mark.parametrize(
    ("content", "code"),
    [("", ""), ("files", "prefix_in_use"), ("marker", "prefix_in_use"), ("copy", "target_older")],
)
def test_another_place_must_be_empty(
    target: Target, tmp_path: Path, url: str, content: str, code: str
) -> None:
    target.back_up("vm-a", "a3")
    expected = reported(target.copy())
    target.bucket = copied(tmp_path / "other").bucket if content == "copy" else MemoryBucket()
    target.bucket.url = url
    if content == "files":
        target.bucket.put("vm-z/config", b"of somebody else")
    if content == "marker":
        target.bucket.put(OWNER, seal("another passphrase").owner(target.me))

    assert refusal(target, "") == code

    if not code:
        assert reported(target.copy()) == returned(target.bucket) == expected


def test_a_bucket_that_was_moved_is_continued(target: Target) -> None:
    moved = MemoryBucket("s3://acme/other")
    for key, data in target.bucket.content().items():
        moved.put(key, data)
    target.bucket = moved
    target.claim()

    result = target.copy()

    assert (result["sent_bytes"], result["findings"]) == (0, [])


@pytest.mark.parametrize("has_marker", [True, False])
def test_another_vault_must_name_the_one_that_it_replaces(
    target: Target, tmp_path: Path, has_marker: bool
) -> None:
    recover(target.bucket, tmp_path / "new")
    new = Target(tmp_path / "new", target.bucket, "vault-b")
    if not has_marker:
        target.bucket.remove(OWNER)

    assert [refusal(new), refusal(new, ""), refusal(new, "vault-c")] == ["other_writer"] * 3
    assert refusal(new, "vault-a") == ""
    assert refusal(target) == "other_writer"
    assert new.copy()["sent_bytes"] == 0
    target.bucket.remove(OWNER)
    assert refusal(target) == "target_older"


@pytest.mark.parametrize("step", ["list ", "list vm-a/", f"after put {MANIFEST}"])
def test_a_take_over_ends_a_round_before_its_next_stage(target: Target, step: str) -> None:
    def take_over(reached: str) -> None:
        if reached == step:
            target.bucket.put(OWNER, seal().owner({"writer": "other", "vault": "vault-b"}))
            target.bucket.steps.clear()

    target.back_up("vm-a", "a3")
    target.bucket.on_step = take_over

    with pytest.raises(Fault, match="--take-over vault-b"):
        target.copy(compares=True)

    assert changes(target.bucket.steps) == []


@pytest.mark.parametrize("manifest", ["kept", "deleted", "replayed"])
@pytest.mark.parametrize("origin", ["clone", "earlier point", "one repository"])
def test_an_older_target_uploads_nothing(
    target: Target, tmp_path: Path, origin: str, manifest: str
) -> None:
    bucket, path = target.bucket, tmp_path / "older"
    earlier_s, first = bucket.now_s, bucket.content()[MANIFEST]
    if origin == "clone":
        target.clone(path)
    target.back_up("vm-a", "a3")
    target.copy()
    if origin == "earlier point":
        recover(bucket, path, earlier_s)
    if origin == "one repository":
        recover(bucket, path, only=["vm-a"])
    if manifest != "kept":
        bucket.put(MANIFEST, None if manifest == "deleted" else first)
    older = Target(path, bucket)

    assert refusal(older) == refusal(older, "vault-a") == "target_older"
    assert refusal(target) == ""


@pytest.mark.parametrize("is_same_bucket", [True, False])
def test_another_endpoint_continues_only_the_same_bucket(
    target: Target, tmp_path: Path, is_same_bucket: bool
) -> None:
    backups = recover(target.bucket, tmp_path / "new")
    new = Target(tmp_path / "new", target.bucket if is_same_bucket else MemoryBucket())
    new.bucket.endpoint = "other"
    new.claim()

    result = new.copy()

    assert (result["sent_bytes"] == 0, result["findings"]) == (is_same_bucket, [])
    assert returned(new.bucket) == backups
