"""Shares the fixtures of ``tests/system/test_images.py``."""

from __future__ import annotations

from msgspec import Struct

from shared.model import BootSpec, DiskSpec, VmSpec


class VmBody(Struct, frozen=True, kw_only=True):
    name: str
    spec: VmSpec


def a_vm(name: str, *disks: DiskSpec) -> VmBody:
    boot = BootSpec(kernel="tiny-kernel", initrd="tiny-initrd", cmdline="console=ttyS0")
    return VmBody(name=name, spec=VmSpec(vcpus=1, memory_mib=192, boot=boot, disks=disks))
