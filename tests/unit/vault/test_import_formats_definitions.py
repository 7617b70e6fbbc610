"""Definitions of Proxmox and libvirt become descriptions, with their losses and obstacles."""

from __future__ import annotations

import random
import zlib
from pathlib import Path

import pytest

from shared.firmware import variable_store
from shared.firmware.boot_entries import KNOWN_LOADERS
from shared.messages.source_vms import FoundNic
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.spec_parts import Firmware
from shared.text.units import MIB
from tests.worlds.agent.foreign_files import (
    UUID,
    assert_reads_as,
    found_vm,
    libvirt_disk,
    libvirt_text,
    lost,
    make_disk,
    make_raw,
    obstacle_codes,
    proxmox_text,
    qemu_img,
)
from vault.importer.formats import libvirt_xml, ovmf_variables, proxmox_conf
from vault.importer.formats.described import Described, Unfit
from vault.importer.formats.losses import DISK_IDS

VARIABLES = zlib.decompress(KNOWN_LOADERS)


@pytest.fixture(scope="module")
def storage(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("storage")
    raw = make_raw(folder / "original")
    make_disk(raw, folder / "100" / "vm-100-disk-0", "qcow2")
    for name in ("a", "b"):
        make_raw(folder / name)
    base = make_disk(raw, folder / "9" / "base-9-disk-0", "qcow2")
    linked = ("-b", f"../9/{base.name}", "-F", "qcow2")
    qemu_img("create", "-f", "qcow2", *linked, folder / "100" / "vm-100-disk-1.qcow2")
    (folder / "vars").write_bytes(VARIABLES)
    make_disk(folder / "vars", folder / "100" / "vars", "qcow2")
    (folder / "vars-on-lvm").write_bytes(VARIABLES.ljust(4 * MIB, b"\0"))
    (folder / "vars-small").write_bytes(VARIABLES[:131072])
    noise = random.Random(0).randbytes(60000)
    (folder / "vars-full").write_bytes(VARIABLES[: -len(noise)] + noise)
    return folder


def of_proxmox(storage: Path, sections: str = "", **changes: str) -> Described:
    def path_of(volume: str) -> str:
        store, _, name = volume.partition(":")
        if store == "gone":
            raise Unfit("missing", "the storage is not there")
        others = {"lvm": f"/dev/no-such-group/{name}", "ceph": f"rbd:vms/{name}:conf=/etc/c"}
        return others.get(store) or str(storage.joinpath(*name.split("/")[-2:]))

    return proxmox_conf.describe("100", proxmox_text(**changes) + sections, path_of)


def of_libvirt(storage: Path, devices: str = "", **parts: object) -> Described:
    text = libvirt_text(libvirt_disk("a") + devices, **parts)  # type: ignore[arg-type]
    return libvirt_xml.describe(text, lambda name: str(storage / name))


def test_known_loaders_are_a_store_of_ovmf_that_fits_into_a_record() -> None:
    assert len(VARIABLES) == ovmf_variables.STORE_BYTES
    assert len(KNOWN_LOADERS) < ovmf_variables.PACKED_BYTES_MAX == variable_store.PACKED_BYTES_MAX
    for loader in (r"debian\shimx64", r"redhat\shimx64", r"sles\shim", r"Microsoft\Boot\bootmgfw"):
        assert rf"\EFI\{loader}.efi".encode("utf-16-le") in VARIABLES


def test_proxmox_vm_loses_only_the_ids_of_its_disks(storage: Path) -> None:
    described = of_proxmox(storage, serial0="socket")
    vm = found_vm(described)

    assert (vm.key, vm.name, vm.vcpus, vm.memory_mib, vm.uuid) == ("100", "web", 4, 2048, UUID)
    assert [(d.ref, d.format, d.bus) for d in vm.disks] == [("scsi0", "qcow2", DiskBus.VIRTIO_SCSI)]
    assert vm.nics == (
        FoundNic(
            card="virtio",
            model=NicModel.VIRTIO_NET,
            network="vmbr0.20",
            mac="bc:24:11:0a:0b:0c",
            slot=18,
            guest_name="ens18",
        ),
    )
    assert (lost(described), vm.obstacles) == ([DISK_IDS.what], ())
    assert "dpkg-reconfigure grub-pc" in vm.losses[0].means
    assert lost(of_proxmox(storage, scsi0="", virtio0="s:a")) == []
    assert_reads_as(described.images["scsi0"], storage / "original")


@pytest.mark.parametrize(
    "boot", [{"boot": "order=ide2;virtio1;scsi0"}, {"boot": "cdn", "bootdisk": "virtio1"}]
)
def test_proxmox_boot_disk_comes_first(boot: dict[str, str], storage: Path) -> None:
    vm = found_vm(of_proxmox(storage, virtio1="s:a", scsi10="s:b", scsi2="s:original", **boot))

    assert [disk.ref for disk in vm.disks] == ["virtio1", "scsi0", "scsi2", "scsi10"]


def test_proxmox_sections_change_no_setting(storage: Path) -> None:
    sections = "\n[PENDING]\ncores: 8\n\n[before]\nmemory: 1\nvmstate: s:state\nscsi1: gone:x\n"
    described = of_proxmox(storage, sections, memory="current=4096")
    vm = found_vm(described)

    assert (vm.vcpus, vm.memory_mib, len(vm.disks), vm.obstacles) == (4, 4096, 1, ())
    assert lost(described) == ["its pending changes", "its snapshots", DISK_IDS.what]


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"tpmstate0": "s:t,size=4M,version=v2.0"}, "TPM"),
        ({"hostpci0": "0000:01:00,pcie=1"}, "device 0000:01:00"),
        ({"ide2": "local:iso/debian.iso,media=cdrom"}, "debian.iso"),
        ({"ide0": "lvm:vm-100-cloudinit,media=cdrom"}, "cloud-init"),
        ({"net0": "model=e1000,macaddr=BC:24:11:0A:0B:0C,bridge=b,firewall=1"}, "firewall"),
        ({"net0": "rtl8139=BC:24:11:0A:0B:0C,bridge=b"}, "model rtl8139"),
        ({"machine": "pc-q35-8.1"}, "unless it is ens18"),
        ({"scsihw": ""}, "controller (lsi)"),
        ({"ostype": "win11"}, "static IP addresses"),
        ({"parent": "before"}, "snapshots"),
        ({"template": "1"}, "template"),
        ({"net0": "virtio=BC:24:11:0A:0B:0C,bridge=b,mtu=1400"}, "MTU of NIC net0 (1400)"),
        ({"net0": "virtio=BC:24:11:0A:0B:0C,bridge=b,queues=4"}, "queues"),
        ({"scsi0": "s:a,cache=writethrough", "scsi1": "s:b,cache=none"}, "mode writethrough"),
        ({"scsi1": "s:b,iothread=1"}, "I/O thread"),
        ({"bios": "ovmf", "efidisk0": "s:vars-small,size=128K"}, "2 MiB"),
        ({"bios": "ovmf", "efidisk0": "s:vars-full,efitype=4m"}, "too many"),
        ({"bios": "ovmf", "efidisk0": "lvm:v,efitype=4m,size=4M"}, "could not be activated"),
    ],
)
def test_proxmox_setting_is_one_loss(changes: dict[str, str], words: str, storage: Path) -> None:
    described = of_proxmox(storage, **changes)

    assert [words in each for each in lost(described) if each != DISK_IDS.what] == [True]
    assert obstacle_codes(described) == []


