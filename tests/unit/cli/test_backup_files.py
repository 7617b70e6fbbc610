"""Tests `novacron backup files` and `novacron backup get`."""

from __future__ import annotations

import errno
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from controlplane.cli.backup import file_download
from controlplane.features.backup_files.services.files import _NTFS_NOTE
from sdk import retries
from tests.worlds.cli.fake_api import Cli, FakeApi, FakeTerminal, Reply, listing, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

FILES, CONTENT = "backups/b1/files", "backups/b1/files/content"
STARTING = problem(503, "helper_starting", retryable=True)
MISSING = problem(404, "path_not_found", "the nearest directory is /root/2")
ESCAPE = "\x1b[2J"


def entry(name: str = "f", kind: str = "file", size: int = 3, **more: Any) -> dict[str, Any]:
    facts = {"mode": "0644", "uid": 7, "gid": 8, "modified_at": "2026-11-01T10:00:00Z"}
    return {
        "name": name,
        "path": f"/root/2/{name}",
        "type": kind,
        "size_bytes": size,
        **facts,
    } | more


def offer(api: FakeApi, data: bytes, size: int = 3, kind: str = "file", cut: int = 0) -> None:
    headers = {
        "Content-Type": "application/octet-stream",
        "Content-Disposition": 'attachment; filename="../chosen-by-the-server"',
    }
    api.on("GET", FILES, {"entry": entry("other", kind, size)})
    api.on("GET", CONTENT, STARTING, Reply(data, headers=headers, missing_bytes=cut))


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "here/sub").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "here")
    return Path()


def written(here: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in here.rglob("*") if path.is_file()}


def test_file_systems_are_listed_once_the_helper_has_started(cli: Cli, api: FakeApi) -> None:
    found = [
        {"path": "/root/1", "type": "ntfs", "label": ESCAPE, "size_bytes": 2048},
        {"path": "/root/2", "reason": "it is encrypted"},
    ]
    away = problem(503, "unavailable", ESCAPE)
    api.on("GET", FILES, away, *[STARTING] * 8, {"file_systems": found, "notes": [f"old{ESCAPE}"]})

    assert cli.run("backup", "files", "b1") == 0
    assert cli.stdout.splitlines()[1:] == [
        "/root/1   ntfs   �[2J    2 KiB   yes",
        "/root/2   -      -       0 B     no: it is encrypted",
    ]
    said = ["�[2J; retrying", "waiting for the backup's helper to start", "note: old�[2J"]
    assert cli.stderr.splitlines() == said


def test_the_wait_for_a_helper_ends(
    cli: Cli, api: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retries, "HELPER_START_S", 10)
    api.on("GET", FILES, STARTING)

    assert cli.run("backup", "files", "b1") == 8
    assert len(api.requests) == 9


def test_a_directory_is_listed_page_by_page(cli: Cli, api: FakeApi) -> None:
    top = {"entry": entry("etc", "directory")}
    first = top | {"items": [entry("a", mode="4755")], "next_cursor": "a"}
    last = top | {"items": [entry(ESCAPE, "symlink", target="a", mode="x")], "next_cursor": None}
    command = ("backup", "files", "b1", "/root/2/etc")

    api.on("GET", FILES, first, last, first, last, first, first, MISSING)
    assert cli.run(*command) == 0
    assert [line.split() for line in cli.stdout.splitlines()[1:]] == [
        ["-rwsr-xr-x", "7", "8", "3", "2026-11-01T10:00:00Z", "a"],
        ["l---------", "7", "8", "-", "2026-11-01T10:00:00Z", "�[2J", "->", "a"],
    ]
    assert api.requests[-1].query == {"path": ["/root/2/etc"], "limit": ["1000"], "cursor": ["a"]}
    assert cli.run(*command, "-o", "json") == 0
    assert json.loads(cli.stdout) == last | {"items": first["items"] + last["items"]}
    assert cli.run(*command, "--limit", "1", "-o", "name") == 0
    assert (cli.stdout, api.requests[-1].query["limit"]) == ("/root/2/a\n", ["1"])
    assert cli.run(*command) == 3
    assert cli.stdout.endswith(" a\n")


