"""Tests the space of a file system of 100 GiB, with 1 GiB used, in a thin pool of 8 GiB."""

import os
from types import SimpleNamespace

import pytest

from agent.libvirt.storage.thin_volumes import real_space
from shared.text.units import GIB

LINE = "{}: 0 16777216 thin-pool 2 300/2048 {}/131072 - {} discard_passdown queue_if_no_space - 5\n"


@pytest.mark.parametrize(
    ("uuid", "status", "expected"),
    [
        ("LVM-a", None, (100, 94)),
        ("LVM-a-tpool", None, (8, 7)),
        ("LVM-a-tpool", LINE.format("other-vg-thin-tpool", 98304, "rw"), (8, 7)),
        ("LVM-a-tpool", LINE.format("vg-thin-tpool", 98304, "rw"), (8, 2)),
        ("LVM-a-tpool", LINE.format("vg-thin-tpool", 98304, "ro"), (8, 0)),
    ],
)
def test_thin_pool_limits_size_and_free_space(tmp_path, monkeypatch, uuid, status, expected):
    space = SimpleNamespace(f_frsize=GIB, f_blocks=100, f_bfree=99, f_bavail=94)
    monkeypatch.setattr(os, "statvfs", lambda _: space)
    number = tmp_path.stat().st_dev
    lower = tmp_path / f"dev/block/{os.major(number)}:{os.minor(number)}/slaves/dm-2"
    (lower / "dm").mkdir(parents=True)
    for name, text in {"dm/uuid": uuid, "dm/name": "vg-thin-tpool", "size": 16777216}.items():
        (lower / name).write_text(f"{text}\n")
    if status:
        (tmp_path / "status").write_text(status)

    assert real_space(tmp_path, tmp_path, tmp_path / "status") == tuple(n * GIB for n in expected)