@pytest.mark.parametrize("volume", ["vars-on-lvm", "100/vars.qcow2"])
def test_proxmox_uefi_variables_come_over(volume: str, storage: Path) -> None:
    vm = found_vm(of_proxmox(storage, bios="ovmf", efidisk0=f"s:{volume},efitype=4m,size=528K"))

    assert (vm.firmware, vm.uefi_variables) == (Firmware.UEFI, zlib.compress(VARIABLES))


def test_proxmox_faults_are_listed_at_once(storage: Path) -> None:
    faults = {"scsi1": "/dev/disk/by-id/ata-1", "scsi2": "gone:x", "net1": "virtio=zz,bridge=b"}
    described = of_proxmox(storage, arch="aarch64", vmstate="s:state", **faults)

    assert obstacle_codes(described) == [
        *("architecture", "suspended", "raw_device", "missing", "bad_definition")
    ]
    assert list(described.images) == ["scsi0"]


def test_proxmox_image_in_ceph_has_the_size_of_its_setting(storage: Path) -> None:
    (image,) = of_proxmox(storage, scsi0="ceph:d1,size=1.5G").images.values()

    assert (image.size_bytes, image.options["file"]["driver"]) == (1536 * MIB, "rbd")


def test_proxmox_device_that_stays_absent_is_an_obstacle(storage: Path) -> None:
    assert obstacle_codes(of_proxmox(storage, scsi0="lvm:d0,size=32G")) == ["inactive"]