def backups(api: FakeApi, *answers: object) -> None:
    days = range(len(answers))
    api.on(
        "GET",
        "backups",
        listing(*({"id": f"b{n}", "at": f"2026-11-{20 - n:02}T00:00:00Z"} for n in days)),
    )
    for number, answer in enumerate(answers):
        api.on("GET", f"backups/b{number}/files", answer)


def test_the_newest_backup_with_a_file_is_found(cli: Cli, api: FakeApi) -> None:
    gone = problem(404, "not_found", f"no backup{ESCAPE}")
    backups(api, MISSING, gone, *[{"entry": entry()}] * 10)
    command = ("backup", "files", "--vm", "web-1", "/root/2/a b\udcff")

    assert cli.run(*command, "--tenant", "shop") == 0
    _, *rows, last = cli.stdout.splitlines()
    assert [row.split(maxsplit=3)[2:] for row in rows] == [
        ["missing", "-"],
        ["unknown", "no backup�[2J"],
        *[["3", "2026-11-01T10:00:00Z"]] * 8,
    ]
    assert last.endswith(r"novacron --tenant shop backup get b2 '/root/2/a b\xff'")
    assert api.requests[0].query["vm"] == ["web-1"]
    assert api.requests[1].query == {"path": [r"/root/2/a b\xff"], "limit": ["1"]}
    for since, count in (("3d", 3), ("2026-11-09T12:00Z", 11)):
        assert cli.run(*command, "--since", since, "-o", "json") == 0
        assert len(json.loads(cli.stdout)["items"]) == count


def test_doubts_about_newer_backups_are_shown(cli: Cli, api: FakeApi) -> None:
    warned = problem(404, "path_not_found", f"b1 has no /root/2/a; b; {_NTFS_NOTE}")
    backups(api, problem(409, "helper_failed", ESCAPE), warned, MISSING, {"entry": entry()})
    command = ("backup", "files", "--vm", "web-1", "/root/2/a; b")

    assert (cli.run(*command, "-o", "name"), cli.stdout) == (0, "b3\n")
    assert cli.stderr.splitlines() == ["b0: unknown: �[2J", f"b1: missing: {_NTFS_NOTE}"]
    assert cli.run(*command) == 0
    assert f"missing   {_NTFS_NOTE}\n" in cli.stdout


@pytest.mark.parametrize(
    ("answers", "status", "text"),
    [
        ((), 3, "has no backups"),
        ((MISSING, MISSING), 3, "the nearest directory is /root/2"),
        ((MISSING, problem(409, "helper_failed")), 1, "1 of 2 backups could not be read"),
        ((problem(401, "unauthenticated"), MISSING), 5, "log in again"),
        ((problem(403, "forbidden"), MISSING), 5, "ask an administrator"),
        ((problem(422, "validation", "no '..'"), MISSING), 1, "error: no '..'"),
        ((problem(409, "upgrade_unfinished"), MISSING), 4, "novacron cluster status"),
    ],
)
def test_a_file_in_no_backup_is_an_error(
    cli: Cli, api: FakeApi, answers: tuple[Reply, ...], status: int, text: str
) -> None:
    backups(api, *answers)

    assert cli.run("backup", "files", "--vm", "web-1", "/root/2/f") == status
    assert text in cli.stderr


@pytest.mark.parametrize(
    "words",
    [
        *("files", "files b1 --since 1d", "files --vm v", "files --vm v b1 /root/2"),
        *("files --vm v /root", "files --vm \udcff /root/2", "get \udcff \udcff"),
    ],
)
def test_wrong_usage_sends_nothing(cli: Cli, api: FakeApi, words: str) -> None:
    assert (cli.run("backup", *words.split()), api.requests) == (2, [])


@pytest.mark.parametrize(
    ("words", "kind", "name"),
    [
        ("/root/2/etc/f", "file", "f"),
        ("/root/2/f.tar --to sub", "file", "sub/f.tar"),
        ("/root/2/\udcff --to=\udcfe", "file", "\udcfe"),
        (r"/root/2/a\x2f\xff", "file", "\udcff"),
        (f"/root/2/{'n' * 255}", "file", "n" * 255),
        ("/root/2/sub/.", "directory", "sub.tar"),
        ("/root/2/", "directory", "root-2.tar"),
    ],
)
def test_the_local_name_is_the_users(
    cli: Cli, api: FakeApi, here: Path, words: str, kind: str, name: str
) -> None:
    offer(api, bytes(1024), 1024, kind)

    assert cli.run("backup", "get", "b1", *words.split()) == 0
    assert written(here) == {name: bytes(1024)}


