"""A directory's OVAs, OVFs, VMX folders, other definitions and bare disks are found as VMs."""

from __future__ import annotations

import gzip
import os
import random
import re
import shutil
import tarfile
import zlib
from pathlib import Path

import pytest

from shared.firmware.boot_entries import KNOWN_LOADERS
from shared.messages.source_vms import LINK_LOSS
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.spec_parts import Firmware
from shared.text.units import GIB
from tests.worlds.agent.foreign_files import (
    DISK_KINDS,
    EFI_SYSTEM,
    MAC,
    MICROSOFT_RESERVED,
    SWAPPED_UUID,
    UUID,
    add_gpt,
    assert_reads_as,
    found_vm,
    libvirt_disk,
    libvirt_text,
    lost,
    make_disk,
    make_esxi_disk,
    make_ova,
    make_raw,
    make_vmx_folder,
    obstacle_codes,
    pack_ova,
    proxmox_text,
    virtualbox_ovf,
    vmware_ovf,
    vmx_text,
)
from vault.importer.formats import files
from vault.importer.formats.described import Described, Unfit
from vault.importer.formats.losses import DISK_IDS


@pytest.fixture
def raw(tmp_path: Path) -> Path:
    return make_raw(tmp_path / "original")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "vms").mkdir()
    return tmp_path / "vms"


def only(root: Path, *wanted: str) -> Described:
    (described,) = files.find(str(root), wanted)
    return described


def keys(root: Path, *wanted: str) -> list[str]:
    return [found_vm(each).key for each in files.find(str(root), wanted)]


def fill(root: Path, raw: Path) -> None:
    """Put a VM with each kind of definition into a directory."""
    make_ova(root / "shop.ova", [raw])
    make_vmx_folder(root / "mail", raw)
    make_disk(raw, root / "box" / "web-disk001", "vmdk-stream")
    (root / "box" / "box.ovf").write_text(virtualbox_ovf("box"))
    make_disk(raw, root / "kvm" / "web", "qcow2")
    (root / "kvm" / "web.xml").write_text(libvirt_text(libvirt_disk("/var/lib/images/web.qcow2")))
    make_disk(raw, root / "pve" / "vm-100-disk-0", "raw")
    conf = proxmox_text(name="db", scsi0="local-lvm:vm-100-disk-0,size=4M")
    (root / "pve" / "100.conf").write_text(conf)


def test_each_kind_is_found_once_and_read(root: Path, raw: Path) -> None:
    fill(root, raw)
    make_esxi_disk(raw, root / "bare")
    (root / "net.xml").write_text("<network><domain name='lan'/></network>")
    (root / "smb.conf").write_text("[global]\n")

    found = files.find(str(root))

    assert [(vm.key, vm.name, vm.kind, vm.obstacles) for vm in map(found_vm, found)] == [
        ("bare.vmdk", "bare", "disk", ()),
        ("box/box.ovf", "box", "OVF", ()),
        ("kvm/web.xml", "web", "libvirt", ()),
        ("mail/mail.vmx", "mail", "VMX", ()),
        ("pve/100.conf", "db", "Proxmox", ()),
        ("shop.ova", "shop", "OVA", ()),
    ]
    for each in found:
        assert_reads_as(*each.images.values(), raw)
    assert keys(root, "db", "bare.vmdk", "nothing") == ["bare.vmdk", "pve/100.conf"]
    assert keys(root, "shop.ova") == ["shop.ova"]
    assert keys(root, "kvm/web.qcow2") == []


def test_ova_of_vmware_is_described_and_read_in_place(root: Path, raw: Path) -> None:
    second = make_raw(raw.with_name("second"), seed=1)
    make_ova(root / "web.ova", [raw, second], firmware="efi", controller="lsilogicsas")

    described = only(root)
    vm = found_vm(described)

    assert (vm.vcpus, vm.memory_mib, vm.firmware, vm.uuid) == (2, 512, Firmware.UEFI, SWAPPED_UUID)
    assert [(d.place, d.bus) for d in vm.disks] == [
        ("web-disk1.vmdk", DiskBus.LSI_SAS),
        ("web-disk2.vmdk", DiskBus.LSI_SAS),
    ]
    assert [(n.model, n.mac, n.network, n.slot, n.guest_name) for n in vm.nics] == [
        (NicModel.VMXNET3, MAC, "VM Network", 192, "ens192")
    ]
    assert [".nvram" in each for each in lost(described)] == [True]
    assert_reads_as(described.images["vmdisk2"], second)


