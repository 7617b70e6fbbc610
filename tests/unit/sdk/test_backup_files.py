"""Tests that a download from a backup is whole or raises, with the archives that replicas build."""

from __future__ import annotations

import stat
import tarfile
from collections.abc import Iterator
from itertools import chain, repeat

import pytest

import sdk
from controlplane.features.backup_files.answers import Entry
from controlplane.features.backup_files.contents import Archive
from sdk.backup_files import _Archive
from shared.backup_files.names import escaped
from tests.worlds.cli.fake_api import FakeApi, Reply, problem

MIB = 1024 * 1024


def entry(size: int, *extents: tuple[int, int]) -> Entry:
    return Entry("", 1, stat.S_IFREG, size, 0, 0, 0, "", extents)


def an_archive() -> bytes:
    """Its data has what looks like an end, and a name has what looks like a size."""
    archive = Archive(b"top")
    return b"".join(
        (
            *(archive.member(b"/" + b"\xff" * 200, entry(1500, (0, 1500))), bytes(1500)),
            *(archive.member(b"/\xff\n12 size=512\n", entry(2**40, (4096, 1024))), bytes(1024)),
            *(archive.member(b"/empty", entry(0)), *archive.end()),
        )
    )


def in_pieces(data: bytes, size: int) -> Iterator[bytes]:
    return (data[start : start + size] for start in range(0, len(data), size))


@pytest.mark.parametrize("size", [7, 512, MIB])
def test_an_archive_is_whole_only_with_its_end(size: int) -> None:
    data = an_archive()

    assert b"".join(_Archive(in_pieces(data, size)).checked()) == data
    for length in (*range(0, len(data), 256), len(data) - 1):
        with pytest.raises(EOFError):
            list(_Archive(in_pieces(data[:length], size)).checked())


def test_a_member_may_exceed_8_gib() -> None:
    member = tarfile.TarInfo("large")
    member.size = size = 9000 * MIB
    sparse = Archive(b"top").member(b"/large", entry(size + MIB, (0, size)))

    for head in (member.tobuf(tarfile.GNU_FORMAT), member.tobuf(tarfile.PAX_FORMAT), sparse):
        pieces = chain([head], repeat(b"x" * MIB, 9000), [bytes(1024)])
        assert sum(map(len, _Archive(pieces).checked())) == len(head) + size + 1024


@pytest.mark.parametrize("size", [512, MIB], ids=["plain", "sparse"])
@pytest.mark.parametrize("name", [b"/a", "/ä\\\x1b\u202e".encode() + b"\xff" * 200], ids=len)
def test_a_cut_archive_names_its_last_member(
    client: sdk.Client, api: FakeApi, name: bytes, size: int
) -> None:
    data = an_archive()[:-1024] + Archive(b"top").member(name, entry(size, (0, 512)))
    api.on("GET", "backups/b1/files", {"entry": {"type": "directory"}})
    headers = {"Content-Type": "application/octet-stream"}
    api.on("GET", "backups/b1/files/content", Reply(data, headers=headers, missing_bytes=9))

    with pytest.raises(sdk.Unreachable, match="unreadable") as raised:
        list(client.backups.download_file("b1", path="/root/2/top"))
    assert raised.value.message.endswith(f"at or after top{escaped(name)}")


def test_a_download_outlasts_the_helpers_start_and_is_checked(
    client: sdk.Client, api: FakeApi
) -> None:
    data, starting = an_archive(), [problem(503, "helper_starting", retryable=True)] * 7
    faults = {
        data[:-512]: sdk.Unreachable,
        b"<html>" * 100: sdk.UnexpectedResponse,
        data.replace(b"22 GNU.sparse.major", b"00 GNU.sparse.major"): sdk.UnexpectedResponse,
    }
    headers = {"Content-Type": "application/octet-stream"}
    replies = (Reply(body, headers=headers) for body in (data, *faults))
    api.on("GET", "backups/b1/files", *starting, {"entry": {"type": "directory"}})
    api.on("GET", "backups/b1/files/content", *starting, *replies)
    backups = client.for_tenant("shop").backups

    assert b"".join(backups.download_file("b1", path="/root/2")) == data
    assert api.requests[-1].headers["x-novacron-tenant"] == "shop"
    for error in faults.values():
        with pytest.raises(error, match="the download of /root/2 is"):
            list(backups.download_file("b1", path="/root/2"))