def test_proxmox_volume_chain_is_refused_with_its_remedy(storage: Path) -> None:
    (obstacle,) = found_vm(of_proxmox(storage, scsi0="s:100/vm-100-disk-1.qcow2")).obstacles

    assert "delete its snapshots" in obstacle.message


def test_whole_boot_order_is_kept(storage: Path) -> None:
    proxmox = of_proxmox(storage, scsi1="s:a", scsi2="s:b", boot="order=scsi2;net0;scsi1")
    ordered = (("b", "vdb", 2), ("original", "vdc", 1))
    disks = (libvirt_disk(name, dev, more=f"<boot order='{n}'/>") for name, dev, n in ordered)

    assert list(proxmox.images) == ["scsi2", "scsi1", "scsi0"]
    assert list(of_libvirt(storage, "".join(disks)).images) == ["vdc", "vdb", "vda"]


def test_sockets_are_those_that_have_a_vcpu(storage: Path) -> None:
    proxmox = [{"cores": "8", "sockets": ""}, {}, {"vcpus": "2"}]
    topologies = ["", "<topology sockets='1' dies='1' cores='2' threads='2'/>"]
    texts = (libvirt_text("").replace("model'/>", f"model'>{each}</cpu>") for each in topologies)

    assert [found_vm(of_proxmox(storage, **each)).sockets for each in proxmox] == [1, 2, 1]
    assert [found_vm(libvirt_xml.describe(text, str)).sockets for text in texts] == [2, 1]


def test_cards_on_different_networks_have_different_names(storage: Path) -> None:
    kinds = [
        ("network", "<source network='switch' portgroup='{}'/>"),
        ("bridge", "<source bridge='br0'/><vlan><tag id='{}'/></vlan>"),
        ("bridge", "<source bridge='br0'/><vlan><tag id='9'/><tag id='{}'/></vlan>"),
        ("mcast", "<source address='230.0.0.1' port='{}'/>"),
        ("vhostuser", "<source type='unix' path='/run/{}.sock'/>"),
        ("ethernet", "<target dev='tap{}'/>"),
        ("direct", "<source dev='eth{}'/>"),
    ]
    cards = (f"<interface type='{k}'>{x.format(n)}</interface>" for k, x in kinds for n in (1, 2))
    trunks = {f"net{n}": f"virtio,bridge=vmbr0,tag=20,trunks={n};9" for n in (1, 2)}

    assert len({nic.network for nic in found_vm(of_libvirt(storage, "".join(cards))).nics}) == 15
    assert len({nic.network for nic in found_vm(of_proxmox(storage, **trunks)).nics}) == 3


def test_libvirt_tuning_is_named_as_lost(storage: Path) -> None:
    disk = libvirt_disk("b", "sda", "sata").replace("name='qemu'", "cache='unsafe'")
    card = "<interface><mac address='525400000001'/><mtu size='9000'/><driver queues='4'/>"

    named = " ".join(lost(of_libvirt(storage, f"{disk}{card}</interface>")))

    assert [word for word in ("unsafe", "(9000)", "queues", "by-id") if word not in named] == []


def test_proxmox_linked_clone_is_read_only_with_the_base_that_it_names(storage: Path) -> None:
    image = of_proxmox(storage, scsi0="s:9/base-9-disk-0.qcow2/100/vm-100-disk-1.qcow2").images
    assert_reads_as(image["scsi0"], storage / "original")
    assert image["scsi0"].options["backing"]["backing"] is None
    assert len(image["scsi0"].paths) == 2

    for base in ("", "8/base-8-disk-0.qcow2/"):
        described = of_proxmox(storage, scsi0=f"s:{base}100/vm-100-disk-1.qcow2")
        assert obstacle_codes(described) == ["names_other_files"]


