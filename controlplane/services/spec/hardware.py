"""Finds the faults of a VM's ``spec.hardware``, Secure Boot and boot order."""

from __future__ import annotations

from collections.abc import Iterator

from shared.errors import FieldError
from shared.model import BootSpec, VmSpec
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.spec_parts import BootDevice, Firmware

# Debian's build of the firmware has no drivers for these.
UNSEEN_BY_UEFI = (DiskBus.PVSCSI, DiskBus.LSI_SAS)


def hardware_faults(spec: VmSpec) -> Iterator[FieldError]:
    """Yield a fault for each device that is unknown, or from which the guest cannot boot."""
    for name, kinds in (("disk_bus", DiskBus), ("nic_model", NicModel)):
        if getattr(spec.hardware, name) is kinds.UNKNOWN:
            known = ", ".join(kind for kind in kinds if kind is not kinds.UNKNOWN)
            yield FieldError(f"/spec/hardware/{name}", "not_allowed", f"must be one of {known}")
    boots_by_uefi = spec.boot.firmware is Firmware.UEFI and spec.boot.kernel is None
    if boots_by_uefi and spec.hardware.disk_bus in UNSEEN_BY_UEFI:
        why = f"the UEFI firmware cannot boot from {spec.hardware.disk_bus}: choose sata"
        yield FieldError("/spec/hardware/disk_bus", "not_allowed", why)
    yield from _boot_faults(spec.boot)


def _boot_faults(boot: BootSpec) -> Iterator[FieldError]:
    if boot.secure_boot and boot.firmware is Firmware.BIOS:
        why = "Secure Boot needs UEFI, but the VM has a BIOS: create it with --firmware uefi"
        yield FieldError("/spec/boot/secure_boot", "not_allowed", why)
    if boot.secure_boot and boot.kernel is not None:
        why = "Secure Boot cannot be combined with direct kernel boot: boot from a disk or a CD"
        yield FieldError("/spec/boot/secure_boot", "not_allowed", why)
    if boot.order and boot.kernel is not None:
        why = "a boot order has no effect with direct kernel boot: leave out one of them"
        yield FieldError("/spec/boot/order", "not_allowed", why)
    for index, device in enumerate(boot.order):
        pointer = f"/spec/boot/order/{index}"
        if device is BootDevice.UNKNOWN:
            yield FieldError(pointer, "not_allowed", "must be disk, cdrom or net")
        elif device in boot.order[:index]:
            yield FieldError(pointer, "duplicate", f"{device} is already in the boot order")
