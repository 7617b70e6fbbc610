"""Defines the devices of a VM that was installed elsewhere, and needs those that it had there."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from shared.text.open_enum import OpenEnum

# Linux calls the NIC in slot 192 ens192. PCIe has 13 bits for the number.
NicSlot = Annotated[int, Meta(ge=1, le=8191)]


class DiskBus(OpenEnum):
    """``pvscsi`` is VMware's paravirtual controller, ``lsi-sas`` its LSI Logic SAS."""

    VIRTIO_BLK = "virtio-blk"
    VIRTIO_SCSI = "virtio-scsi"
    PVSCSI = "pvscsi"
    LSI_SAS = "lsi-sas"
    SATA = "sata"
    UNKNOWN = "unknown"


class NicModel(OpenEnum):
    VIRTIO_NET = "virtio-net"
    VMXNET3 = "vmxnet3"
    E1000 = "e1000"
    E1000E = "e1000e"
    UNKNOWN = "unknown"


class HardwareSpec(Struct, frozen=True, kw_only=True, gc=False):
    """The controller of a VM's disks, and the model of its NICs. Volumes are virtio disks in any
    case, except as the first disk.

    ``windows``: the guest gets a clock in local time, a USB tablet and Hyper-V's interfaces.
    ``virtio``: it has virtio's faster devices instead; the others stay recorded for a rollback.
    ``boot_all_disks``: every disk has a boot order, so that the boot loader can read all of them.
    ``tpm``: the guest has a TPM 2.0, whose state follows the VM.
    """

    disk_bus: DiskBus = DiskBus.VIRTIO_BLK
    nic_model: NicModel = NicModel.VIRTIO_NET
    windows: bool = False
    virtio: bool = False
    boot_all_disks: bool = False
    tpm: bool = False

    @property
    def used_disk_bus(self) -> DiskBus:
        is_switched = self.virtio and self.disk_bus is not DiskBus.VIRTIO_SCSI
        return DiskBus.VIRTIO_BLK if is_switched else self.disk_bus

    @property
    def used_nic_model(self) -> NicModel:
        return NicModel.VIRTIO_NET if self.virtio else self.nic_model
