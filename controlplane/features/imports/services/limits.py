"""Finds what a VM of an import source has more of than a VM here can have."""

from __future__ import annotations

from collections.abc import Iterator

from shared.errors import FieldError
from shared.messages.source_vms import BARE_DISK, FoundVm
from shared.model import DISKS_MAX, NICS_MAX, VmSpec
from shared.parts.spec_parts import MEMORY_MIB_MAX, MEMORY_MIB_MIN, VCPUS_MAX


def limit_faults(found: FoundVm, spec: VmSpec) -> Iterator[FieldError]:
    """Yield each limit that the spec for a VM exceeds, with what to change."""
    there = "" if found.kind == BARE_DISK else " at the source"
    for noun, count, most in (
        ("disks", len(spec.disks), DISKS_MAX),
        ("NICs", len(spec.nics), NICS_MAX),
    ):
        if count > most:
            cause = f"it has {count} {noun}, but the limit is {most}"
            yield FieldError("/vm", "not_allowed", f"{cause}: remove {count - most}{there}")
    remedy = "change that at the source, or specify --flavor"
    if spec.vcpus > VCPUS_MAX:
        cause = f"it has {spec.vcpus} vCPUs, but the limit is {VCPUS_MAX}"
        yield FieldError("/vm", "not_allowed", f"{cause}: {remedy}")
    if not MEMORY_MIB_MIN <= spec.memory_mib <= MEMORY_MIB_MAX:
        allowed = f"{MEMORY_MIB_MIN} to {MEMORY_MIB_MAX}"
        cause = f"it has {spec.memory_mib} MiB of memory, but the allowed range is {allowed}"
        yield FieldError("/vm", "not_allowed", f"{cause}: {remedy}")
