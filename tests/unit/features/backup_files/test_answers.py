"""Tests what the API makes of a helper's answers: listings, files, archives, and refusals."""

from __future__ import annotations

import asyncio
import io
import json
import os
import stat
import subprocess
import tarfile
from collections import Counter
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import httpx
import pytest
from msgspec.structs import replace

from agent.browse.guest.files import Files, FileSystem
from controlplane.api.endpoint import ATTACHMENTS_MAX
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.features.backup_files.answers import FILE_SYSTEMS_MAX, Entry
from controlplane.features.backup_files.commands import SERVE, RequestFiles
from controlplane.features.backup_files.contents import Archive
from controlplane.features.backup_files.services.helpers import START_WAIT_S
from controlplane.features.backups.commands.backup_index import Source
from controlplane.ports.agent_streams import AgentStreams
from shared.backup_files import frames
from shared.backup_files.frames import frame, json_frame
from shared.errors import NodeUnreachable
from shared.messages.browse_orders import AskHelper
from shared.model import Operation
from shared.records.backups import BackupSeries, Verification
from shared.runtime.codec import unpack
from shared.text.units import GIB, MIB
from tests.worlds.api.world import BORN, SYSTEM
from tests.worlds.features.api_restores import V1, Cell

DIRECTORY, FILE, LINK = stat.S_IFDIR | 0o755, stat.S_IFREG | 0o644, stat.S_IFLNK | 0o777
FIELDS = {"size": 0, "mtime": 0, "uid": 0, "gid": 0, "target": "", "extents": ()}
LIST, GET = "files", "files/content"


class HelperCell(Cell):
    """Implements ``AgentStreams``: a helper sends ``script``, or else answers from ``root``."""

    script, root = b"", Path()

    async def serving(self) -> HelperCell:
        await self.fill()
        self.limit_requests()
        source = Source(
            series=next(iter(self.state.all_of(BackupSeries))).record.id, backup=self.backup
        )
        began = self.apply(RequestFiles(source=source, path="/", is_download=False, by=SYSTEM))
        self.state.put(
            replace(self.state.operations[began].record, phase=SERVE), self.state.revision
        )
        self.context.ports[AgentStreams], self.streams, self.http = self, 0, self.client()
        return self

    def back_up(self) -> BackupSeries:
        series = super().back_up()
        return replace(series, backups=(replace(series.backups[0], disks=("root", "data")),))

    async def connect(self, node_id: str, query: Any) -> HelperCell:
        files = Files([FileSystem(0, "1", 1)], lambda _: bytes(self.root), lambda: lambda: None)
        request = json.loads(unpack(query("", "").payload, AskHelper).request)
        self.unsent = io.BytesIO(self.script or b"".join(files.answer(**request)))
        self.streams += 1
        return self

    async def receive(self) -> bytes:
        return self.unsent.read(50_001)

    async def stay_alive(self) -> None:
        pass

    def close(self) -> None:
        self.streams -= 1

    async def read(self, route: str, path: str = "/root/1/top", **query: Any) -> httpx.Response:
        url = f"{V1}/backups/{self.backup}/{route}"
        answer = await self.http.get(url, params={"path": path, **query})
        assert self.streams == 0
        return answer


def entry(name: str = "", depth: int = 1, mode: int = FILE, **fields: Any) -> bytes:
    return json_frame(frames.ENTRY, FIELDS | {"name": name, "depth": depth, "mode": mode} | fields)


def file_system(**fields: Any) -> bytes:
    return json_frame(frames.FILE_SYSTEM, vars(FileSystem(0, "1", 1)) | fields)


def end(**fields: Any) -> bytes:
    return json_frame(frames.END, fields)


