"""Tests the detection of image formats: QEMU's files are accepted, malformed ones refused."""

from __future__ import annotations

import io
import struct
import subprocess
from pathlib import Path
from typing import Any

import pycdlib
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from controlplane.images.header import Disk, inspect
from shared.errors import ImageUnfit
from shared.records.images import ImageFormat
from shared.text.units import GIB, KIB, MIB
from tests.worlds.agent.qcow2_builder import (
    CLUSTER,
    COPIED,
    DATA,
    FIELDS,
    FIRST,
    PACKED,
    SECOND,
    SIZE,
    qcow2,
)


def look(content: bytes, virtual_bytes_max: int = 1000 * GIB) -> Disk:
    def read(offset: int, length: int) -> bytes:
        assert offset >= 0
        assert 0 <= length <= 32 * MIB
        return content[offset : offset + length]

    return inspect(read, len(content), virtual_bytes_max)


def refusal(content: bytes) -> str:
    with pytest.raises(ImageUnfit) as refused:
        look(content)
    return str(refused.value)


def test_the_sample_is_sound() -> None:
    assert look(qcow2()) == Disk(ImageFormat.QCOW2, 100 * MIB)
    assert look(qcow2(version=2)) == Disk(ImageFormat.QCOW2, 100 * MIB)


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"backing_offset": 200, "backing_length": 11}, "backing file"),
        ({"backing_length": 11}, "backing file"),
        ({"incompatible": 1 << 2}, "another file"),
        ({"incompatible": 1}, "not closed"),
        ({"incompatible": 2}, "damaged"),
        ({"incompatible": 1 << 5}, "features"),
        ({"incompatible": 1 << 3}, "compressed with"),
        ({"version": 4}, "version 4"),
        ({"version": 1}, "version 1"),
        ({"encryption": 2}, "encrypted"),
        ({"snapshots": 1}, "snapshots"),
        ({"cluster_bits": 8}, "2^8"),
        ({"cluster_bits": 2**32 - 1}, "clusters"),
        ({"virtual_bytes": 0}, "0 bytes"),
        ({"virtual_bytes": 2**64 - 512}, "entries"),
        ({"l1_entries": 0}, "entries"),
        ({"l1_entries": 2**32 - 1}, "entries"),
        ({"l1_offset": SIZE}, "truncated"),
        ({"l1_offset": 0}, "a table is beyond"),
        ({"l1_offset": FIRST + 8}, "not aligned"),
        ({"refcounts_offset": 2**63}, "truncated"),
        ({"refcounts_clusters": 2**32 - 1}, "refcount table"),
        ({"refcounts_clusters": 0}, "refcount table"),
        ({"refcount_order": 7}, "header is invalid"),
        ({"header_length": 103}, "header is invalid"),
        ({"first": (COPIED | SIZE,)}, "truncated"),
        (
            {"first": (COPIED | SECOND, COPIED | SECOND), "l1_entries": 2},
            "beyond the end of the disk",
        ),
        (
            {
                "first": (COPIED | SECOND, COPIED | SECOND),
                "l1_entries": 2,
                "virtual_bytes": 600 * MIB,
            },
            "share an L2 table",
        ),
        ({"second": (COPIED | SIZE,)}, "truncated"),
        ({"second": (COPIED | DATA | 512,)}, "not aligned"),
        ({"second": (PACKED | SIZE,)}, "truncated"),
        ({"blocks": (SIZE,)}, "truncated"),
    ],
)
def test_qcow2_header_with_invalid_fields_is_refused(changes: dict[str, Any], why: str) -> None:
    assert why in refusal(qcow2(**changes))


