"""Defines the findings on whether a node's guests run under KVM, with reasons and remedies."""

from __future__ import annotations

from msgspec import Struct

from shared.text.open_enum import OpenEnum

KVM = "kvm"
EMULATION = "qemu"


class KvmCause(OpenEnum):
    """The reason why a node's guests run under KVM, or do not."""

    WORKS = "works"
    SET = "set"
    NO_EXTENSIONS = "no_extensions"
    NOT_NESTED = "not_nested"
    NOT_LOADED = "not_loaded"
    NOT_OFFERED = "not_offered"
    REFUSED = "refused"
    HANGS = "hangs"
    UNKNOWN = "unknown"


class KvmFinding(Struct, frozen=True, kw_only=True, gc=False):
    """The virtualization of a node's guests; ``detail`` describes the attempt to use KVM."""

    virtualization: str = EMULATION
    cause: KvmCause = KvmCause.UNKNOWN
    detail: str = ""


_ASK_AGAIN = "the agent retries automatically, or immediately after systemctl reload novacron-agent"

REMEDIES: dict[KvmCause, str] = {
    KvmCause.SET: (
        'to let the agent try KVM, set virtualization = "auto" in [hypervisor] of its configuration'
    ),
    KvmCause.NO_EXTENSIONS: (
        "enable virtualization (VT-x, AMD-V or SVM) in the machine's firmware"
    ),
    KvmCause.NOT_NESTED: (
        "the machine is itself a VM: enable nested virtualization on the machine that runs it"
    ),
    KvmCause.NOT_LOADED: (
        "load kvm_intel or kvm_amd (modprobe); if that fails, dmesg shows the reason, for "
        "example that the firmware has disabled it"
    ),
    KvmCause.NOT_OFFERED: (
        "run virt-host-validate qemu on the node; check that libvirt's QEMU supports KVM and may "
        "open /dev/kvm (its user must be in group kvm)"
    ),
    KvmCause.REFUSED: f"journalctl -u libvirtd on the node has the details; {_ASK_AGAIN}",
    KvmCause.HANGS: (
        "if the machine is itself a VM, it needs hardware-assisted nested virtualization; "
        f"{_ASK_AGAIN}"
    ),
    KvmCause.UNKNOWN: "run novacron-agent doctor on the node for the reason",
}