TOP, DATA = entry("", 0, DIRECTORY), frame(frames.DATA, b"1234")
FOUR = {"size": 4, "extents": [(0, 4)]}
INVALID = {
    **{
        f"name {it!r}": TOP + entry(it)
        for it in ("", ".", "..", "a/b", "/", "a\0", "\u0100", "\ud800")
    },
    "named top": entry("a", 0, DIRECTORY),
    "no top": entry("a"),
    "second top": TOP + entry("a", 0),
    "below a top that is a file": entry("", 0) + entry("a"),
    "below a link": TOP + entry("a", 1, LINK, target="/etc") + entry("b", 2),
    "directory in place of a link": TOP
    + entry("a", 1, LINK, target="/")
    + entry("a", 1, DIRECTORY),
    "name repeats later": TOP + entry("a") + entry("b") + entry("a"),
    "skipped level": TOP + entry("a", 2),
    "long path": TOP + entry("a" * 3000, 1, DIRECTORY) + entry("b" * 3000, 2),
    "long target": TOP + entry("a", 1, LINK, target="x" * 4097),
    "data without a file": TOP + DATA,
    "data of a directory": entry("", 0, DIRECTORY, **FOUR) + DATA,
    "too much data": entry("", 0, **FOUR) + DATA + DATA,
    "too little data": entry("", 0, size=8, extents=[(0, 8)]) + DATA,
    "entry amid data": TOP + entry("a", **FOUR) + entry("b"),
    "overlap": entry("", 0, size=8, extents=[(0, 4), (3, 4)]) + DATA + DATA,
    "empty extent": entry("", 0, size=8, extents=[(0, 0)]),
    "extent past the size": entry("", 0, size=4, extents=[(1, 4)]) + DATA,
    **{
        f"huge {it}": TOP + entry("a", **{it: 2**64})
        for it in ("size", "uid", "gid", "mode", "depth")
    },
    "negative size": entry("", 0, size=-1),
    "unknown disk": file_system(disk=2) + TOP,
    "file system with a slash": file_system(name="../1") + TOP,
    "late file system": TOP + file_system(),
    "many file systems": file_system() * (FILE_SYSTEMS_MAX + 1) + TOP,
    "negative nearest directory": end(code=frames.NOT_FOUND, found=-1),
    "no JSON": frame(frames.ENTRY, b"{"),
    "no UTF-8": TOP + entry("a").replace(b'"a"', b'"\xff"'),
    "deep JSON": frame(frames.ENTRY, b'{"x":' + b"[" * 100_000),
    "no frame": b"Kernel panic",
}


async def test_invalid_answer_is_a_problem() -> None:
    cell = await HelperCell().serving()
    scripts = {name: (it + end(), (LIST, GET)) for name, it in INVALID.items()} | {
        "no end": (entry("", 0), (LIST, GET)),
        "nothing": (end(), (GET,)),
        "many entries": (TOP + b"".join(map(entry, "abcd")) + end(), (LIST,)),
        "deep listing": (TOP + entry("a", 1, DIRECTORY) + entry("b", 2) + end(), (LIST,)),
        "data in a listing": (entry("", 0, **FOUR) + DATA + end(), (LIST,)),
    }
    found = {}
    for name, (cell.script, routes) in scripts.items():
        for route in routes:
            answer = await cell.read(route, **({"limit": 2} if route == LIST else {}))
            found[name, route] = answer.status_code == 409 and answer.json()["code"]
    assert found == dict.fromkeys(found, "helper_failed")


async def test_failure_is_short_printable_text() -> None:
    cell = await HelperCell().serving()
    for cell.script, code, text in (
        (end(code="other", detail="\x1b[2J\u202e" * 9999), "files_unreadable", r": \x1b[2J?"),
        (end(code=frames.NOT_FOUND, found=2**62), "path_not_found", "directory is /root/1"),
        (entry("", 0, **FOUR) + DATA + end(code=frames.IO_ERROR), "helper_failed", "its vault"),
        (entry("", 0, LINK, target="\x1b") + end(), "files_unreadable", r"link to \x1b,"),
        (entry("", 0, stat.S_IFBLK) + end(), "files_unreadable", "has no content"),
    ):
        problem = (await cell.read(GET)).json()
        assert (problem["code"], text in problem["detail"]) == (code, True), problem
        assert problem["detail"].isprintable()
        assert len(problem["detail"]) < 1500


