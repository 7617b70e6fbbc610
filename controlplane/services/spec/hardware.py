"""Finds the faults of a VM's ``spec.hardware``."""

from __future__ import annotations

from collections.abc import Iterator

from shared.errors import FieldError
from shared.model import VmSpec
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.spec_parts import Firmware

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
