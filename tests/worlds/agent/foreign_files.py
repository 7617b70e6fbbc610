"""Builds the files of other products' VMs for tests: disks, definitions, OVAs and VMX folders."""

from __future__ import annotations

import json
import random
import struct
import subprocess
import tarfile
import uuid as uuids
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from shared.messages.source_vms import FoundVm
from shared.text.units import MIB
from vault.importer.formats.described import Described, Image

MAC = "00:50:56:8a:12:34"
UUID = "421f245c-7fa8-60fa-6af6-a46351ced0eb"
# As a guest of VMware's hardware version 13 or later sees it.
SWAPPED_UUID = "5c241f42-a87f-fa60-6af6-a46351ced0eb"
EFI_SYSTEM = "c12a7328-f81f-11d2-ba4b-00a0c93ec93b"
MICROSOFT_RESERVED = "e3c9e316-0b5c-4db8-817d-f92df00215ae"
# Suffix, and the arguments of qemu-img convert.
DISK_KINDS = {
    "raw": (".raw", "-O raw"),
    "qcow2": (".qcow2", "-O qcow2"),
    "qcow2-v2": (".qcow2", "-O qcow2 -o compat=0.10"),
    "qcow2-compressed": (".qcow2", "-O qcow2 -c"),
    "qcow2-subclusters": (".qcow2", "-O qcow2 -o extended_l2=on"),
    "qcow2-small-clusters": (".qcow2", "-O qcow2 -o cluster_size=512,refcount_bits=1"),
    "vmdk-sparse": (".vmdk", "-O vmdk"),
    "vmdk-stream": (".vmdk", "-O vmdk -o subformat=streamOptimized"),
    "vmdk-flat": (".vmdk", "-O vmdk -o subformat=monolithicFlat"),
    "vmdk-split-sparse": (".vmdk", "-O vmdk -o subformat=twoGbMaxExtentSparse"),
    "vmdk-split-flat": (".vmdk", "-O vmdk -o subformat=twoGbMaxExtentFlat"),
    "vhd-dynamic": (".vhd", "-O vpc -o force_size=on"),
    "vhd-fixed": (".vhd", "-O vpc -o subformat=fixed,force_size=on"),
    "vhdx": (".vhdx", "-O vhdx -o block_size=1M"),
    "vhdx-fixed": (".vhdx", "-O vhdx -o subformat=fixed,block_size=1M"),
    "vdi": (".vdi", "-O vdi"),
    "vdi-fixed": (".vdi", "-O vdi -o static=on"),
}