@pytest.mark.parametrize("tar_format", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_ova_of_virtualbox_is_described(tar_format: int, root: Path, raw: Path) -> None:
    disk = make_disk(raw, raw.with_name("long name " * 12), "vmdk-stream")
    raw.with_name("a.ovf").write_text(virtualbox_ovf(href=disk.name.replace(" ", "%20")))
    pack_ova(root / "web.ova", [disk, raw.with_name("a.ovf")], tar_format)

    described = only(root)
    vm = found_vm(described)

    assert (vm.memory_mib, vm.firmware, vm.uuid) == (1024, Firmware.UEFI, UUID)
    assert [(n.model, n.mac) for n in vm.nics] == [(NicModel.E1000, "08:00:27:ab:12:cd")]
    assert lost(described)[1:] == ["its sound card", DISK_IDS.what, "the name of NIC enp0s3"]
    assert_reads_as(described.images["vmdisk1"], raw)


@pytest.mark.parametrize(
    ("name", "text", "before", "setting"),
    [
        ("web.xml", libvirt_text(""), "</interface>", "<link state='down'/>"),
        ("100.conf", proxmox_text(), ",bridge=", ",link_down=1"),
        ("web.vmx", vmx_text(), "ethernet0.present", 'ethernet0.startConnected = "FALSE"\n'),
        ("web.ovf", virtualbox_ovf(), 'MACAddress="080027AB12CD"', 'cable="false" '),
        (
            "web.ovf",
            vmware_ovf(),
            "<rasd:Connection>",
            "<rasd:AutomaticAllocation>false</rasd:AutomaticAllocation>",
        ),
    ],
    ids=["libvirt", "Proxmox", "VMX", "VirtualBox", "OVF"],
)
def test_disconnected_nic_is_down_and_a_loss_for_older_control_planes(
    name: str, text: str, before: str, setting: str, root: Path
) -> None:
    for link, definition in (("up", text), ("down", text.replace(before, setting + before))):
        (root / name).write_text(definition)
        vm = found_vm(only(root))

        assert [nic.link for nic in vm.nics] == [link]
        assert any(loss.what.startswith(LINK_LOSS) for loss in vm.losses) == (link == "down")


@pytest.mark.long
@pytest.mark.parametrize("kind", [each for each in DISK_KINDS if each != "vmdk-split-sparse"])
def test_each_format_is_read_in_an_ova(kind: str, root: Path, raw: Path) -> None:
    disk = make_disk(raw, raw.with_name("members") / "web", kind)
    text = vmware_ovf(hrefs=[disk.name]).replace("ovf:format=", "ovf:note=")
    disk.with_suffix(".ovf").write_text(text)
    pack_ova(root / "web.ova", sorted(disk.parent.iterdir()))

    assert_reads_as(only(root).images["vmdisk1"], raw)


@pytest.mark.parametrize("tar_format", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_member_of_more_than_8_gib_is_found(tar_format: int, root: Path, raw: Path) -> None:
    text = vmware_ovf(hrefs=["web.raw"]).replace("ovf:format=", "ovf:note=").encode()
    with (root / "web.ova").open("wb") as archive:
        for name, size, content in (("web.raw", 9 * GIB, b""), ("web.ovf", len(text), text)):
            member = tarfile.TarInfo(name)
            member.size = size
            archive.write(member.tobuf(tar_format) + content)
            archive.seek(size - len(content) + -size % 512, os.SEEK_CUR)
        archive.write(bytes(1024))

    assert only(root).images["vmdisk1"].size_bytes == 9 * GIB


def test_ova_is_refused_when_cut_off_or_compressed(root: Path, raw: Path) -> None:
    content = make_ova(root / "web.ova", [raw]).read_bytes()

    (root / "web.ova").write_bytes(content[: len(content) // 2])
    assert obstacle_codes(only(root)) == ["cut_off"]
    (root / "web.ova").write_bytes(gzip.compress(content))
    assert obstacle_codes(only(root)) == ["compressed"]


@pytest.mark.parametrize(
    ("old", "new", "codes"),
    [
        ("web-disk1.vmdk", "renamed.vmdk", []),
        ("web-disk1.vmdk", "../original", ["outside_source"]),
        ("web-disk1.vmdk", "https://example.invalid/a.vmdk", ["outside_source"]),
        ("<File ", '<File ovf:compression="gzip" ', ["compressed"]),
        ("<File ", '<File ovf:chunkSize="1000" ', ["compressed"]),
        ("<File ", '<File ovf:size="99999999" ', ["cut_off"]),
        ("<Disk ", '<Disk ovf:parentRef="base" ', ["names_other_files"]),
        ("vmdk.html", "qcow.html", ["wrong_format"]),
        ("disk/vmdisk1", "disk/other", ["bad_definition"]),
        ("debian12_64Guest", "arm-debian12-64", ["architecture"]),
    ],
)
def test_ovf_is_checked(old: str, new: str, codes: list[str], root: Path, raw: Path) -> None:
    make_disk(raw, root / "web-disk1", "vmdk-stream")
    (root / "web.ovf").write_text(vmware_ovf().replace(old, new))

    assert obstacle_codes(only(root, "web.ovf")) == codes


def test_ovf_disk_without_a_file_is_empty(root: Path, raw: Path) -> None:
    (root / "web.ovf").write_text(vmware_ovf().replace('ovf:fileRef="file1"', ""))
    raw.write_bytes(bytes(raw.stat().st_size))

    assert_reads_as(only(root).images["vmdisk1"], raw)


def test_each_vm_of_a_vapp_has_a_key(root: Path, raw: Path) -> None:
    text = vmware_ovf()
    system = text[text.index("<VirtualSystem ") : text.index("</Envelope>")]
    both = f"<VirtualSystemCollection>{system}{system.replace('web', 'db')}"
    (root / "app.ovf").write_text(text.replace(system, both + "</VirtualSystemCollection>"))

    assert keys(root) == ["app.ovf#db", "app.ovf#web"]


def test_vmx_is_described_without_losses(root: Path, raw: Path) -> None:
    second = {"present": "TRUE", "virtualDev": "e1000e", "pciSlotNumber": "1184"}
    second |= {"addressType": "static", "address": "00:50:56:00:00:0A", "generatedAddress": MAC}
    changes = {f"ethernet1.{name}": value for name, value in second.items()}
    changes |= {"scsi0:1.present": "true", "scsi0:1.fileName": "/vmfs/volumes/ds2/web/data.vmdk"}
    make_vmx_folder(root / "web", raw, changes | {"bios.hddOrder": "scsi0:1"})
    make_disk(raw, root / "web" / "data", "vmdk-sparse")

    described = only(root)
    vm = found_vm(described)

    assert (vm.vcpus, vm.memory_mib, vm.uuid, described.in_use) == (2, 512, SWAPPED_UUID, False)
    assert [(d.ref, d.bus) for d in vm.disks] == [(f"scsi0:{n}", DiskBus.PVSCSI) for n in (1, 0)]
    assert [(n.mac, n.slot) for n in vm.nics] == [(MAC, 192), ("00:50:56:00:00:0a", 161)]
    assert vm.losses == vm.obstacles == ()


@pytest.mark.parametrize(
    "change", [{"virtualHW.version": "11"}, {"acpi.smbiosVersion2.7": "FALSE"}]
)
def test_uuid_is_not_swapped_for_old_smbios(change: dict[str, str], root: Path, raw: Path) -> None:
    make_vmx_folder(root / "web", raw, change)

    assert found_vm(only(root)).uuid == UUID


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"encryption.keySafe": "vmware:key/list"}, "encrypted"),
        ({"checkpoint.vmState": "web.vmss"}, "suspended"),
        ({"scsi0:0.sharing": "multi-writer"}, "shared_disk"),
        ({"scsi0.sharedBus": "physical"}, "shared_disk"),
        ({"scsi0:0.deviceType": "scsi-passthru"}, "raw_device"),
        ({"scsi0:0.fileName": "../../original"}, "outside_source"),
        ({"scsi0:1.present": "TRUE", "scsi0:1.fileName": "/ds2/web.vmdk"}, "bad_definition"),
        ({"scsi0:0.present": "FALSE"}, "no_disk"),
        ({"memSize": "much"}, "bad_definition"),
    ],
)
def test_vmx_is_refused(changes: dict[str, str], code: str, root: Path, raw: Path) -> None:
    make_vmx_folder(root / "web", raw, changes)

    assert obstacle_codes(only(root, "web/web.vmx")) == [code]