@pytest.mark.parametrize(
    ("size", "kind", "cut", "status"),
    [(9, "file", 6, 8), (9, "file", 0, 8), (2, "file", 0, 1), (0, "directory", 0, 8)],
)
def test_a_failed_download_changes_no_file(
    cli: Cli, api: FakeApi, here: Path, size: int, kind: str, cut: int, status: int
) -> None:
    offer(api, b"new", size, kind, cut)
    (here / "f").write_bytes(b"old")

    assert cli.run("backup", "get", "b1", "/root/2/f", "--to", "f", "--force") == status
    assert written(here) == {"f": b"old"}
    assert cli.run("backup", "get", "b1", "/root/2/f", "--to", "-") == status


@pytest.mark.parametrize("words", ["", "--to f", "--to none/", "--to pipe --force"])
def test_a_bad_place_is_refused_before_the_download(
    cli: Cli, api: FakeApi, here: Path, words: str
) -> None:
    offer(api, b"new")
    (here / "f").write_bytes(b"old")
    os.mkfifo("pipe")

    assert cli.run("backup", "get", "b1", "/root/2/f", *words.split()) == 1
    assert not any(request.path.endswith("content") for request in api.requests)
    assert cli.run("backup", "get", "b1", "/root/2/f", "--force") == 0
    assert written(here) == {"f": b"new"}


@pytest.mark.parametrize(("status", "left"), [(130, {}), (1, {"f": b"theirs"})])
def test_ctrl_c_or_a_race_leaves_no_download(
    cli: Cli, api: FakeApi, here: Path, monkeypatch: pytest.MonkeyPatch, status: int, left: Any
) -> None:
    def disturbed(*_: object, allow_clear: bool) -> Iterator[bytes]:
        yield b"new"
        if not left:
            raise KeyboardInterrupt
        (here / "f").write_bytes(b"theirs")

    offer(api, b"new")
    monkeypatch.setattr(file_download, "read_file", disturbed)

    assert (cli.run("backup", "get", "b1", "/root/2/f"), written(here)) == (status, left)


@pytest.mark.parametrize("number", [errno.EPERM, errno.ENOTSUP])
@pytest.mark.parametrize(("status", "left"), [(0, b"new"), (1, b"theirs")])
def test_a_download_needs_no_hard_links(
    cli: Cli,
    api: FakeApi,
    here: Path,
    monkeypatch: pytest.MonkeyPatch,
    number: int,
    status: int,
    left: bytes,
) -> None:
    def refuse(file: Path, _: Path) -> None:
        if status:
            file.write_bytes(b"theirs")
        raise OSError(number, os.strerror(number))

    offer(api, b"new")
    monkeypatch.setattr(Path, "hardlink_to", refuse)

    assert (cli.run("backup", "get", "b1", "/root/2/f"), written(here)) == (status, {"f": left})


def test_zeros_become_holes(cli: Cli, api: FakeApi, here: Path) -> None:
    data = b"a" + bytes(2**21) + b"b" + bytes(2**21 - 2)
    offer(api, data, len(data))

    assert cli.run("backup", "get", "b1", "/root/2/f") == 0
    assert written(here) == {"f": data}
    assert (here / "f").stat().st_blocks * 512 < 2**19


@pytest.mark.parametrize(
    ("text", "tty", "is_shown"), [(ESCAPE, False, True), (ESCAPE, True, False), ("ä\n", True, True)]
)
def test_a_terminal_gets_only_text(
    cli: Cli, api: FakeApi, text: str, tty: bool, is_shown: bool
) -> None:
    offer(api, text.encode(), len(text.encode()))

    status = cli.run(
        "backup", "get", "b1", "/root/2/f", "--to", "-", terminal=FakeTerminal(tty=tty)
    )

    assert (status, cli.stdout) == ((0, text) if is_shown else (1, ""))
