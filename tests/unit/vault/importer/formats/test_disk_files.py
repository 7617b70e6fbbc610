"""QEMU reads foreign disks by the options of their readers, and bad disks are refused."""

from __future__ import annotations

import json
import os
import struct
from pathlib import Path

import pytest

from shared.text.units import GIB, MIB
from tests.worlds.agent.foreign_files import (
    DISK_KINDS,
    add_stream_footer,
    assert_reads_as,
    make_disk,
    make_esxi_disk,
    make_raw,
    patch,
    qemu_img,
)
from vault.importer.formats.described import Unfit
from vault.importer.formats.disk_files import (
    START_BYTES,
    Disk,
    format_by_suffix,
    open_disk,
    rbd_disk,
)
from vault.importer.formats.source_file import Place

USUAL = ("raw", "qcow2", "vmdk-sparse", "vmdk-stream", "vmdk-flat", "vhd-dynamic", "vhdx", "vdi")
KINDS = [pytest.param(k, marks=() if k in USUAL else pytest.mark.long) for k in DISK_KINDS]


@pytest.fixture
def raw(tmp_path: Path) -> Path:
    return make_raw(tmp_path / "original")


def opened(path: Path) -> Disk:
    return open_disk(Place(str(path)), format_by_suffix(path.name), str(path.parent))


def refusal(path: Path) -> str:
    with pytest.raises(Unfit) as caught:
        opened(path)
    return caught.value.code


def edit(path: Path, old: str, new: str) -> None:
    assert old.encode() in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(old.encode(), new.encode()))


def patch_vhd(path: Path, at: int, content: bytes) -> None:
    """Change both copies of the footer of a dynamic VHD, with their checksums."""
    footer = bytearray(path.read_bytes()[:512])
    footer[at : at + len(content)] = content
    footer[64:68] = struct.pack(">I", ~(sum(footer) - sum(footer[64:68])) & 0xFFFFFFFF)
    patch(path, 0, footer)
    patch(path, path.stat().st_size - 512, footer)


@pytest.mark.parametrize("kind", KINDS)
def test_qemu_reads_the_original_by_the_options(kind: str, raw: Path, tmp_path: Path) -> None:
    disk = opened(make_disk(raw, tmp_path / "vm" / "wéb, 1:a", kind))

    assert_reads_as(disk.image, raw)
    assert disk.start == raw.read_bytes()[:START_BYTES] or kind == "qcow2-subclusters"
    assert set(disk.image.paths) == {str(each) for each in (tmp_path / "vm").iterdir()}
    assert 0 < (disk.image.used_bytes or 0) <= disk.image.size_bytes


@pytest.mark.long
@pytest.mark.parametrize("kind", ["vmdk-split-sparse", "vmdk-split-flat", "vhdx", "qcow2"])
def test_qemu_reads_a_disk_of_several_extents_or_tables(kind: str, tmp_path: Path) -> None:
    raw = make_raw(tmp_path / "original", 5 * GIB)

    assert_reads_as(opened(make_disk(raw, tmp_path / "web", kind)).image, raw)


