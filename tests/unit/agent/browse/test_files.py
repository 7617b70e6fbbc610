"""Tests the helper's listings and downloads, with a directory in place of a file system."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from agent.browse.guest import files as module
from agent.browse.guest.files import Failure, Files, FileSystem
from shared.backup_files import frames
from shared.text.units import MIB

LINKS = {
    "absolute": "/etc",
    "above": "../../etc/fstab",
    "outside": "../secret",
    "loop": "loop",
    "etc/chain": "../absolute/./fstab",
}


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (root := tmp_path / "root").joinpath("etc").mkdir(parents=True)
    (root / "usr").mkdir()
    (root / "etc/fstab").write_bytes(b"inside")
    (tmp_path / "secret").write_bytes(b"outside")
    own = {"host": tmp_path / "secret"}
    for name, target in (LINKS | own).items():
        (root / name).symlink_to(target)
    return root


def files_in(root: Path, check: Any = lambda: None) -> Files:
    found = FileSystem(0, "1", 1), FileSystem(0, "2", 1, reason="locked"), FileSystem(1, "0", 1)
    return Files(found, lambda _: bytes(root), lambda: check)


def ask(files: Files, path: str, **page: Any) -> dict[bytes, Any]:
    """Return an answer's payloads by their kind."""
    found: dict[bytes, Any] = {frames.FILE_SYSTEM: [], frames.ENTRY: [], frames.DATA: []}
    answer = b"".join(files.answer(path.split("/") if path else [], **page))
    for kind, data in frames.Decoder().feed(answer):
        found.setdefault(kind, []).append(data if kind == frames.DATA else json.loads(bytes(data)))
    return found | {frames.DATA: b"".join(found[frames.DATA]), frames.END: found[frames.END][0]}


@pytest.mark.parametrize(("path", "names"), [("", "120"), ("0", "12"), ("1/0/etc", "0")])
def test_file_systems_below_or_at_a_path_are_listed(root: Path, path: str, names: str) -> None:
    found = ask(files_in(root), path, limit=1)[frames.FILE_SYSTEM]
    assert [it["name"] for it in found] == list(names)


@pytest.mark.parametrize("path", ["absolute/fstab", "above", "etc/chain"])
def test_links_are_followed_within_their_file_system(root: Path, path: str) -> None:
    assert ask(files_in(root), f"0/1/{path}")[frames.DATA] == b"inside"


@pytest.mark.parametrize("name", ["outside", "host", "loop"])
def test_link_that_leads_nowhere_inside_is_itself_the_answer(root: Path, name: str) -> None:
    answer = ask(files_in(root), f"0/1/{name}")
    assert [it["target"] for it in answer[frames.ENTRY]] == [str((root / name).readlink())]
    assert answer[frames.DATA] == b""


def test_absolute_link_is_followed_only_in_a_root_file_system(root: Path) -> None:
    (root / "usr").rmdir()
    assert [it["target"] for it in ask(files_in(root), "0/1/absolute")[frames.ENTRY]] == ["/etc"]
    end = ask(files_in(root), "0/1/absolute/fstab")[frames.END]
    assert (end["code"], "link to /etc," in end["detail"]) == (frames.UNREADABLE, True)
    assert ask(files_in(root), "0/1/above")[frames.DATA] == b"inside"
    (root / "bin").symlink_to("nowhere")
    assert ask(files_in(root), "0/1/absolute/fstab")[frames.DATA] == b"inside"


@pytest.mark.parametrize(
    ("name", "kind", "unknown"),
    [
        *(("3", kind, ["0/vg-lv"]) for kind in ("LVM2_member", "crypto_LUKS", "BitLocker")),
        *(("0", kind, ["0/vg-lv", "0/2"]) for kind in ("", "linux_raid_member")),
        *((name, kind, []) for name, kind in (("3", ""), ("3", "swap"), ("0", "swap"))),
    ],
)
def test_file_system_is_not_missing_if_a_refused_one_may_have_it(
    name: str, kind: str, unknown: list[str]
) -> None:
    files = Files([FileSystem(0, name, 1, kind, reason="refused")], Mock(), Mock())
    for path in ("0/vg-lv", "0/2", "1/vg-lv"):
        end = ask(files, path)[frames.END]
        expected = (frames.UNREADABLE, True) if path in unknown else (frames.NOT_FOUND, False)
        assert (end["code"], "refused" in end["detail"]) == expected, path


