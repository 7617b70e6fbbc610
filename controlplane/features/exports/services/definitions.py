"""Describes a VM for an export, and derives a template's spec from it. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec import UNSET
from msgspec.structs import asdict, replace

from controlplane.features.exports.schemas import ExportedDisk, ExportedNic, ExportPlan
from shared.derived.live_changes import without_leaving_nics
from shared.derived.vm_properties import ports_of
from shared.errors import FieldError, ValidationFailed
from shared.model import Vm, VmSpec
from shared.parts.hardware import DiskBus
from shared.parts.spec_parts import DiskSource, Firmware, NewDisk
from shared.records.backups import Backup
from shared.records.spec_patch import BootPatch, GuestPatch, HardwarePatch, SpecParts


def disk_faults(vm: Vm, pointers: Mapping[str, str]) -> Iterator[FieldError]:
    """Yield a fault for each disk that the VM lacks; ``pointers`` maps to the disks' names."""
    names = [disk.name for disk in vm.spec.disks]
    for pointer, name in pointers.items():
        if name not in names:
            message = f"{vm.name!r} has no disk {name!r}: its disks are {', '.join(names)}"
            yield FieldError(pointer, "not_found", message)


def describe(vm: Vm, selected: Sequence[str]) -> ExportPlan:
    """Describe a VM with the ``selected`` disks, or with all. Raises ValidationFailed."""
    if faults := tuple(disk_faults(vm, {f"/disks/{i}": name for i, name in enumerate(selected)})):
        raise ValidationFailed(faults)
    vm = without_leaving_nics(vm)
    spec, hardware = vm.spec, vm.spec.hardware
    disks = tuple(
        ExportedDisk(
            name=disk.name,
            size_gib=disk.size_gib,
            bus=DiskBus.VIRTIO_BLK if index and disk.volume else hardware.used_disk_bus,
        )
        for index, disk in enumerate(spec.disks)
        if not selected or disk.name in selected
    )
    nics = tuple(
        ExportedNic(network=nic.network, mac=port.mac, model=hardware.used_nic_model)
        for nic, port in zip(spec.nics, ports_of(vm.id, spec, vm.ports), strict=True)
    )
    return ExportPlan(
        name=vm.name,
        description=vm.description,
        vcpus=spec.vcpus,
        sockets=replace(spec, max_vcpus=None).socket_count,
        memory_mib=spec.memory_mib,
        firmware=spec.boot.firmware,
        secure_boot=spec.boot.secure_boot,
        tpm=hardware.tpm,
        windows=hardware.windows,
        disks=disks,
        nics=nics,
        left_behind=tuple(_left_behind(vm, {disk.name for disk in disks})),
    )


def describe_backup(vm: Vm, backup: Backup, selected: Sequence[str]) -> ExportPlan:
    """Describe the VM of a backup, with the disks that the backup has. Raises ValidationFailed."""
    saved = tuple(disk for disk in vm.spec.disks if disk.name in backup.disks)
    plan = describe(replace(vm, spec=replace(vm.spec, disks=saved)), selected)
    missing = (*(disk.name for disk in vm.spec.disks if disk not in saved), *backup.missing_disks)
    lacks = (f"disk {name!r}, which the backup lacks" for name in missing)
    return replace(plan, left_behind=(*plan.left_behind, *lacks))


def _left_behind(vm: Vm, exported: set[str]) -> Iterator[str]:
    spec = vm.spec
    if spec.hardware.tpm:
        yield (
            "the TPM's state: disks that BitLocker or LUKS unlock with it will ask for their "
            "recovery key"
        )
    if spec.boot.firmware is Firmware.UEFI:
        yield "UEFI variables, with the boot entries and any enrolled keys"
    if spec.boot.kernel is not None:
        yield f"the kernel {spec.boot.kernel!r}, which the VM boots instead of its disk"
    yield from (f"disk {disk.name!r}" for disk in spec.disks if disk.name not in exported)
    parts = {
        "snapshots": vm.disks.snapshots,
        "CD drives": spec.cdroms,
        "passthrough devices": spec.devices,
        "cloud-init data": vm.seed,
        "assigned addresses": any(port.address for port in vm.ports),
        "virtual IPs": any(nic.virtual_ips for nic in spec.nics),
        "security groups": any(nic.groups for nic in spec.nics),
        "links that are down: those NICs are connected": any(n.link != "up" for n in spec.nics),
        "maximum sizes": spec.max_vcpus or spec.max_memory_mib,
        "CPU and NIC limits": spec.cpu_limit or any(nic.mbit_per_s for nic in spec.nics),
    }
    yield from (name for name, has in parts.items() if has)


def template_spec(spec: VmSpec, images: Mapping[str, str]) -> SpecParts:
    """Return a template's spec for a VM's copied ``spec``; ``images`` are names, by disk."""
    disks = tuple(
        NewDisk(**asdict(replace(disk, source=DiskSource(image=images[disk.name]))))
        for disk in spec.disks
    )
    return SpecParts(
        vcpus=spec.vcpus,
        memory_mib=spec.memory_mib,
        sockets=spec.sockets,
        cpu=spec.cpu or UNSET,
        boot=BootPatch(**asdict(spec.boot)),
        hardware=HardwarePatch(**asdict(spec.hardware)),
        guest=UNSET if spec.guest.watchdog is None else GuestPatch(watchdog=spec.guest.watchdog),
        display=spec.display,
        hot_plug_ports=spec.hot_plug_ports,
        disks=disks,
        # A link is down to keep one guest off the network, not the VMs that are made from it.
        nics=tuple(replace(nic, link="up") for nic in spec.nics),
        max_vcpus=spec.max_vcpus or UNSET,
        max_memory_mib=spec.max_memory_mib or UNSET,
        cpu_limit=spec.cpu_limit or UNSET,
    )