def test_lock_shows_that_the_guest_of_a_vmx_runs(root: Path, raw: Path) -> None:
    make_vmx_folder(root / "web", raw)
    (root / "web" / "web.vmdk.lck").mkdir()

    assert only(root).in_use


@pytest.mark.parametrize(
    ("declared", "encoding"),
    [
        *(("UTF-8", "utf-8-sig"), ("UTF-8", "utf-16"), ("windows-1251", "cp1251")),
        *(("GBK", "gbk"), ("windows-949-2000", "cp949"), ("Shift_JIS", "cp932")),
    ],
)
def test_vmx_is_read_in_its_encoding(declared: str, encoding: str, root: Path, raw: Path) -> None:
    make_disk(raw, root / "почта", "vmdk-sparse")
    text = vmx_text("почта", {".encoding": declared}).replace("\n", "\r\n")
    (root / "a.vmx").write_bytes(text.encode(encoding))

    vm = found_vm(only(root))

    assert (vm.name, vm.obstacles) == ("почта", ())


@pytest.mark.parametrize(
    ("name", "declared", "encoding"),
    [("Büro", "windows-1252", "cp1252"), ("表①", "Shift_JIS", "cp932")],
)
def test_vmdk_is_read_in_its_encoding(
    name: str, declared: str, encoding: str, root: Path, raw: Path
) -> None:
    for kind in ("vmdk-flat", "vmdk-split-sparse"):
        path = make_disk(raw, root / kind / name, kind)
        text = path.read_text().replace("version=1", f'version=1\nencoding="{declared}"')
        path.write_bytes(text.encode(encoding))

    flat, split = files.find(str(root))

    assert_reads_as(flat.images["disk0"], raw)
    assert f"iconv -f {encoding} -t UTF-8" in found_vm(split).obstacles[0].message
    path.write_text(text)
    assert_reads_as(files.find(str(root))[1].images["disk0"], raw)