@pytest.mark.parametrize(
    "kind", [k for k in KINDS if k.values[0] not in ("raw", "qcow2-subclusters")]
)
def test_disk_is_refused_when_cut_off(kind: str, raw: Path, tmp_path: Path) -> None:
    path = make_disk(raw, tmp_path / "vm" / "web", kind)
    data = max(path.parent.iterdir(), key=lambda each: each.stat().st_size)
    content = data.read_bytes().rstrip(b"\0")

    for length in (len(content) - 600, len(content) // 2, 100, 0):
        os.truncate(data, length)
        assert refusal(path) in ("cut_off", "wrong_format")


def test_new_qcow2_is_not_taken_for_cut_off(tmp_path: Path) -> None:
    qemu_img("create", "-f", "qcow2", tmp_path / "new.qcow2", "1T")

    assert opened(tmp_path / "new.qcow2").image.size_bytes == 1024 * GIB


def test_stream_with_a_footer_is_read_and_needs_it(raw: Path, tmp_path: Path) -> None:
    path = make_disk(raw, tmp_path / "web", "vmdk-stream")
    add_stream_footer(path)
    assert_reads_as(opened(path).image, raw)

    os.truncate(path, path.stat().st_size - 512)

    assert refusal(path) == "cut_off"


def test_vhd_keeps_the_data_beyond_its_geometry(raw: Path, tmp_path: Path) -> None:
    path = make_disk(raw, tmp_path / "web", "vhd-dynamic")
    patch_vhd(path, 28, b"vpc ")
    patch_vhd(path, 56, struct.pack(">HBB", 120, 4, 17))
    assert json.loads(qemu_img("info", "--output=json", path))["virtual-size"] < 4 * MIB

    assert_reads_as(opened(path).image, raw)


def test_vhd_keeps_the_data_beyond_the_size_in_its_footer(raw: Path, tmp_path: Path) -> None:
    path = make_disk(raw, tmp_path / "web", "vhd-dynamic")
    patch_vhd(path, 48, struct.pack(">QHBB", 3 * MIB, 128, 4, 16))

    assert_reads_as(opened(path).image, raw)


@pytest.mark.parametrize("kind", ["raw", "vhd-fixed", "vmdk-flat"])
@pytest.mark.parametrize("inner", ["qcow2", "vhd-dynamic"])
def test_header_that_a_guest_wrote_is_data(
    kind: str, inner: str, raw: Path, tmp_path: Path
) -> None:
    patch(raw, 0, make_disk(raw, tmp_path / "inner", inner).read_bytes()[:MIB])

    assert_reads_as(opened(make_disk(raw, tmp_path / "web", kind)).image, raw)


@pytest.mark.parametrize("name", ["qcow2", "vmdk"])
def test_overlay_is_refused(name: str, raw: Path, tmp_path: Path) -> None:
    parent = make_disk(raw, tmp_path / "parent", "qcow2" if name == "qcow2" else "vmdk-sparse")
    qemu_img("create", "-f", name, "-b", parent, "-F", name, tmp_path / f"web.{name}")

    assert refusal(tmp_path / f"web.{name}") == "names_other_files"


def test_qcow2_with_a_data_file_is_refused(tmp_path: Path) -> None:
    qemu_img(
        "create", "-f", "qcow2", "-o", f"data_file={tmp_path}/data", tmp_path / "a.qcow2", "1M"
    )

    assert refusal(tmp_path / "a.qcow2") == "names_other_files"


@pytest.mark.parametrize(
    ("kind", "at", "content", "code"),
    [
        ("qcow2", 35, b"\2", "encrypted"),
        ("qcow2", 79, b"\2", "damaged"),
        ("qcow2", 24, struct.pack(">Q", 100 * GIB), "damaged"),
        ("vmdk-sparse", 12, bytes(8), "names_other_files"),
        ("vmdk-sparse", 0, b"COWD", "names_other_files"),
        ("vdi", 0x4C, b"\4", "names_other_files"),
        ("vdi", 0x170, struct.pack("<Q", GIB), "damaged"),
        ("vhdx", 3 * MIB + 65536 + 4, b"\2", "names_other_files"),
        ("vhdx", 0, b"QFI\xfb", "wrong_format"),
    ],
)
def test_header_is_refused(
    kind: str, at: int, content: bytes, code: str, raw: Path, tmp_path: Path
) -> None:
    path = make_disk(raw, tmp_path / "web", kind)
    patch(path, at, content)

    assert refusal(path) == code


def test_differencing_vhd_is_refused(raw: Path, tmp_path: Path) -> None:
    path = make_disk(raw, tmp_path / "web", "vhd-dynamic")
    patch_vhd(path, 63, b"\4")

    assert refusal(path) == "names_other_files"


@pytest.mark.parametrize(
    ("old", "new", "code"),
    [
        ('"web-flat', '"../web-flat', "names_other_files"),
        ('"web-flat', '"/srv/web-flat', "names_other_files"),
        ('"web-flat', '"other', "missing"),
        ("RW 8192", "RW 8193", "cut_off"),
        ("RW 8192", "RDONLY 8192", "unsupported"),
        ("RW 8192 VMFS ", "RW\n8192\nVMFS\n", "damaged"),
        ('"vmfs"', '"vmfsPassthroughRawDeviceMap"', "raw_device"),
        ("version=1", 'version=1\nencryption.keySafe="vmware:key"', "encrypted"),
        ("parentCID=ffffffff", "parentCID=12ab34cd", "names_other_files"),
    ],
)
def test_descriptor_is_refused(old: str, new: str, code: str, raw: Path, tmp_path: Path) -> None:
    path = make_esxi_disk(raw, tmp_path / "web")
    edit(path, old, new)

    assert refusal(path) == code


def test_extent_that_links_out_of_the_folder_is_refused(raw: Path, tmp_path: Path) -> None:
    path = make_esxi_disk(raw, tmp_path / "vm" / "web")
    path.with_name("web-flat.vmdk").unlink()
    path.with_name("web-flat.vmdk").symlink_to(raw)

    assert refusal(path) == "outside_source"
    with pytest.raises(Unfit, match="points outside"):
        open_disk(Place(str(path)), "vmdk")


def test_pipe_is_refused_without_waiting(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "web.raw")

    assert refusal(tmp_path / "web.raw") == "unreadable"


def test_rbd_path_becomes_options() -> None:
    path = r"rbd:vms/ns/vm-1-disk-0:mon_host=192.0.2.1\:6789:id=admin:keyring=/etc/pve/k"

    assert rbd_disk(path, GIB).image.options["file"] == {
        "driver": "rbd",
        "pool": "vms",
        "namespace": "ns",
        "image": "vm-1-disk-0",
        "user": "admin",
        "=keyvalue-pairs": '["mon_host", "192.0.2.1:6789", "keyring", "/etc/pve/k"]',
    }
