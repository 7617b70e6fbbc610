"""Tests which recovery point is chosen, what is refused, and how a download continues."""

from __future__ import annotations

import itertools
import os
import shutil
from pathlib import Path

import pytest

from tests.worlds.vault.copied_target import Target, changes, recover, returned, seal
from tests.worlds.vault.memory_bucket import Killed
from vault.bucket import download
from vault.bucket.manifest import MANIFEST, OWN
from vault.engine.faults import Fault

ALL = {"keys", "a1", "a2", "b1"}
SEGMENT = "vm-b/data/0/0"


def files_in(path: Path) -> dict[Path, bytes]:
    return {it.relative_to(path): it.read_bytes() for it in path.rglob("*") if it.is_file()}


def test_a_time_chooses_the_last_point_up_to_it(target: Target) -> None:
    target.back_up("vm-a", "a3")
    target.copy()
    first_s, second_s = (version.at_s for version in target.bucket.history[MANIFEST])

    assert returned(target.bucket, int(first_s)) == returned(target.bucket, second_s - 1) == ALL
    assert returned(target.bucket, second_s) == ALL | {"a3"}
    with pytest.raises(Fault, match="the oldest recovery point is from 2027-01-15T08:00:05Z"):
        returned(target.bucket, int(first_s) - 1)


def test_no_number_of_old_manifests_hides_the_newest(target: Target) -> None:
    bucket, first = target.bucket, target.bucket.content()[MANIFEST]
    target.back_up("vm-a", "a3")
    target.copy()
    for data in (bucket.content()[MANIFEST][:-9], *[first] * 100, b"noise", None):
        bucket.put(MANIFEST, data)

    assert returned(bucket) == ALL | {"a3"}


def test_old_points_are_not_read(target: Target) -> None:
    for number in range(5):
        target.back_up("vm-a", f"c{number}")
        target.copy()
    target.bucket.steps.clear()

    download.choose(target.bucket, seal(), None)

    assert target.bucket.steps.count(f"get {MANIFEST}") == 4


@pytest.mark.parametrize(
    ("key", "harm", "code"),
    [
        (MANIFEST, "gone", "no_copy"),
        (MANIFEST, "noise", "wrong_passphrase"),
        (MANIFEST, "cut", "backup_damaged"),
        (MANIFEST, "archived", "archived"),
        (SEGMENT, "gone", "backup_damaged"),
        (SEGMENT, "noise", "backup_damaged"),
        (SEGMENT, "archived", "archived"),
    ],
)
def test_a_harmed_copy_becomes_no_target(
    target: Target, tmp_path: Path, key: str, harm: str, code: str
) -> None:
    (version,) = target.bucket.history[key]
    data = version.data or b""
    version.data = {"gone": None, "noise": bytes(len(data)), "cut": data[:-9]}.get(harm, data)
    version.is_archived = harm == "archived"

    with pytest.raises(Fault) as refused:
        recover(target.bucket, tmp_path / "to")

    assert refused.value.code == code
    assert not (tmp_path / "to" / OWN).exists()
    if key == SEGMENT:
        assert recover(target.bucket, tmp_path / "to", only=["vm-a"]) == ALL - {"b1"}


@pytest.mark.parametrize(
    ("present", "code"),
    [
        (["lost+found/1"], ""),
        ([f"{download.PARTIAL}/vm-z/config"], ""),
        (["notes.txt"], "not_empty"),
        ([f"{download.PARTIAL}/vm-z/config", "mine/config"], "not_empty"),
        ([f"{download.PARTIAL}/vm-z/config", MANIFEST], "not_empty"),
    ],
)
def test_a_users_files_are_left_alone(
    target: Target, tmp_path: Path, present: list[str], code: str
) -> None:
    to = tmp_path / "to"
    for name in present:
        (to / name).parent.mkdir(parents=True, exist_ok=True)
        (to / name).write_text("mine")
    before = files_in(to)

    if code:
        with pytest.raises(Fault, match="is not empty"):
            recover(target.bucket, to)
        assert files_in(to) == before
    else:
        assert recover(target.bucket, to) == ALL
        assert changes(target.bucket.steps) == []


def test_a_place_must_exist_and_have_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    usage = shutil.disk_usage(tmp_path)._replace(free=3 * 1024**3)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)

    assert download.check_place(tmp_path / "to", 2 * 1024**3) == usage.free
    with pytest.raises(Fault, match="choose a larger file system"):
        download.check_place(tmp_path / "to", 2 * 1024**3 + 1)
    with pytest.raises(Fault, match="is its file system mounted"):
        download.check_place(tmp_path / "unmounted/to", 1)


@pytest.mark.parametrize("second", ["same", "earlier", "only"])
def test_a_download_that_is_killed_at_its_end_continues_with_any_point(
    target: Target, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, second: str
) -> None:
    bucket, earlier_s, rename = target.bucket, target.bucket.now_s, os.rename
    shutil.rmtree(target.path / "vm-b")
    target.back_up("vm-b", "b2")
    target.copy()
    choice = (earlier_s if second == "earlier" else None, ["vm-a"] if second == "only" else [])
    recover(bucket, tmp_path / "whole", *choice)

    for renames in range(5):
        to, count = tmp_path / f"to-{renames}", itertools.count(-renames)

        def rename_or_die(old: Path, new: Path, count: itertools.count[int] = count) -> None:
            if next(count) == 0:
                raise Killed
            rename(old, new)

        monkeypatch.setattr(os, "rename", rename_or_die)
        with pytest.raises(Killed):
            recover(bucket, to)
        assert not (to / OWN).exists()
        recover(bucket, to, *choice)

        assert files_in(to) == files_in(tmp_path / "whole")


def test_files_that_have_arrived_are_kept(target: Target, tmp_path: Path) -> None:
    target.bucket.kill_at(12)
    with pytest.raises(Killed, match="get "):
        recover(target.bucket, tmp_path / "to")

    assert recover(target.bucket, tmp_path / "to") == ALL

    gets = [step for step in target.bucket.steps if step.startswith("get ") and "/" in step]
    assert len(gets) == len(set(gets)) + 1


def test_a_target_is_not_taken_apart_for_what_its_download_has_left(
    target: Target, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "rmtree", lambda _: None)
        recover(target.bucket, tmp_path / "to")
    Target(tmp_path / "to", target.bucket).back_up("vm-a", "newer")

    with pytest.raises(Fault, match="is not empty"):
        recover(target.bucket, tmp_path / "to")