def test_cards_of_a_vmx_on_different_networks_have_different_names(root: Path, raw: Path) -> None:
    cards = [
        *({"opaqueNetwork.id": each} for each in "ab"),
        *({"networkName": "VM Network", "dvs.portgroupId": f"dvportgroup-{n}"} for n in (1, 2)),
        *({"connectionType": "pvn", "pvnID": f"52 0{n}"} for n in (1, 2)),
        *({"connectionType": "custom", "vnet": f"VMnet{n}"} for n in (2, 3)),
        *({"connectionType": each, "networkName": "VM Network"} for each in ("nat", "hostonly")),
        {},
    ]
    changes = {
        f"ethernet{number}.{name}": value
        for number, card in enumerate(cards, start=1)
        for name, value in {"present": "TRUE", **card}.items()
    }
    make_vmx_folder(root / "web", raw, changes)

    assert len({nic.network for nic in found_vm(only(root)).nics}) == 1 + len(cards)


def test_virtualbox_network_has_its_own_name(root: Path) -> None:
    modes = '<DisabledModes><NATNetwork name="old"/></DisabledModes><InternalNetwork name="dmz"/>'
    text = virtualbox_ovf().replace("<NAT/>", modes).replace(">NAT<", ">Internal<")
    (root / "web.ovf").write_text(text)

    assert [nic.network for nic in found_vm(only(root)).nics] == ["Internal/dmz"]


