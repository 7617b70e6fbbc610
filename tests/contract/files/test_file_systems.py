"""A real helper reads each supported file system, and fails rather than give wrong data."""

from __future__ import annotations

import asyncio
import os
import random
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from shared.backup_files import frames
from shared.text.units import KIB, MIB
from tests.contract.files.helper_client import Client, ext4, real_node
from tests.contract.files.sample_disks import PAYLOAD, partition, run_guest, sample_disks
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process

pytestmark = pytest.mark.libvirt

# By path: the type, and the name in the file `synced`; or the type, and a part of the reason.
COMMON = {
    "0/1": ("ext4", "ext4"),
    "0/2": ("xfs", "xfs"),
    "0/3": ("btrfs", "btrfs"),
    "0/4": ("vfat", "vfat"),
    "0/5": ("ntfs", "ntfs"),
    "0/6": ("exfat", "exfat"),
    "1/5": ("ntfs", "unclean"),
    "1/8": ("btrfs", "pair"),
    "1/my--vg-linear": ("ext4", "linear"),
    "1/my--vg-thin": ("ext4", "thin"),
    "1/my--vg-wide": ("ext4", "wide"),
}
COMMON_REFUSED = {
    "1/1": ("swap", "swap space"),
    "1/2": ("crypto_LUKS", "encrypted with LUKS"),
    "1/3": ("BitLocker", "encrypted with BitLocker"),
    "1/6": ("", "no known file system"),
    "3/0": ("btrfs", "further device"),
}
UNUSUAL = {
    "0/2": ("xfs", "xfs-original"),
    "1/2": ("xfs", "xfs-copy"),
    "0/3": ("btrfs", "btrfs-original"),
    "0/7": ("ext4", "features"),
    "0/8": ("ext4", "quota"),
    "0/10": ("btrfs", "degraded"),
    "0/twin-lv": ("ext4", "lvm-original"),
    "1/twin1-lv": ("ext4", "lvm-copy"),
    "2/twin2-lv": ("ext4", "namesake"),
    "0/foreign-lv": ("ext4", "foreign"),
    "0/foreign-old": ("ext4", "snapshot"),
    "0/partial-lv": ("ext4", "partial"),
    "0/mirror-lv": ("ext4", "mirror"),
    "0/both-lv": ("ext4", "both-original"),
    "2/both1-lv": ("ext4", "both-copy"),
    "0/half-lv": ("ext4", "half"),
}
UNUSUAL_REFUSED = {
    "0/6": ("linux_raid_member", "software RAID"),
    "0/9": ("xfs", "unknown incompatible features"),
    "0/partial-cut": ("", "partial LV"),
    "1/3": ("btrfs", "copy of another Btrfs device"),
    "1/5": ("", "no known file system"),
    "2/4": ("LVM2_member", "copy of an LVM member"),
}
UNICODE_NAME = "Grüße 日本.txt".encode().decode("latin-1")
SPARSE = (bytes(3_000_000) + b"middle\n").ljust(8_000_000, b"\0")
LINKS = {
    "absolute": "/tree/sub",
    "relative": "../../../../tree/sub/inner",
    "loop": "loop",
    "dangling": "/bin/busybox",
}


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root, disk_leases=False) as process:
        yield process


def copies(disks: list[Path], directory: Path) -> list[Path]:
    subprocess.run(["cp", "--sparse=always", *disks, directory], check=True)
    return [directory / disk.name for disk in disks]


def debugfs(disk: Path, commands: str) -> str:
    command = ("debugfs", "-w", "-f", "-", disk)
    return subprocess.check_output(command, input=commands, text=True, stderr=subprocess.STDOUT)


def overwrite(disk: Path, offset: int, data: bytes) -> None:
    with disk.open("r+b") as file:
        os.pwrite(file.fileno(), data, offset)


