"""Bare disks are refused while a snapshot has their newer data, and can be joined to one VM."""

from __future__ import annotations

import shutil
import struct
import uuid
from pathlib import Path

import pytest

from shared.messages.source_vms import BARE_DISK, KEY_SEPARATOR
from shared.parts.spec_parts import Firmware
from shared.text.units import MIB
from tests.worlds.agent.foreign_files import (
    EFI_SYSTEM,
    MICROSOFT_RESERVED,
    UUID,
    add_gpt,
    assert_reads_as,
    found_vm,
    make_disk,
    make_raw,
    make_vmx_folder,
    obstacle_codes,
    patch,
    qemu_img,
)
from vault.importer.files_host import FilesHost
from vault.importer.formats import bare_disks, files

CHILD = "Snapshots/{0f0e0d0c-0b0a-4908-8706-050403020100}"
PARENT_LOCATOR = uuid.UUID("a8d35f2d-b30b-454d-abf7-d3d84834ab0c").bytes_le


@pytest.fixture
def raw(tmp_path: Path) -> Path:
    return make_raw(tmp_path / "original")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "vms").mkdir()
    return tmp_path / "vms"


def refusals(root: Path) -> dict[str, str]:
    vms = map(found_vm, files.find(str(root)))
    return {vm.key: "; ".join(each.message for each in vm.obstacles) for vm in vms}


def link_vdi(parent: Path, child: Path) -> None:
    patch(child, 0x4C, b"\4")
    patch(child, 0x1A8, parent.read_bytes()[0x188:0x198])


def descriptor(path: Path) -> str:
    return path.read_text().rstrip("\0")


def link_vmdk(parent: Path, child: Path) -> None:
    nobody = uuid.UUID(int=0)
    parent.write_text(f'{descriptor(parent)}ddb.uuid.image="{UUID}"\nddb.uuid.parent="{nobody}"\n')
    child.write_text(f'{descriptor(child)}ddb.uuid.parent="{UUID}"\n')


def link_vhd(parent: Path, child: Path) -> None:
    footer = bytearray(child.read_bytes()[-512:])
    footer[60:68] = struct.pack(">II", 4, 0)
    footer[64:68] = struct.pack(">I", ~sum(footer) & 0xFFFFFFFF)
    patch(child, child.stat().st_size - 512, footer)
    patch(child, 512 + 40, parent.read_bytes()[68:84])


def link_vhdx(parent: Path, child: Path) -> None:
    key, path = (each.encode("utf-16-le") for each in ("relative_path", f"..\\{parent.name}"))
    entry = struct.pack("<18xHIIHH", 1, 32, 32 + len(key), len(key), len(path))
    patch(child, 3 * MIB + 10, struct.pack("<H", 6))
    patch(child, 3 * MIB + 6 * 32, PARENT_LOCATOR + struct.pack("<I", 70000))
    patch(child, 3 * MIB + 70000, entry + key + path)
    patch(child, 3 * MIB + 65536 + 4, b"\2")


def link_qcow2(parent: Path, child: Path) -> None:
    qemu_img("rebase", "-u", "-b", f"/var/lib/images/{parent.name}", "-F", "qcow2", child)


LINKS = {
    "vdi": link_vdi,
    "vmdk-flat": link_vmdk,
    "vhd-dynamic": link_vhd,
    "vhdx": link_vhdx,
    "qcow2": link_qcow2,
}


@pytest.mark.parametrize("kind", LINKS)
def test_parent_and_child_in_another_folder_are_refused(kind: str, root: Path, raw: Path) -> None:
    parent, child = (make_disk(raw, root / "web" / name, kind) for name in ("web", CHILD))
    LINKS[kind](parent, child)
    # Another VM was made of the same download, and has no snapshot.
    shutil.copytree(root / "web", root / "twin", ignore=shutil.ignore_patterns("Snapshots"))

    found = refusals(root)

    assert found.pop(f"twin/{parent.name}") == ""
    assert ["snapshots" in message for message in found.values()] == [True, True]
    assert f"{child.name} holds newer data" in found[f"web/{parent.name}"]


def test_overlay_without_the_suffix_of_a_disk_is_a_child(root: Path, raw: Path) -> None:
    parent = make_disk(raw, root / "web", "qcow2")
    qemu_img("create", "-f", "qcow2", "-b", parent, "-F", "qcow2", root / "web.1760000000")

    assert "web.1760000000 holds newer data" in refusals(root)["web.qcow2"]


