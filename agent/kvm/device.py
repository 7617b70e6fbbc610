"""Finds out why a machine has no usable KVM, from what its kernel reports; opens no device."""

from __future__ import annotations

from pathlib import Path

from shared.parts.virtualization import KvmCause, KvmFinding

# The kvm module creates this directory. An agent under systemd cannot see /dev/kvm.
KVM_CLASS = Path("/sys/class/misc/kvm")
CPU_FILE = Path("/proc/cpuinfo")


def diagnose_missing_kvm(kvm_class: Path, cpu_file: Path) -> KvmFinding:
    """Return why libvirt does not offer KVM, as far as the kernel tells."""
    if kvm_class.exists():
        detail = "the machine has /dev/kvm, but libvirt does not offer KVM"
        return KvmFinding(cause=KvmCause.NOT_OFFERED, detail=detail)
    flags = _cpu_flags(cpu_file)
    if flags & {"vmx", "svm"}:
        detail = "the CPU has virtualization, but there is no /dev/kvm"
        return KvmFinding(cause=KvmCause.NOT_LOADED, detail=detail)
    if "hypervisor" in flags:
        detail = "the machine is a VM whose CPU has no virtualization (vmx, svm)"
        return KvmFinding(cause=KvmCause.NOT_NESTED, detail=detail)
    detail = "the CPU shows no virtualization (vmx, svm)"
    return KvmFinding(cause=KvmCause.NO_EXTENSIONS, detail=detail)


def _cpu_flags(cpu_file: Path) -> set[str]:
    for line in cpu_file.read_text(encoding="ascii", errors="replace").splitlines():
        if line.startswith("flags"):
            return set(line.partition(":")[2].split())
    return set()