def test_tree_has_links_as_links(root: Path) -> None:
    answer = ask(files_in(root), "0/1")
    assert [(it["depth"], it["name"]) for it in answer[frames.ENTRY]] == [
        *((0, ""), (1, "above"), (1, "absolute"), (1, "etc"), (2, "chain"), (2, "fstab")),
        *((1, name) for name in ("host", "loop", "outside", "usr")),
    ]
    assert answer[frames.DATA] == b"inside"


@pytest.mark.parametrize(
    ("path", "nearest"),
    [
        ("0/9/etc", "0"),
        ("0/1/no/more", "0/1"),
        ("0/1/absolute/no", "0/1/absolute"),
        ("0/1/etc/fstab/no", "0/1/etc"),
        pytest.param("0/1/etc/" + "x" * 300, "0/1/etc", id="long name"),
    ],
)
def test_missing_path_has_its_nearest_directory(root: Path, path: str, nearest: str) -> None:
    end = ask(files_in(root), path)[frames.END]
    assert (end["code"], path.split("/")[: end["found"]]) == (frames.NOT_FOUND, nearest.split("/"))


def test_pages_have_each_name_once_while_other_directories_are_listed(root: Path) -> None:
    names = [b"B", b"a", b"a\n", "é".encode(), b"\xe9", b"\xff"]
    (root / "many").mkdir()
    for name in names:
        (root / "many" / os.fsdecode(name)).touch()
    files, listed = files_in(root), [""]
    while page := ask(files, "0/1/many", after=listed[-1], limit=2)[frames.ENTRY][1:]:
        assert len(page) == 2
        listed += [it["name"] for it in page]
        if len(listed) == 5:
            ask(files, "0/1/etc", limit=1)
    assert [name.encode("latin-1") for name in listed[1:]] == names


@pytest.mark.parametrize(
    ("extents_max", "extents"),
    [(3, [[MIB, MIB], [3 * MIB, MIB]]), (2, [[MIB, MIB], [3 * MIB, 2 * MIB]])],
)
def test_holes_are_left_out_up_to_a_number(
    root: Path, monkeypatch: pytest.MonkeyPatch, extents_max: int, extents: list[list[int]]
) -> None:
    monkeypatch.setattr(frames, "EXTENTS_MAX", extents_max)
    with (root / "sparse").open("wb") as file:
        file.truncate(5 * MIB)
        for offset in (MIB, 3 * MIB):
            os.pwrite(file.fileno(), b"x" * MIB, offset)
    answer = ask(files_in(root), "0/1/sparse")
    assert answer[frames.ENTRY][0]["extents"] == extents
    assert answer[frames.DATA] == b"x" * 2 * MIB + bytes(extents[1][1] - MIB)


def test_what_cannot_be_read_ends_with_the_reason(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    damaged = files_in(root, Mock(side_effect=Failure(frames.UNREADABLE, "damaged")))
    monkeypatch.setattr(module, "NAMES_MAX", 2)
    assert ask(files_in(root), "0/1/etc")[frames.END] == {}
    for files, path, detail in (
        (files_in(root), "0/2", "locked"),
        (files_in(root), "0/1", "a directory has more than 2 entries"),
        (files_in(root / "gone"), "0/1", "gone: No such file or directory"),
        (damaged, "0/1/etc/fstab", "damaged"),
        (damaged, "0/1/no", "damaged"),
    ):
        end = ask(files, path)[frames.END]
        assert (end["code"], end["detail"]) == (frames.UNREADABLE, detail)