def tear(disk: Path, magic: bytes, size: int, name: str) -> None:
    """Spoil the sequence number in the last record of NTFS that has this name."""
    with disk.open("rb") as file:
        data = file.read(48 * MIB)
    starts = (it.start() for it in re.finditer(magic, data))
    *_, start = (it for it in starts if name.encode("utf-16-le") in data[it : it + size])
    overwrite(disk, start + 510, b"\xee\xee")


async def check_file_systems(client: Client, readable: dict, refused: dict) -> None:
    listed = (await client.list("")).file_systems
    kinds = {path: kind for path, (kind, _) in (readable | refused).items()}
    assert {path: it["kind"] for path, it in listed.items()} == kinds, listed
    for path, (_, name) in readable.items():
        answer = await client.get(f"{path}/synced")
        assert answer.end == {}, path
        assert answer.content().partition(b"\n")[::2] == (name.encode(), PAYLOAD), path
    for path, (_, reason) in refused.items():
        end = (await client.list(path)).end
        assert (end.get("code"), reason in end["detail"]) == (frames.UNREADABLE, True), (path, end)


async def check_tree(client: Client, path: str, kind: str) -> None:
    files = {UNICODE_NAME: PAYLOAD, "empty": b"", "inner": b"inner\n"}
    files |= {} if kind.endswith("fat") else {"sparse": SPARSE}
    is_posix = kind in ("ext4", "xfs", "btrfs")
    files |= {"caf\xe9": b"latin\n"} if is_posix else {}
    tree = await client.get(f"{path}/tree")
    assert {name: tree.content(name) for name in tree.contents} == files, kind
    assert (await client.get(f"{path}/tree/{UNICODE_NAME}")).content() == PAYLOAD
    assert (await client.list(f"{path}/tree/caf\xe8")).end["code"] == frames.NOT_FOUND, kind
    if not is_posix:
        return
    assert len(tree.contents["sparse"]) < MIB
    links = LINKS | ({"absolute": "/sub"} if kind == "btrfs" else {})
    assert {it["name"]: it["target"] for it in tree.entries if it["target"]} == links
    for name in ("absolute/inner", "relative"):
        assert (await client.get(f"{path}/tree/{name}")).content() == b"inner\n"
    for name in ("loop", "dangling"):
        assert (await client.get(f"{path}/tree/{name}")).entries[0]["target"] == LINKS[name]
        assert (
            f"link to {LINKS[name]}," in (await client.get(f"{path}/tree/{name}/x")).end["detail"]
        )


async def test_synced_files_are_read_from_each_file_system_of_a_crashed_guest(libvirtd, tmp_path):
    disks = copies(sample_disks("common"), tmp_path)
    tear(disks[1], b"INDX", 4 * KIB, "torn-index")
    tear(disks[1], b"FILE", KIB, "torn-record")
    written = [disk.stat().st_mtime_ns for disk in disks]
    async with real_node(libvirtd, disks) as node, node.helper() as client:
        await check_file_systems(client, COMMON, COMMON_REFUSED)
        for path, (kind, name) in COMMON.items():
            if kind == name:
                await check_tree(client, path, kind)
        label = (await client.list("0/1")).file_systems["0/1"]["label"]
        assert label.encode("latin-1").decode() == "wurzel ä"
        for path, code in (
            ("0/3/default/link/sub", frames.UNREADABLE),
            ("1/locked-root", frames.UNREADABLE),
            ("1/9", frames.NOT_FOUND),
            ("1/5/index/torn-index1", frames.UNREADABLE),
            ("1/5/record/torn-record", frames.UNREADABLE),
            ("1/5/record/missing", frames.NOT_FOUND),
            ("1/5/synced/missing", frames.NOT_FOUND),
        ):
            assert (await client.list(path)).end.get("code") == code, path

        # A junction leads to a file that Windows has compressed, which must not pass for a link.
        assert (await client.list("1/5/junction")).names == ["file"]
        assert "/compact" in [it["target"] for it in (await client.list("1/5")).entries]
        for path in ("1/5/compact", "1/5/compact/file"):
            assert "file: only Windows can read it" in (await client.get(path)).end["detail"]
    assert [disk.stat().st_mtime_ns for disk in disks] == written