@pytest.mark.parametrize(("q35", "slot", "name"), [(False, 3, "ens3"), (True, None, "enp1s0")])
def test_libvirt_vm_is_described_without_losses(
    q35: bool, slot: int | None, name: str, storage: Path
) -> None:
    vm = found_vm(of_libvirt(storage, q35=q35))

    assert (vm.key, vm.uuid, vm.name, vm.vcpus, vm.memory_mib) == (UUID, UUID, "web", 2, 1024)
    assert [(n.mac, n.network, n.slot, n.guest_name) for n in vm.nics] == [
        ("52:54:00:aa:bb:01", "br0", slot, name)
    ]
    assert vm.losses == vm.obstacles == ()


def test_libvirt_boot_disk_comes_first_with_its_controller(storage: Path) -> None:
    devices = "<controller type='scsi' index='0' model='virtio-scsi'/>"
    vm = found_vm(
        of_libvirt(storage, devices + libvirt_disk("b", "sda", "scsi", "<boot order='2'/>"))
    )

    assert [(d.ref, d.bus) for d in vm.disks] == [
        ("sda", DiskBus.VIRTIO_SCSI),
        ("vda", DiskBus.VIRTIO_BLK),
    ]


def test_libvirt_chain_is_read_only_if_the_definition_names_it(storage: Path) -> None:
    top = "100/vm-100-disk-1.qcow2"
    chain = """<backingStore type='volume'><format type='qcow2'/>
        <source pool='9' volume='base-9-disk-0.qcow2'/><backingStore/></backingStore>"""

    named = of_libvirt(storage, libvirt_disk(top, "vdb", more=chain))
    assert_reads_as(named.images["vdb"], storage / "original")
    assert obstacle_codes(of_libvirt(storage, libvirt_disk(top, "vdb"))) == ["names_other_files"]


@pytest.mark.parametrize(("name", "is_kept"), [("vars", True), ("vars-small", False), ("x", False)])
def test_libvirt_uefi_variables_come_over_or_are_a_loss(
    name: str, is_kept: bool, storage: Path
) -> None:
    loader = f"<loader type='pflash'>/usr/share/OVMF/OVMF_CODE_4M.fd</loader><nvram>{name}</nvram>"
    vm = found_vm(of_libvirt(storage, os=loader))

    assert vm.firmware is Firmware.UEFI
    assert vm.uefi_variables == (zlib.compress(VARIABLES) if is_kept else b"")
    assert (len(vm.losses), vm.obstacles) == (0 if is_kept else 1, ())


def test_libvirt_devices_of_windows_are_losses(storage: Path) -> None:
    devices = """<tpm model='tpm-crb'/><sound model='ich9'/>
        <disk type='file' device='cdrom'><source file='/iso/drivers.iso'/></disk>
        <disk type='file' device='cdrom'/>
        <hostdev type='pci'><source><address bus='0x01' slot='0x00'/></source></hostdev>"""
    described = of_libvirt(storage, devices, more="<features><hyperv/></features>")

    assert found_vm(described).windows
    assert lost(described) == [
        "the medium /iso/drivers.iso",
        "its TPM",
        "its sound card",
        "the passed-through device pci 01:00",
        "static IP addresses set in Windows",
    ]


def test_libvirt_faults_are_listed_at_once(storage: Path) -> None:
    devices = [
        libvirt_disk("b", "vdb", more="<shareable/>"),
        libvirt_disk("c", "vdc", more="<encryption format='luks'/>"),
        libvirt_disk("d", "vdd").replace("device='disk'", "device='lun'"),
        libvirt_disk("e", "vde").replace("type='file'", "type='network'"),
        libvirt_disk("f", "vdf"),
    ]

    assert obstacle_codes(of_libvirt(storage, "".join(devices))) == [
        *("shared_disk", "encrypted", "raw_device", "unsupported", "missing")
    ]


@pytest.mark.parametrize(
    "start",
    ['<!DOCTYPE d [<!ENTITY a "b">]>', f"<!--{' ' * 5 * MIB}-->", "<", "\0"],
    ids=["entities", "oversized", "broken", "zeros"],
)
def test_bad_xml_is_an_obstacle(start: str) -> None:
    described = libvirt_xml.describe(start + libvirt_text(""), str)

    assert obstacle_codes(described) == ["bad_definition"]


def test_secure_boot_is_lost_only_with_the_variables(storage: Path) -> None:
    for kind, is_lost in (("4m", False), ("2m", True)):
        drive = f"s:vars,efitype={kind},pre-enrolled-keys=1"
        assert ("Secure Boot" in lost(of_proxmox(storage, bios="ovmf", efidisk0=drive))) is is_lost