def test_a_file_that_is_cut_off_is_refused() -> None:
    whole = qcow2(second=(COPIED | DATA,))
    for size in (10, 72, 103, CLUSTER, FIRST + 4, SECOND, SECOND + 8, DATA):
        assert refusal(whole[:size])
    assert "is truncated, 4 KiB are missing" in refusal(whole[:-4096])
    # What lies behind the end of the disk, or reads as zeros anyway, is not written.
    assert look(qcow2(second=(COPIED | DATA,), virtual_bytes=MIB // 32)[: DATA + MIB // 32])
    assert look(qcow2(second=(COPIED | DATA | 1,))[: DATA + 512])


def test_a_disk_that_is_too_large_is_refused() -> None:
    with pytest.raises(ImageUnfit, match=r"at most 0\.05 GiB"):
        look(qcow2(), int(0.05 * GIB))


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (b"", "empty"),
        (b"x" * 511, "whole sectors"),
        (b"\x1f\x8b" + bytes(510), "gunzip FILE"),
        (b"\xfd7zXZ\0" + bytes(506), "unxz FILE"),
        (b"LUKS\xba\xbe" + bytes(506), "encrypted"),
        (b"\n<!DOCTYPE html>" + bytes(496), "web page"),
        (bytes(257) + b"ustar" + bytes(250), "tar -xf FILE"),
        (b"web.ovf".ljust(257, b"\0") + b"ustar" + bytes(250), "DISK.vmdk disk.qcow2"),
        (bytes(512) + b"koly" + bytes(508), "DMG"),
        (bytes(512) + b"conectix" + bytes(504), "VHD"),
    ],
)
def test_content_that_is_no_disk_is_refused(content: bytes, why: str) -> None:
    assert why in refusal(content)


@pytest.mark.parametrize(
    "options",
    [
        (),
        ("-c",),
        ("-c", "-o", "compression_type=zstd"),
        ("-o", "cluster_size=4k"),
        ("-c", "-o", "cluster_size=2M"),
        ("-o", "compat=0.10"),
        ("-o", "extended_l2=on,cluster_size=128k"),
    ],
)
def test_qcow2_file_of_qemu_is_accepted_whole_and_refused_when_cut_off(
    tmp_path: Path, options: tuple[str, ...]
) -> None:
    raw, made = tmp_path / "raw", tmp_path / "made"
    raw.write_bytes(b"".join(bytes([n]) * 40_000 + bytes(100_000) for n in range(1, 16)))
    command = ["qemu-img", "convert", "-f", "raw", "-O", "qcow2", *options, str(raw), str(made)]
    subprocess.run(command, check=True)
    content = made.read_bytes()
    assert look(content).format is ImageFormat.QCOW2
    for missing in (1, 512, 4096):
        assert "truncated" in refusal(content[:-missing])


def cd(joliet: int | None = None, *, udf: bool = False) -> bytes:
    """Return a CD as one makes it for a guest."""
    made, image = io.BytesIO(), pycdlib.PyCdlib()
    image.new(vol_ident="SETUP", joliet=joliet, udf="2.60" if udf else None)
    image.add_fp(io.BytesIO(b"x" * 9000), 9000, "/A.;1")
    image.write_fp(made)
    image.close()
    return made.getvalue()


def partitioned(*partitions: tuple[int, int], size: int = 64 * KIB) -> bytes:
    """Return a disk with partitions, each with its first sector and how many it has."""
    content = bytearray(size)
    for number, (first, sectors) in enumerate(partitions):
        struct.pack_into("<B3xB3xII", content, 446 + 16 * number, 0x80, 0x83, first, sectors)
    content[510:512] = b"\x55\xaa"
    return bytes(content)


def with_gpt(last: int, size: int = 64 * KIB) -> bytes:
    content = bytearray(size)
    struct.pack_into("<B3xB3xII", content, 446, 0, 0xEE, 1, 0xFFFFFFFF)
    content[510:512] = b"\x55\xaa"
    struct.pack_into("<8s64xQII", content, 512, b"EFI PART", 2, 128, 128)
    struct.pack_into("<16s16xQQ", content, 1024, b"t" * 16, 34, last)
    return bytes(content)