@pytest.mark.long
def test_the_synced_files_of_the_samples_are_only_in_their_journals():
    run_guest("unreplayed", sample_disks("common")[:1], {}, ",snapshot=on")


@pytest.mark.long
async def test_copied_foreign_and_incomplete_volumes_are_read_or_refused(libvirtd, tmp_path):
    disks = copies(sample_disks("unusual")[:-1], tmp_path)
    async with real_node(libvirtd, disks) as node, node.helper() as client:
        await check_file_systems(client, UNUSUAL, UNUSUAL_REFUSED)


@pytest.mark.long
async def test_a_directory_of_100_000_entries_is_listed_in_pages(libvirtd, tmp_path):
    names = [f"file-{number:06}" for number in range(100_000)]
    lines = "".join(f"{name} ---644 0 0 /dev/null\n" for name in names)
    (tmp_path / "files").write_text(f"none\n0 0\nd--755 0 0\n{lines}$\n")
    partition(disk := tmp_path / "disk", "", [512])
    await asyncio.to_thread(subprocess.check_call, ["mkfs.xfs", "-qp", tmp_path / "files", disk])
    async with real_node(libvirtd, [disk]) as node, node.helper() as client:
        listed = [""]
        while page := (await client.list("0/0", after=listed[-1])).names:
            listed += page
    assert listed[1:] == names


@pytest.mark.long
async def test_damaged_disks_among_sixteen_give_errors_and_spare_the_others(libvirtd, tmp_path):
    many = {f"many/{number:0100}": b"" for number in range(200)}
    disks = [ext4(tmp_path / "0", "8M", many)]
    disks += [ext4(tmp_path / str(n), "8M", {"number": b"%d" % n}) for n in range(1, 16)]
    block = re.findall(r"\d+", debugfs(disks[0], "bmap many 2"))[-1]
    overwrite(disks[0], int(block) * 4 * KIB + 100, b"damage")
    os.truncate(disks[1], 4 * MIB)
    disks[2].write_bytes(random.Random(2).randbytes(MIB))
    # Its second partition is cut short, and its third is missing.
    partition(disks[3], "dos", [4, 4, 4])
    os.truncate(disks[3], 6 * MIB)
    async with real_node(libvirtd, disks) as node, node.helper() as client:
        # More often than the kernel would log it.
        for _ in range(30):
            assert (await client.list("0/0/many")).end.get("code") == frames.UNREADABLE
        assert (await client.get("0/0")).end.get("code") == frames.UNREADABLE
        assert "exceeds size of device" in (await client.list("1/0")).end["detail"]
        for path in ("2/0", "3/1", "3/2"):
            assert (await client.list(path)).end["detail"] == "it has no known file system"
        assert (await client.list("2/1")).end["code"] == frames.UNREADABLE
        for number in range(4, 16):
            assert (await client.get(f"{number}/0/number")).content() == b"%d" % number


@pytest.mark.long
async def test_a_journal_that_overflows_the_overlay_gives_an_error(libvirtd, tmp_path):
    """The journal has one block for each chunk of 256 MiB that cannot be compressed."""
    disk = ext4(tmp_path / "disk", "1G", {"file": PAYLOAD}, "-J", "size=32")
    first, chunks = 40_000, 4096
    for part in range(256):
        overwrite(disk, first * 4 * KIB + part * MIB, random.Random(part).randbytes(MIB))
    lists = (range(first + 16 * n, first + 16 * (n + 256), 16) for n in range(0, chunks, 256))
    writes = (f"journal_write -b {','.join(map(str, it))} /dev/zero\n" for it in lists)
    debugfs(disk, f"journal_open\n{''.join(writes)}journal_close\n")
    async with real_node(libvirtd, [disk]) as node, node.helper() as client:
        for _ in range(2):
            assert "need more memory" in (await client.get("0/0/file")).end.get("detail", "")