def test_sockets_are_those_of_each_definition(root: Path) -> None:
    count = "<rasd:VirtualQuantity>8</rasd:VirtualQuantity>"
    vmware = vmware_ovf(vcpus=8)
    texts = {
        "a.vmx": vmx_text(changes={"numvcpus": "8", "cpuid.coresPerSocket": "4"}),
        "b.vmx": vmx_text(changes={"numvcpus": "8"}),
        "c.ovf": vmware.replace(count, f"{count}<vmw:CoresPerSocket>2</vmw:CoresPerSocket>"),
        "d.ovf": vmware,
        "e.ovf": vmware.replace('vmw:osType="debian12_64Guest"', ""),
        "f.ovf": virtualbox_ovf().replace("Quantity>1<", "Quantity>8<"),
    }
    for name, text in texts.items():
        (root / name).write_text(text)

    assert [found_vm(each).sockets for each in files.find(str(root))] == [2, 8, 4, 8, 0, 1]


def test_template_of_vmware_is_marked(root: Path, raw: Path) -> None:
    definition = make_vmx_folder(root / "web", raw)
    definition.rename(definition.with_suffix(".vmtx"))

    assert found_vm(only(root)).template


@pytest.mark.parametrize("is_named", [True, False])
def test_partitions_decide_only_where_an_ovf_is_silent(
    is_named: bool, root: Path, raw: Path
) -> None:
    make_disk(raw, root / "data", "vmdk-stream")
    add_gpt(raw, [EFI_SYSTEM, MICROSOFT_RESERVED], raw.stat().st_size)
    make_disk(raw, root / "system", "vmdk-stream")
    text = vmware_ovf(hrefs=["data.vmdk", "system.vmdk"])
    silent = re.sub(r'vmw:osType="\w+"|<vmw:Config [^>]*"firmware"[^>]*>', "", text)
    (root / "web.ovf").write_text(text if is_named else silent)

    vm = found_vm(only(root))

    guessed = (Firmware.UEFI, True, ("firmware", "system"))
    assert (vm.firmware, vm.windows, vm.guessed) == (
        (Firmware.BIOS, False, ()) if is_named else guessed
    )


def test_empty_disks_of_an_appliance_have_their_sizes(root: Path) -> None:
    text = vmware_ovf(hrefs=["a", "b", "c", "d"])
    text = re.sub(r'ovf:fileRef="file[234]"', "", text.replace('Ref="file1"', 'Ref=""'))
    text = re.sub(r'"4"( [^>]*"vmdisk2")', r'"${app.data_mib}"\1', text)
    text = text.replace("disk/vmdisk3", "disk/vmdisk1").replace(
        "<rasd:HostResource>ovf:/disk/vmdisk4</rasd:HostResource>",
        "<rasd:AllocationUnits>byte*1024*1024</rasd:AllocationUnits>"
        "<rasd:VirtualQuantity>9</rasd:VirtualQuantity>",
    )
    section = '<ProductSection ovf:class="app"><Property ovf:key="data_mib" ovf:value="7"/>'
    (root / "web.ovf").write_text(text.replace("<Name>", f"{section}</ProductSection><Name>"))

    vm = found_vm(only(root))

    assert ([disk.size_bytes >> 20 for disk in vm.disks], vm.obstacles) == ([4, 7, 4, 9], ())


@pytest.mark.parametrize("pattern", ["disk-drive-{}.raw", "drive-{}.img"])
def test_unpacked_backup_of_proxmox_is_one_vm(pattern: str, root: Path, raw: Path) -> None:
    devices = {"scsi0": "scsi0", "efidisk0": "efidisk0", "tpmstate0": "tpmstate0-backup"}
    text = proxmox_text(
        bios="ovmf",
        efidisk0="local:100/vm-100-disk-1.qcow2,efitype=4m,size=528K",
        tpmstate0="local:100/vm-100-disk-2.raw,size=4M",
        scsi1="local:100/vm-100-disk-3.raw,backup=0,size=1G",
    )
    lines = (f"#qmdump#map:{ref}:drive-{name}:local:qcow2:\n" for ref, name in devices.items())
    (root / "qemu-server.conf").write_text(text + "".join(lines))
    for name in devices.values():
        shutil.copy(raw, root / pattern.format(name))
    (root / pattern.format("efidisk0")).write_bytes(zlib.decompress(KNOWN_LOADERS))

    described = only(root)
    vm = found_vm(described)

    assert (len(vm.disks), len(vm.nics), bool(vm.uefi_variables), vm.obstacles) == (1, 1, True, ())
    assert "the disk scsi1, which the backup does not contain" in lost(described)
    assert_reads_as(described.images["scsi0"], raw)
    (root / pattern.format("scsi0")).rename(root / "tmp-disk-drive-scsi0.raw")
    conf, half = (found_vm(each).obstacles[0].message for each in files.find(str(root)))
    assert ("disk-drive-scsi0.raw is missing" in conf, "incomplete" in half) == (True, True)