def test_overlay_with_the_suffix_of_a_raw_disk_is_a_child(root: Path, raw: Path) -> None:
    parent = make_disk(raw, root / "web", "qcow2")
    qemu_img("create", "-f", "qcow2", "-b", parent, "-F", "qcow2", root / "web-snap1.img")

    assert "web-snap1.img holds newer data" in refusals(root)["web.qcow2"]


def test_path_of_a_parent_counts_before_a_nearer_disk_of_its_name(root: Path, raw: Path) -> None:
    for folder in ("images", "vms/b"):
        make_disk(raw, root / folder / "disk", "qcow2")
    top = root / "vms" / "top.qcow2"
    qemu_img("create", "-f", "qcow2", "-b", "../images/disk.qcow2", "-F", "qcow2", top)

    found = refusals(root)

    assert ("holds newer data" in found["images/disk.qcow2"], found["vms/b/disk.qcow2"]) == (
        True,
        "",
    )


@pytest.mark.parametrize("name", ["web.snap1", "web.snap1.qcow2"])
def test_unreadable_file_with_the_name_of_a_disk_may_be_its_child(root, raw, name) -> None:
    make_disk(raw, root / "web", "qcow2")
    (root / name).symlink_to(name)

    assert "may have snapshots" in refusals(root)["web.qcow2"]


def test_child_of_a_defined_disk_is_named_as_a_loss(root: Path, raw: Path) -> None:
    make_vmx_folder(root / "mail", raw)
    parent, child = root / "mail" / "mail.vmdk", root / "mail" / "mail-000001.vmdk"
    qemu_img("create", "-f", "vmdk", "-b", parent, "-F", "vmdk", child)

    (vm,) = map(found_vm, files.find(str(root), ["mail/mail.vmx"]))

    assert any("mail/mail-000001.vmdk" in loss.what for loss in vm.losses)


def test_vbox_tells_of_a_snapshot_that_was_left_behind(root: Path, raw: Path) -> None:
    own = uuid.UUID(bytes_le=make_disk(raw, root / "web", "vdi").read_bytes()[0x188:0x198])
    machine = f'<VirtualBox><HardDisk uuid="{{{own}}}">CHILD</HardDisk></VirtualBox>'

    (root / "web.vbox").write_text(machine)
    assert refusals(root) == {"web.vdi": ""}
    (root / "web.vbox").write_text(machine.replace("CHILD", '<HardDisk location="E:/a.vdi"/>'))
    assert "delete the VM's snapshots" in refusals(root)["web.vdi"]
    (root / "web.vbox").write_text(machine[:30])
    assert "may have snapshots" in refusals(root)["web.vdi"]


def test_disk_is_refused_if_its_snapshots_cannot_be_searched(root: Path, raw: Path) -> None:
    make_disk(raw, root / "web", "vdi")
    (root / "Snapshots").symlink_to(raw.parent)

    assert "was not searched" in refusals(root)["web.vdi"]


def test_joined_disks_are_one_vm_whose_stamp_covers_all(root: Path, raw: Path) -> None:
    system = make_raw(raw.with_name("system"), seed=1)
    add_gpt(system, [EFI_SYSTEM, MICROSOFT_RESERVED], system.stat().st_size)
    make_disk(system, root / "c" / "office", "vhdx")
    data = make_disk(raw, root / "d" / "data", "vhd-fixed")
    key, host = KEY_SEPARATOR.join(("d/data.vhd", "c/office.vhdx")), FilesHost(str(root))

    (stamp,) = (state.stamp for state in host.states([key]).values())
    described = host.describe(key)

    vm = found_vm(described)
    assert (vm.name, vm.kind, vm.obstacles) == ("data", BARE_DISK, ())
    assert (vm.firmware, vm.windows) == (Firmware.UEFI, True)
    assert_reads_as(described.images["disk0"], raw)
    assert_reads_as(described.images["disk1"], system)
    patch(root / "c" / "office.vhdx", 100, b"written")
    assert host.states([key])[key].stamp != stamp
    assert not host.is_gone(key)
    data.rename(data.with_name("other.vhd"))
    assert (host.states([key]), host.is_gone(key)) == ({}, True)
    assert bare_disks.KEY_SEPARATOR == KEY_SEPARATOR


@pytest.mark.parametrize("other", ["gone.vdi", "mail/mail.vmdk", "../original", "web.vdi"])
def test_only_other_bare_disks_can_be_joined(other: str, root: Path, raw: Path) -> None:
    make_disk(raw, root / "web", "vdi")
    make_vmx_folder(root / "mail", raw)

    (described,) = files.find(str(root), [KEY_SEPARATOR.join(("web.vdi", other))])

    assert (len(obstacle_codes(described)), list(described.images)) == (1, ["disk0"])
