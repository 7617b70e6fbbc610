"""Shares the fixtures of ``tests/unit/agent/libvirt/xml/test_domain.py``."""

from __future__ import annotations

from agent.hypervisor.port import DomainDefinition
from agent.libvirt.xml.domain import DomainLayout
from shared.derived.vm_properties import ports_of
from shared.model import BootSpec, DiskSpec, NicSpec, VmSpec

VM_ID = "vm-abcdef00000000000000000001"


def definition(
    *, title: str = "web-1", tenant: str = "default", cmdline: str = "quiet", vm_id: str = VM_ID
) -> DomainDefinition:
    spec = VmSpec(
        vcpus=2,
        memory_mib=512,
        boot=BootSpec(kernel="k", initrd="i", cmdline=cmdline),
        disks=(DiskSpec(name="root", size_gib=1), DiskSpec(name="data", size_gib=2)),
        nics=(NicSpec(network="lan"), NicSpec(network="wan", mac="02:00:00:00:00:01")),
    )
    return DomainDefinition(
        vm_id=vm_id,
        name=VM_ID,
        uuid="6f1e0c7e-5d0b-5b8e-9d0a-6e6f76616372",
        title=title,
        tenant=tenant,
        generation=42,
        spec=spec,
        ports=ports_of(vm_id, spec, ()),
    )


def layout(initrd_path: str | None = "/artefacts/i", domain_type: str = "qemu") -> DomainLayout:
    return DomainLayout(
        domain_type=domain_type,
        machine="pc-q35-7.2",
        cpu_model="qemu64",
        kernel_path="/artefacts/k",
        initrd_path=initrd_path,
        disk_paths=("/pool/a.qcow2", "/pool/b.qcow2"),
        bridges=("br-lan", "br-wan"),
        console_log_path="/console/x.log",
    )