@pytest.mark.parametrize("content", [cd(), cd(3), cd(udf=True)])
def test_a_cd_is_known_as_one_also_where_it_boots_as_a_disk(content: bytes) -> None:
    hybrid = partitioned((0, 64))[:512] + content[512:]
    for each in (content, hybrid):
        assert look(each) == Disk(ImageFormat.ISO, len(content))
        assert "2 KiB are missing" in refusal(each[:-2048])


def test_a_raw_disk_that_is_cut_off_is_refused(tmp_path: Path) -> None:
    for whole in (partitioned((1, 20), (21, 107)), with_gpt(127), bytes(64 * KIB)):
        assert look(whole) == Disk(ImageFormat.RAW, 64 * KIB)
    for cut in (partitioned((1, 20), (21, 115)), with_gpt(135)):
        assert "4 KiB are missing" in refusal(cut)
    # A file system's own boot sector only looks like a list of partitions.
    fat = partitioned((1, 2**31))
    assert look(fat[:54] + b"FAT16" + fat[59:]).format is ImageFormat.RAW
    made = tmp_path / "made"
    made.write_bytes(bytes(4 * MIB))
    subprocess.run(["mke2fs", "-q", "-F", str(made)], check=True)
    assert look(made.read_bytes()).format is ImageFormat.RAW
    assert "4 KiB are missing" in refusal(made.read_bytes()[:-4096])


@pytest.mark.parametrize("form", ["vmdk", "vdi", "vhdx", "vpc", "qed", "qcow", "parallels"])
def test_disk_in_an_unsupported_format_is_refused_with_advice(tmp_path: Path, form: str) -> None:
    made = tmp_path / "made"
    subprocess.run(["qemu-img", "create", "-q", "-f", form, made, "64M"], check=True)
    assert "convert" in refusal(made.read_bytes())


numbers = st.integers(0, 2**32 - 1) | st.sampled_from([2**31, 2**32 - 1])
wide = st.integers(0, 2**64 - 1) | st.integers(0, 2 * SIZE) | st.sampled_from([COPIED, PACKED])
HEADERS = st.fixed_dictionaries(
    {},
    optional={
        name: wide if name.endswith(("offset", "bytes", "compatible", "autoclear")) else numbers
        for name in FIELDS
        if name != "magic"
    },
)


@settings(max_examples=400, deadline=None)
@given(HEADERS, st.lists(wide, max_size=4), st.lists(wide, max_size=8), st.integers(0, SIZE))
def test_no_header_does_harm(
    changes: dict[str, Any], first: list[int], second: list[int], size: int
) -> None:
    """Whatever it says: it is refused or read, within the bounds that ``look`` checks."""
    try:
        found = look(qcow2(first=tuple(first), second=tuple(second), **changes)[: size or SIZE])
    except ImageUnfit:
        return
    assert found.virtual_bytes > 0


@settings(max_examples=300, deadline=None)
@given(st.binary(max_size=2048), st.booleans())
def test_no_bytes_do_harm(content: bytes, is_qcow2: bool) -> None:
    try:
        look(b"QFI\xfb" + content if is_qcow2 else content)
    except ImageUnfit:
        return


@pytest.mark.parametrize(
    "content",
    [
        bytes(32 * KIB) + b"\x01CD001" + bytes(20),
        bytes(32 * KIB) + b"\x00BEA01" + bytes(2042) + b"\x00NSR02",
    ],
)
def test_a_cd_that_ends_in_its_first_sectors_is_cut_off(content: bytes) -> None:
    assert "truncated" in refusal(content)


def test_a_disk_that_ends_in_its_partition_table_is_refused() -> None:
    boot = bytearray(512)
    boot[450], boot[510:] = 0xEE, b"\x55\xaa"
    assert "complete" in refusal(bytes(boot) + b"EFI PART" + bytes(20))