@pytest.mark.virtual_clock
@pytest.mark.parametrize(("event", "after_s"), [("error", 0), ("end", 1), ("none", START_WAIT_S)])
async def test_request_that_the_agent_refuses_is_to_be_repeated(event: str, after_s: float) -> None:
    async def refused(*_: object) -> None:
        await asyncio.sleep(0 if event == "error" else 60)
        raise NodeUnreachable("n1: the helper has ended")

    def end_helper() -> None:
        cell.state.remove(Operation, *cell.state.saga_ids())
        cell.state.advanced(cell.state.revision + 1)

    cell, loop = await HelperCell().serving(), asyncio.get_running_loop()
    cell.context.ports[AgentStreams], began_s = AsyncMock(connect=refused), loop.time()
    if event == "end":
        loop.call_later(1, end_helper)
    problem = (await cell.read(GET)).json()
    assert (problem["code"], round(loop.time() - began_s)) == ("helper_starting", after_s)
    assert "n1" not in problem["detail"]


@pytest.mark.virtual_clock
async def test_replica_sends_a_limited_number_of_downloads(monkeypatch) -> None:
    monkeypatch.setattr(
        "controlplane.features.backup_files.services.files.TENANT_DOWNLOADS_MAX", 99
    )

    async def connect(*_: object) -> None:
        await asyncio.sleep(60)

    cell = await HelperCell().serving()
    cell.context.ports[AgentStreams] = AsyncMock(connect=connect)
    answers = await asyncio.gather(*(cell.read(GET) for _ in range(ATTACHMENTS_MAX + 1)))
    codes = Counter(answer.json()["code"] for answer in [*answers, await cell.read(GET)])
    assert codes == {"helper_starting": ATTACHMENTS_MAX + 1, "overloaded": 1}


async def test_no_helper_is_recorded_while_an_older_release_would_drop_it() -> None:
    cell = await HelperCell().serving()
    cell.state.put(
        replace(cell.state.cluster(), schema_level=REVIEW_LEVEL - 1), cell.state.revision
    )
    assert (await cell.read(LIST)).json()["code"] == "upgrade_unfinished"


async def test_backup_that_is_marked_bad_is_refused_also_by_its_running_helper() -> None:
    cell = await HelperCell().serving()
    (stored,) = cell.state.all_of(BackupSeries)
    bad = replace(stored.record.backups[0], verification=Verification(at=BORN, problem="damage"))
    cell.state.put(replace(stored.record, backups=(bad,)), cell.state.revision)
    for route in (LIST, GET):
        answer = await cell.read(route)
        assert (answer.status_code, "marked bad (damage)" in answer.text) == (409, True)


async def test_extreme_values_are_listed_and_archived() -> None:
    cell = await HelperCell().serving()
    old, new = entry("a\n", mtime=-(10**30)), entry("b", mtime=10**30, uid=2**32 - 1)
    others = entry("c", 1, stat.S_IFCHR) + entry("d", 1, 0) + entry("e", 1, stat.S_IFIFO)
    cell.script = file_system(kind="ntfs", label="\x07") + TOP + old + new + others + end()

    listing = (await cell.read(LIST)).json()
    with tarfile.open(fileobj=io.BytesIO((await cell.read(GET)).content)) as archive:
        owners = {member.name: member.uid for member in archive}

    times = [(it["name"], it["modified_at"][:4]) for it in listing["items"][:2]]
    assert times == [(r"a\x0a", "1970"), ("b", "9999")]
    assert listing["file_systems"][0]["label"] == r"\x07"
    assert "NTFS is not replayed" in listing["notes"][0]
    assert owners == {"top": 0, "top/a\n": 0, "top/b": 2**32 - 1, "top/e": 0}


