"""Shares the fixtures of ``tests/unit/agent/libvirt/xml/test_migration.py``."""

from __future__ import annotations

from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition
from agent.libvirt.xml.domain import DomainLayout
from shared.derived.vm_properties import ports_of
from shared.messages.protocol import DestinationLayout
from shared.model import BootSpec, DiskSpec, NicSpec, VmSpec
from shared.parts.spec_parts import GuestSpec, Watchdog

VM_ID = "vm-abcdef00000000000000000001"
HERE = DomainLayout(
    domain_type="qemu",
    machine="pc-q35-7.2",
    cpu_model="qemu64",
    kernel_path="/here/kernel",
    initrd_path="/here/initrd",
    disk_paths=("/here/root.qcow2", "/here/data.qcow2"),
    bridges=("br-here", "br-here-too"),
    console_log_path="/here/console.log",
)
THERE = DestinationLayout(
    kernel_path="/there/kernel",
    initrd_path="/there/initrd",
    disk_paths=("/there/root.qcow2", "/there/data.qcow2"),
    bridges=("br-there", "br-there-too"),
    console_log_path="/there/console.log",
)
SPEC = VmSpec(
    vcpus=1,
    memory_mib=192,
    boot=BootSpec(kernel="kernel", initrd="initrd", cmdline="quiet"),
    disks=(DiskSpec(name="root", size_gib=1), DiskSpec(name="data", size_gib=1)),
    nics=(NicSpec(network="lan"), NicSpec(network="wan")),
    guest=GuestSpec(watchdog=Watchdog.RESET),
)
DEFINITION = DomainDefinition(
    vm_id=VM_ID,
    name=VM_ID,
    uuid="4a3d80c0-6386-53a3-9d8d-48f4c264f253",
    title="web <1> & more",
    tenant="default",
    generation=1,
    spec=SPEC,
    ports=ports_of(VM_ID, SPEC, ()),
)
ARRIVING = replace(DEFINITION, generation=2)
