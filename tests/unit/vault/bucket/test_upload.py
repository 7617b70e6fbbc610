"""Tests what a round uploads, deletes, repairs and reports."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.worlds.vault.copied_target import Target, changes, copied, reported, returned, write
from tests.worlds.vault.memory_bucket import Killed
from vault.bucket import upload
from vault.bucket.manifest import MANIFEST, NEXT, OWN, OWNER
from vault.engine.faults import Fault

ALL = {"keys", "a1", "a2", "b1"}
Change = Callable[[Target], object]


def vanish(target: Target) -> None:
    shutil.rmtree(target.path / "vm-b")


def destroy(target: Target) -> None:
    target.delete("vm-b", "b1")
    target.compact("vm-b")


def back_up(target: Target) -> None:
    target.back_up("vm-b", "b2")


def mark(target: Target) -> None:
    """A deletion is killed after its mark."""
    target.marks.add(target.id_of("vm-b"))


def corrupt(target: Target) -> None:
    write(target.path / "vm-b/data/0/0", bytes(32))


def repair(target: Target) -> None:
    target.repair("vm-b", "b1")


def lose(target: Target) -> None:
    (target.path / "vm-b/data/0/0").unlink()


def churn(target: Target) -> None:
    """A backup comes and goes between two rounds."""
    back_up(target)
    target.delete("vm-b", "b2")


def expire(target: Target) -> None:
    target.bucket.sleep(1)
    target.bucket.expire(0)


def test_committed_data_comes_first_and_deletions_last(target: Target) -> None:
    target.delete("vm-a", "a1")
    target.compact("vm-a")
    target.begin_backup("vm-a")

    target.copy()

    steps = changes(target.bucket.steps)
    assert sorted(steps[:3]) == ["put vm-a/data/0/5", "put vm-a/data/0/6", "put vm-a/index.6"]
    assert steps[3] == f"put {MANIFEST}"
    assert {step.split()[0] for step in steps[4:]} == {"delete"}
    assert returned(target.bucket) == ALL - {"a1"}


def test_an_unchanged_target_writes_nothing_and_lists_no_data(target: Target) -> None:
    assert reported(target.copy()) == ALL
    assert changes(target.bucket.steps) == []
    assert "list " not in target.bucket.steps


@pytest.mark.parametrize(
    ("story", "forgets", "expected", "problem"),
    [
        ([destroy], False, set(), ""),
        ([destroy, back_up], False, {"b2"}, ""),
        ([vanish], False, {"b1"}, "vanished"),
        ([vanish], True, set(), ""),
        ([vanish, back_up], False, {"b1", "b2"}, "vanished"),
        ([vanish, back_up], True, {"b2"}, ""),
        ([mark, Target.copy, vanish], False, {"b1"}, "vanished"),
        ([repair], False, {"b1"}, "b1 was rewritten"),
        ([repair, Target.copy, back_up], False, {"b1"}, "b1 was rewritten"),
        ([lose, back_up], False, {"b1"}, "lacks the file data/0/0"),
        ([churn], False, {"b1"}, ""),
        ([corrupt, back_up], False, {"b1"}, "data/0/0 has changed"),
        ([corrupt, back_up, Target.copy, vanish], False, {"b1"}, "vanished"),
    ],
)
def test_only_the_vaults_own_deletions_reach_the_bucket(
    target: Target, story: list[Change], forgets: bool, expected: set[str], problem: str
) -> None:
    for change in story:
        change(target)

    result = target.copy(compares=True, forgets=forgets)

    expire(target)
    assert reported(result) == returned(target.bucket) == ALL - {"b1"} | expected
    assert [problem in it for it in result["problems"]] == [True] * bool(problem)
    assert target.marks == set()


@pytest.mark.parametrize("then", ["nothing", "backups", "compaction", "deletion", "forget"])
def test_a_rolled_back_repository_stays_as_it_is(target: Target, tmp_path: Path, then: str) -> None:
    old = shutil.copytree(target.path / "vm-b", tmp_path / "old")
    back_up(target)
    target.copy()
    vanish(target)
    old.rename(target.path / "vm-b")
    if then != "backups":
        target.copy()
    if then not in ("nothing", "deletion"):
        target.back_up("vm-b", "b3")
        target.back_up("vm-b", "b4")
    if then == "compaction":
        target.compact("vm-b")
    if then == "deletion":
        destroy(target)

    result = target.copy(compares=True, forgets=then == "forget")

    expire(target)
    expected = ALL | ({"b3", "b4"} if then == "forget" else {"b2"})
    assert reported(result) == returned(target.bucket) == expected
    assert len(result["problems"]) == (then != "forget")


@pytest.mark.parametrize("name", ["vm-b.old", "a copy"])
def test_a_copied_directory_is_left_out(target: Target, name: str) -> None:
    shutil.copytree(target.path / "vm-b", target.path / name)
    if name == "a copy":
        write(target.path / name / "config", b"another id")
    back_up(target)

    result = target.copy()

    assert reported(result) == returned(target.bucket) == ALL | {"b2"}
    assert [it.partition(" is not copied")[0] for it in result["problems"]] == [name]


@pytest.mark.parametrize(
    ("key", "busy", "is_deleted"),
    [
        ("vm-b/data/0/9", "", True),
        ("vm-b/data/0/9", "vm-a", True),
        ("vm-b/data/0/9", "vm-b", False),
        ("vm-c/index.3", "", True),
        ("vm-b/notes.txt", "", False),
        ("README", "", False),
        ("other/novacron/config", "", False),
    ],
)
def test_a_stray_is_deleted_if_it_is_an_unneeded_file_of_a_repository(
    target: Target, key: str, busy: str, is_deleted: bool
) -> None:
    target.bucket.put(key, b"stray")
    target.back_up("vm-a", "a3")
    back_up(target)
    target.busy = {busy}

    target.copy(compares=True)

    assert (key not in target.bucket.content()) == is_deleted


@pytest.mark.parametrize("data", [None, bytes(32)], ids=["deleted", "replaced"])
@pytest.mark.parametrize("key", ["vm-b/data/0/0", MANIFEST, OWNER])
def test_a_damaged_object_is_repaired_once(target: Target, key: str, data: bytes | None) -> None:
    target.bucket.put(key, data)

    (finding,) = target.copy(compares=True)["findings"]

    expire(target)
    assert key in finding
    assert returned(target.bucket) == ALL
    assert target.copy(compares=True)["findings"] == []


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize(("name", "left"), [("vm-b", ALL - {"b1"}), (OWN, set())])
def test_a_damaged_repository_is_not_off_site_until_it_is_repaired(
    target: Target, name: str, left: set[str], is_killed: bool
) -> None:
    target.bucket.remove(f"{name}/data/0/0")
    if is_killed:
        target.bucket.kill_at(f"put {name}")
        with pytest.raises(Killed):
            target.copy(compares=True)
    target.busy = {name}

    assert reported(target.copy(compares=not is_killed)) == left
    assert reported(target.copy()) == left
    target.busy = set()
    assert reported(target.copy()) == ALL


@pytest.mark.parametrize("data", [None, bytes(32)], ids=["deleted", "replaced"])
def test_an_object_that_is_replaced_right_after_its_upload_does_not_count(
    target: Target, data: bytes | None
) -> None:
    bucket, key = target.bucket, "vm-b/data/0/2"
    back_up(target)
    bucket.on_step = lambda step: bucket.put(key, data) if step == f"after put {key}" else None

    result = target.copy()

    assert "b2" not in reported(result)
    assert result["again"]
    bucket.on_step = lambda step: None
    target.copy()
    expire(target)
    assert returned(bucket) == ALL | {"b2"}


@pytest.mark.parametrize(
    "step", ["after put vm-b", f"put {MANIFEST}", f"after put {MANIFEST}", "after delete"]
)
def test_a_killed_round_is_continued_also_without_versions(tmp_path: Path, step: str) -> None:
    target = copied(tmp_path, is_versioned=False)
    back_up(target)
    target.compact("vm-b")
    target.bucket.kill_at(step)
    with pytest.raises(Killed):
        target.copy()
    assert returned(target.bucket) >= ALL

    result = target.copy()

    assert reported(result) == returned(target.bucket) == ALL | {"b2"}
    assert result["findings"] == []
    sent = [it for it in target.bucket.steps if it.startswith("after put vm-b")]
    assert len(sent) == len(set(sent))
    assert "vm-b/data/0/0" not in target.bucket.content()


def test_a_manifest_that_arrives_late_displaces_no_newer_one(target: Target) -> None:
    back_up(target)
    target.bucket.kill_at(f"put {MANIFEST}")
    with pytest.raises(Killed):
        target.copy()
    late = (target.path / NEXT).read_bytes()
    target.back_up("vm-b", "b3")
    target.copy()

    target.bucket.put(MANIFEST, late)

    assert returned(target.bucket) == reported(target.copy()) == ALL | {"b2", "b3"}


@pytest.mark.parametrize("step", ["", "list vm-b/", f"after put {MANIFEST}"])
def test_an_unmounted_target_changes_nothing(target: Target, step: str) -> None:
    def unmount(reached: str) -> None:
        if reached == step:
            target.unmount()
            target.bucket.steps.clear()

    back_up(target)
    unmount("")
    target.bucket.on_step = unmount

    with pytest.raises((Fault, OSError)):
        target.copy(forgets=True)

    assert changes(target.bucket.steps) == []
    assert list(target.path.iterdir()) == []
    target.bucket.on_step = lambda step: None
    target.mount()
    assert reported(target.copy()) == ALL | {"b2"}


def test_a_large_first_copy_has_manifests_on_its_way(
    target: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upload, "ROUND_BYTES", 1)
    target.bucket = type(target.bucket)("s3://acme/other")
    target.claim()
    target.busy = {OWN}
    with pytest.raises(Fault, match="without the repository novacron"):
        target.copy()
    target.busy = set()

    results = [target.copy() for _ in range(3)]

    assert [reported(it) for it in results] == [{"keys"}, ALL - {"b1"}, ALL]
    assert [(it["again"], it["pending_bytes"] > 0) for it in results] == [
        (True, True),
        (True, True),
        (False, False),
    ]


def test_a_file_server_needs_no_hard_links(target: Target, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError

    monkeypatch.setattr(Path, "hardlink_to", refuse)
    back_up(target)

    assert reported(target.copy()) == returned(target.bucket) == ALL | {"b2"}


def test_a_rollback_is_found_after_a_compaction_has_erased_its_traces(
    target: Target, tmp_path: Path
) -> None:
    older = shutil.copytree(target.path / "vm-a", tmp_path / "older")
    target.back_up("vm-a", "a3")
    target.copy()
    shutil.rmtree(target.path / "vm-a")
    older.rename(target.path / "vm-a")
    target.back_up("vm-a", "a4")
    target.compact("vm-a")

    assert "it lacks a3" in str(target.copy()["problems"])
    assert "a3" in returned(target.bucket)