def write_tree(top: Path, sparse_name: bytes = b"sparse") -> None:
    (deep := top / ("d" * 200) / os.fsdecode(b"caf\xe9")).mkdir(parents=True)
    (deep / ("é" * 120)).write_bytes(bytes(range(256)) * 1200 + b"!")
    (top / "empty").touch(0o600)
    (top / "a\\x41\n").write_bytes(b"x" * 512)
    (top / "link").symlink_to(os.fsdecode(b"/\xff" * 80))
    for name, offsets in ((sparse_name, (0, MIB + 7)), (b"holes", ()), (b"tail", (2 * MIB - 1,))):
        with (top / os.fsdecode(name)).open("wb") as file:
            file.truncate(2 * MIB)
            for offset in offsets:
                os.pwrite(file.fileno(), b"x", offset)


def tree_of(top: Path) -> dict[str, Any]:
    return {
        str(path.relative_to(top)): path.readlink()
        if path.is_symlink()
        else (path.stat().st_mode, int(path.stat().st_mtime), path.is_file() and path.read_bytes())
        for path in top.rglob("*")
    }


async def test_pages_lead_to_each_file_and_its_content(tmp_path: Path) -> None:
    cell = await HelperCell().serving()
    cell.root, page, items = tmp_path, {"next_cursor": ""}, []
    write_tree(tmp_path / "top", b"\xff")
    while page["next_cursor"] is not None:
        page = (await cell.read(LIST, limit=1, cursor=page["next_cursor"])).json()
        items += page["items"]
    paths = sorted((tmp_path / "top").iterdir(), key=bytes)
    for item, path in zip(items, paths, strict=True):
        if item["type"] == "file":
            answer = await cell.read(GET, item["path"])
            assert answer.content == path.read_bytes()
            assert (
                int(answer.headers["content-length"]) == item["size_bytes"] == len(answer.content)
            )


async def test_gnu_tar_and_python_extract_the_same_tree(tmp_path: Path) -> None:
    cell = await HelperCell().serving()
    # GNU tar warns about the pax header that a sparse file with such a name needs.
    for case, name, warns in (("utf-8", b"sparse", False), ("bytes", b"sp\xe4rlich" * 20, True)):
        cell.root = tmp_path / case
        write_tree(cell.root / "top", name)
        content = (await cell.read(GET)).content
        (cell.root / "gnu").mkdir()
        errors = gnu_tar(content, "-xp", "-C", cell.root / "gnu").stderr
        with tarfile.open(fileobj=io.BytesIO(content)) as archive:
            archive.extraction_filter = lambda member, _: member
            archive.extractall(cell.root / "python")

        assert len(content) < MIB
        assert warns or not errors
        for reader in ("gnu", "python"):
            assert tree_of(cell.root / reader / "top") == tree_of(cell.root / "top")


def gnu_tar(archive: bytes, *options: Any) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(["tar", *options], input=archive, capture_output=True, check=True)


def test_member_may_have_more_than_8_gib(tmp_path: Path) -> None:
    archive, path = Archive(b"top"), tmp_path / "large.tar"
    with path.open("wb") as file:
        for name, size in (("large", 9 * GIB + 1), ("next", 0)):
            fields = FIELDS | {"size": size, "extents": ((0, size),)}
            file.write(archive.member(f"/{name}".encode(), Entry(name, 1, FILE, **fields)))
            file.seek(size, os.SEEK_CUR)
        file.writelines(archive.end())

    with tarfile.open(path) as read:
        assert [member.size for member in read] == [9 * GIB + 1, 0]
    listed = gnu_tar(b"", "-tvf", path).stdout.splitlines()
    assert [int(line.split()[2]) for line in listed] == [9 * GIB + 1, 0]