def test_copy_that_is_smaller_than_its_proxmox_setting_is_refused(root: Path, raw: Path) -> None:
    shutil.copy(raw, root / "vm-100-disk-0")
    (root / "100.conf").write_text(proxmox_text(scsi0="lvm:vm-100-disk-0,size=1G"))

    assert obstacle_codes(only(root)) == ["cut_off"]


def test_bare_disk_with_an_efi_partition_gets_uefi(root: Path, raw: Path) -> None:
    add_gpt(raw, [EFI_SYSTEM, MICROSOFT_RESERVED], raw.stat().st_size)
    make_disk(raw, root / "dc", "vhdx")

    vm = found_vm(only(root))

    assert (vm.firmware, vm.windows, vm.vcpus, vm.memory_mib) == (Firmware.UEFI, True, 0, 0)
    assert (vm.disks[0].bus, vm.obstacles) == (DiskBus.SATA, ())


def test_bad_bare_disks_are_refused(root: Path, raw: Path) -> None:
    make_disk(raw, root / "a", "qcow2").rename(root / "a.img")
    (root / "b.raw").symlink_to(raw)
    make_disk(raw, root / "c", "vhdx")
    (root / f"c_{UUID.upper()}.avhdx").touch()
    add_gpt(raw, [], GIB)
    shutil.copy(raw, root / "d.raw")
    shutil.copy(raw, root / os.fsdecode(b"e\xff.raw"))
    (root / "f.vma.zst").touch()

    assert [code for each in files.find(str(root)) for code in obstacle_codes(each)] == [
        *("wrong_format", "outside_source", "names_other_files", "cut_off", "unreadable"),
        "unsupported",
    ]


def test_search_says_where_it_stopped(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    root.joinpath(*"abcdefgh").mkdir(parents=True)
    (root / "loop").symlink_to(root)
    assert (keys(root), obstacle_codes(only(root))) == (["a/b/c/d/e/f/"], ["too_many_files"])

    monkeypatch.setattr(files, "ENTRIES_MAX", 3)

    assert "more than 3 files" in found_vm(only(root, "web")).obstacles[0].message


def test_missing_directory_is_an_error(root: Path) -> None:
    with pytest.raises(Unfit, match="cannot be read"):
        files.find(str(root / "typo"))


def garble(content: bytes, chance: random.Random) -> bytes:
    if chance.random() < 0.2:
        return content[: chance.randrange(len(content))]
    changed = bytearray(content)
    for _ in range(chance.randint(1, 4)):
        # Headers lie at the start, at the end, and at these places of a VHDX.
        near = chance.choice((0, 0, 0, len(content) - 1024, 0x30000, 0x200000, 0x300000, 0x310000))
        at = (near + chance.randrange(chance.choice((100, 600, 6000)))) % len(content)
        new = chance.choice((b"\0" * 4, b"\xff" * 4, b"9" * 4, b"\n", chance.randbytes(1)))
        changed[at : at + len(new)] = new
    return bytes(changed)


@pytest.mark.parametrize("rounds", [6, pytest.param(300, marks=pytest.mark.long)])
def test_garbled_files_never_raise(rounds: int, root: Path, raw: Path) -> None:
    fill(root, raw)
    for kind in ("vmdk-sparse", "vmdk-split-sparse", "vhd-dynamic", "vhdx", "vdi"):
        make_disk(raw, root / kind, kind)
    originals = {path: path.read_bytes() for path in sorted(root.rglob("*.*"))}
    chance = random.Random(rounds)

    for _ in range(rounds):
        for path, content in originals.items():
            path.write_bytes(garble(content, chance) if chance.random() < 0.7 else content)
        for described in files.find(str(root)):
            vm = found_vm(described)
            assert vm.obstacles or [disk.ref for disk in vm.disks] == list(described.images)