def qemu_img(*arguments: object) -> str:
    command = ["qemu-img", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def make_raw(path: Path, size: int = 4 * MIB, seed: int = 0) -> Path:
    """Write a raw disk with data at its start, in its middle and at its very end."""
    data = random.Random(seed)
    with path.open("wb") as file:
        for at in (0, size // 2, size - 65536):
            file.seek(at)
            file.write(data.randbytes(1024) * 64)
    return path


def make_disk(raw: Path, stem: Path, kind: str) -> Path:
    """Convert a raw disk to one of ``DISK_KINDS``; return ``stem`` with the suffix of that."""
    suffix, arguments = DISK_KINDS[kind]
    path = stem.with_name(stem.name + suffix)
    path.parent.mkdir(parents=True, exist_ok=True)
    qemu_img("convert", "-f", "raw", *arguments.split(), raw, path)
    return path


def make_esxi_disk(raw: Path, stem: Path) -> Path:
    """Write a descriptor and a flat file, as they lie on a datastore."""
    path = make_disk(raw, stem, "vmdk-flat")
    text = path.read_text().replace("monolithicFlat", "vmfs").replace(" FLAT ", " VMFS ")
    path.write_text(text.replace('.vmdk" 0', '.vmdk"'))
    return path


def add_stream_footer(path: Path) -> None:
    """Make a stream of qemu-img end like VMware's, whose footer says where its tables are."""
    content = path.read_bytes()
    content += bytes(-len(content) % 512)
    marker = struct.pack("<QII", 1, 0, 3).ljust(512, b"\0")
    path.write_bytes(
        content[:56] + b"\xff" * 8 + content[64:] + marker + content[:512] + bytes(512)
    )


def patch(path: Path, at: int, content: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        file.write(content)


def add_gpt(raw: Path, kinds: list[str], size: int) -> None:
    header = b"EFI PART".ljust(32, b"\0") + struct.pack("<Q", size // 512 - 1)
    entries = b"".join(uuids.UUID(kind).bytes_le.ljust(128, b"\0") for kind in kinds)
    patch(raw, 0, bytes(512) + header.ljust(512, b"\0") + entries.ljust(16384, b"\0"))


def assert_reads_as(image: Image, raw: Path) -> None:
    """Check that QEMU finds the size and bytes of a raw disk by the options of an image."""
    name = "json:" + json.dumps(image.options)
    size = json.loads(qemu_img("measure", "--output=json", name))["fully-allocated"]
    assert size == image.size_bytes == raw.stat().st_size
    qemu_img("compare", "-F", "raw", name, raw)


def found_vm(described: Described) -> FoundVm:
    """Return a description as a vault decodes it."""
    assert set(described.vm) == set(FoundVm.__struct_fields__) - {"guest", "path"}
    return msgspec.json.decode(json.dumps(described.vm), type=FoundVm)


def obstacle_codes(described: Described) -> list[str]:
    return [each.code for each in found_vm(described).obstacles]


def lost(described: Described) -> list[str]:
    return [each.what for each in found_vm(described).losses]


def _item(tag: str, prefix: str, extra: str = "", **fields: object) -> str:
    lines = "".join(
        f"\n        <{prefix}:{k}>{v}</{prefix}:{k}>" for k, v in sorted(fields.items())
    )
    return f"      <{tag}>{lines}{extra}\n      </{tag}>\n"


def _config(key: str, value: object) -> str:
    return f'\n      <vmw:Config ovf:required="false" vmw:key="{key}" vmw:value="{value}"/>'


def _envelope(version: int, hrefs: Sequence[str], system: str) -> str:
    cim = "http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_"
    files = "".join(f'<File ovf:href="{h}" ovf:id="file{n}"/>' for n, h in enumerate(hrefs, 1))
    disks = "".join(
        f'\n    <Disk ovf:capacity="4" ovf:capacityAllocationUnits="byte * 2^20" '
        f'ovf:diskId="vmdisk{n}" ovf:fileRef="file{n}" '
        'ovf:format="http://www.vmware.com/interfaces/specifications/vmdk.html#streamOptimized"/>'
        for n in range(1, len(hrefs) + 1)
    )
    return f"""<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/{version}"
    xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/{version}"
    xmlns:rasd="{cim}ResourceAllocationSettingData" xmlns:vssd="{cim}VirtualSystemSettingData"
    xmlns:sasd="{cim}StorageAllocationSettingData.xsd"
    xmlns:epasd="{cim}EthernetPortAllocationSettingData.xsd"
    xmlns:vmw="http://www.vmware.com/schema/ovf" xmlns:vbox="http://www.virtualbox.org/ovf/machine">
  <References>{files}</References>
  <DiskSection><Info>Virtual disks</Info>{disks}
  </DiskSection>
{system}
</Envelope>
"""


def vmware_ovf(
    name: str = "web",
    hrefs: Sequence[str] = ("web-disk1.vmdk",),
    *,
    firmware: str = "bios",
    controller: str = "VirtualSCSI",
    mac: str = MAC,
    uuid: str = UUID,
    network: str = "VM Network",
    vcpus: int = 2,
    memory_mib: int = 512,
) -> str:
    memory = {"AllocationUnits": "byte * 2^20", "VirtualQuantity": memory_mib}
    nic = {"Address": mac, "Connection": network, "ResourceSubType": "VmxNet3"}
    slot = _config("slotInfo.pciSlotNumber", 192)
    items = [
        _item("Item", "rasd", InstanceID=1, ResourceType=3, VirtualQuantity=vcpus),
        _item("Item", "rasd", InstanceID=2, ResourceType=4, **memory),
        _item("Item", "rasd", InstanceID=3, ResourceType=6, Address=0, ResourceSubType=controller),
        _item("Item", "rasd", slot, InstanceID=4, ResourceType=10, **nic),
    ]
    for n in range(len(hrefs)):
        place = {"AddressOnParent": n, "HostResource": f"ovf:/disk/vmdisk{n + 1}", "Parent": 3}
        items.append(_item("Item", "rasd", InstanceID=10 + n, ResourceType=17, **place))
    system = f"""  <VirtualSystem ovf:id="{name}">
    <Name>{name}</Name>
    <OperatingSystemSection ovf:id="96" vmw:osType="debian12_64Guest"/>
    <VirtualHardwareSection>
      <System><vssd:VirtualSystemType>vmx-19</vssd:VirtualSystemType></System>
{"".join(items)}{_config("firmware", firmware)}{_config("uuid", uuid)}
    </VirtualHardwareSection>
  </VirtualSystem>"""
    return _envelope(1, hrefs, system)


def virtualbox_ovf(name: str = "web", href: str = "web-disk001.vmdk") -> str:
    """Return an OVF 2.0 with UEFI, whose MAC address is only in VirtualBox's own section."""
    disk = {"AddressOnParent": 0, "HostResource": "/disk/vmdisk1", "Parent": 3}
    memory = {"AllocationUnits": "MegaBytes", "VirtualQuantity": 1024}
    items = [
        _item("Item", "rasd", InstanceID=1, ResourceType=3, VirtualQuantity=1),
        _item("Item", "rasd", InstanceID=2, ResourceType=4, **memory),
        _item("Item", "rasd", InstanceID=3, ResourceType=20, ResourceSubType="AHCI"),
        _item("Item", "rasd", InstanceID=4, ResourceType=35, ResourceSubType="ensoniq1371"),
        _item("StorageItem", "sasd", InstanceID=5, ResourceType=17, **disk),
        _item("EthernetPortItem", "epasd", InstanceID=6, ResourceType=10, Connection="NAT"),
    ]
    system = f"""  <VirtualSystem ovf:id="{name}">
    <OperatingSystemSection ovf:id="96">
      <vbox:OSType>Debian_64</vbox:OSType>
    </OperatingSystemSection>
    <VirtualHardwareSection>
      <System><vssd:VirtualSystemType>virtualbox-2.2</vssd:VirtualSystemType></System>
{"".join(items)}    </VirtualHardwareSection>
    <vbox:Machine ovf:required="false" uuid="{{{UUID}}}" name="{name}">
      <Hardware><Firmware type="EFI"/><Network>
        <Adapter slot="0" enabled="true" MACAddress="080027AB12CD" type="82540EM"><NAT/></Adapter>
        <Adapter slot="1" MACAddress="080027AB12CE" type="82540EM"/>
      </Network></Hardware>
    </vbox:Machine>
  </VirtualSystem>"""
    return _envelope(2, [href], system)


def pack_ova(path: Path, members: Sequence[Path], tar_format: int = tarfile.USTAR_FORMAT) -> Path:
    with tarfile.open(path, "w", format=tar_format) as archive:
        for member in members:
            archive.add(member, member.name)
    return path


def make_ova(path: Path, raws: Sequence[Path], **settings: Any) -> Path:
    """Write an OVA as VMware exports it; ``settings`` are those of ``vmware_ovf``."""
    stems = (path.with_name(f"{path.stem}-disk{n}") for n in range(1, len(raws) + 1))
    disks = [make_disk(raw, stem, "vmdk-stream") for raw, stem in zip(raws, stems, strict=True)]
    for disk in disks:
        add_stream_footer(disk)
    ovf = path.with_suffix(".ovf")
    ovf.write_text(vmware_ovf(path.stem, [disk.name for disk in disks], **settings))
    pack_ova(path, [ovf, *disks])
    for member in (ovf, *disks):
        member.unlink()
    return path


def vmx_text(name: str = "web", changes: Mapping[str, str] | None = None) -> str:
    settings = {
        ".encoding": "UTF-8",
        "config.version": "8",
        "virtualHW.version": "19",
        "displayName": name,
        "guestOS": "debian12-64",
        "numvcpus": "2",
        "memSize": "512",
        "uuid.bios": "42 1f 24 5c 7f a8 60 fa-6a f6 a4 63 51 ce d0 eb",
        "scsi0.present": "TRUE",
        "scsi0.virtualDev": "pvscsi",
        "scsi0:0.present": "TRUE",
        "scsi0:0.deviceType": "scsi-hardDisk",
        "scsi0:0.fileName": f"{name}.vmdk",
        "sata0.present": "TRUE",
        "sata0:0.present": "TRUE",
        "sata0:0.deviceType": "atapi-cdrom",
        "sata0:0.fileName": "emptyBackingString",
        "ethernet0.present": "TRUE",
        "ethernet0.virtualDev": "vmxnet3",
        "ethernet0.networkName": "VM Network",
        "ethernet0.addressType": "vpx",
        "ethernet0.generatedAddress": MAC,
        "ethernet0.pciSlotNumber": "192",
        "floppy0.present": "FALSE",
        **(changes or {}),
    }
    return "".join(f'{key} = "{value}"\n' for key, value in settings.items())


def make_vmx_folder(folder: Path, raw: Path, changes: Mapping[str, str] | None = None) -> Path:
    """Write the folder of a VM of ESXi, and return its .vmx."""
    make_esxi_disk(raw, folder / folder.name)
    path = folder / f"{folder.name}.vmx"
    path.write_text(vmx_text(folder.name, changes))
    return path


def proxmox_text(**changes: str) -> str:
    """Return a .conf; a change to an empty value removes that setting."""
    settings = {
        "agent": "1",
        "boot": "order=scsi0;ide2;net0",
        "cores": "2",
        "cpu": "x86-64-v2-AES",
        "ide2": "none,media=cdrom",
        "memory": "2048",
        "meta": "creation-qemu=8.1.5,ctime=1714000000",
        "name": "web",
        "net0": "virtio=BC:24:11:0A:0B:0C,bridge=vmbr0,tag=20",
        "ostype": "l26",
        "scsi0": "local:100/vm-100-disk-0.qcow2,iothread=1,size=4M",
        "scsihw": "virtio-scsi-single",
        "smbios1": f"uuid={UUID}",
        "sockets": "2",
        **changes,
    }
    return "#The shop%3A do not stop\n" + "".join(f"{k}: {v}\n" for k, v in settings.items() if v)


def libvirt_disk(path: object, dev: str = "vda", bus: str = "virtio", more: str = "") -> str:
    driver = "qcow2" if str(path).endswith(".qcow2") else "raw"
    return f"""<disk type='file' device='disk'>
      <driver name='qemu' type='{driver}'/><source file='{path}'/>
      <target dev='{dev}' bus='{bus}'/>{more}
    </disk>"""


def libvirt_text(devices: str, *, q35: bool = False, os: str = "", more: str = "") -> str:
    """Return a domain with one NIC; ``devices``, ``os`` and ``more`` are further elements."""
    machine, root = ("pc-q35-7.2", "pcie-root") if q35 else ("pc-i440fx-7.2", "pci-root")
    address = "bus='0x01' slot='0x00'" if q35 else "bus='0x00' slot='0x03'"
    port = "<controller type='pci' index='1' model='pcie-root-port'/>" if q35 else ""
    return f"""<domain type='kvm'>
  <name>web</name>
  <uuid>{UUID}</uuid>
  <memory unit='KiB'>1048576</memory>
  <vcpu placement='static' current='2'>4</vcpu>
  <os><type arch='x86_64' machine='{machine}'>hvm</type>{os}</os>
  <cpu mode='host-model'/>{more}
  <devices>
    {devices}
    <controller type='pci' index='0' model='{root}'/>{port}
    <interface type='bridge'>
      <mac address='52:54:00:AA:BB:01'/><source bridge='br0'/><model type='virtio'/>
      <address type='pci' domain='0x0000' {address} function='0x0'/>
    </interface>
    <serial type='pty'/>
  </devices>
</domain>
"""
