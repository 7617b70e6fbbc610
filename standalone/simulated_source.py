"""Gives a simulated vault a Proxmox VE host, whose VMs get each verdict, and a vCenter."""

from __future__ import annotations

from msgspec.structs import replace

from agent.simulated.tpms import make_state
from controlplane.features.backups.simulated import SimulatedVault
from controlplane.features.backups.simulated_sources import SimulatedSource
from shared.messages.source_vms import FoundDisk, FoundNic, FoundVm, Loss, Obstacle
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.spec_parts import Firmware
from shared.text.units import GIB

SOURCE_URL = "proxmox://root@pve1"
VCENTER_URL = "vsphere://importer@vsphere.local@vc1"
# Written blocks of each disk.
BLOCKS = 64


def add_source(vault: SimulatedVault) -> SimulatedSource:
    """Let a vault reach the machine at ``SOURCE_URL``. A person still has to create its source."""
    source = vault.sources.add(SOURCE_URL)
    windows = replace(
        _vm(102, "Office PC", (32,)),
        firmware=Firmware.UEFI,
        windows=True,
        losses=(Loss(what="its sound card", means="the guest runs without it"),),
        tpm_state=make_state(b"disk key"),
    )
    restarted = Obstacle(
        code="managed_by_ha",
        message="Proxmox's HA would start it again: run ha-manager remove vm:103 there first",
    )
    running = (
        _vm(100, "shop", (8,)),
        _vm(101, "orders", (8, 20)),
        windows,
        replace(_vm(103, "gateway", (4,)), obstacles=(restarted,)),
    )
    vms = [source.add(found) for found in running]
    vms.append(source.add(_vm(104, "wiki", (4,)), runs=False))
    for vm in vms:
        for blocks in vm.disks.values():
            blocks.update({number: number + 1 for number in range(BLOCKS)})
    return source


def add_vcenter(vault: SimulatedVault) -> SimulatedSource:
    """Let a vault reach the vCenter at ``VCENTER_URL``."""
    source = vault.sources.add(VCENTER_URL)
    snapshots = Obstacle(code="snapshots", message="it has snapshots: delete them all")
    source.add(_vmware_vm(41, "finance/ledger"))
    source.add(_vmware_vm(42, "finance/archive"), runs=False)
    source.add(replace(_vmware_vm(43, "test/ledger"), obstacles=(snapshots,)))
    return source


def _vmware_vm(number: int, path: str) -> FoundVm:
    name = path.rpartition("/")[2]
    vm, place = _vm(number, name, (8,)), f"[datastore1] {name}/{name}.vmdk"
    disk = replace(
        vm.disks[0],
        ref="scsi0:0",
        place=place,
        format="vmdk",
        controller="pvscsi",
        bus=DiskBus.PVSCSI,
    )
    mac = f"00:50:56:00:00:{number:02x}"
    nic = FoundNic(card="vmxnet3", model=NicModel.VMXNET3, network="VM Network", mac=mac, slot=192)
    found = replace(
        vm, key=f"vm-{number}.6f1c0d52", kind="vSphere", cpu="", path=f"/Berlin/vm/{path}"
    )
    return replace(found, disks=(disk,), nics=(nic,))


def _vm(number: int, name: str, disks_gib: tuple[int, ...]) -> FoundVm:
    disks = tuple(
        FoundDisk(
            ref=f"scsi{index}",
            place=f"local-lvm:vm-{number}-disk-{index}",
            format="raw",
            controller="virtio-scsi-single",
            bus=DiskBus.VIRTIO_SCSI,
            size_bytes=size_gib * GIB,
            used_bytes=size_gib * GIB // 2,
        )
        for index, size_gib in enumerate(disks_gib)
    )
    nic = FoundNic(
        card="virtio",
        model=NicModel.VIRTIO_NET,
        network="vmbr0",
        mac=f"bc:24:11:00:00:{number:02x}",
        slot=18,
        guest_name="ens18",
    )
    return FoundVm(
        key=str(number),
        name=name,
        kind="Proxmox VE",
        vcpus=2,
        cpu="x86-64-v2-AES",
        memory_mib=512,
        uuid=f"6f1c0d52-7a3e-4b9d-8c21-{number:012d}",
        disks=disks,
        nics=(nic,),
    )
