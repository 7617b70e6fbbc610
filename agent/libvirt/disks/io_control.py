"""Sets the I/O limits of a guest's disks, and reads their I/O errors. All functions block."""

from __future__ import annotations

from collections.abc import Mapping

import libvirt

from agent.libvirt.domains.hung import xml_of
from agent.libvirt.xml.domain import parse_xml
from shared.errors import HypervisorError
from shared.parts.spec_parts import IoLimits
from shared.text.units import MIB

_LIVE = libvirt.VIR_DOMAIN_AFFECT_LIVE


def set_limits(domain: libvirt.virDomain, target: str, limits: IoLimits) -> None:
    """Throttle a disk. Raises HypervisorError unless QEMU then reports exactly these limits."""
    wanted = {"total_iops_sec": limits.iops, "total_bytes_sec": limits.mib_per_s * MIB}

    def is_applied() -> bool:
        # For a running domain, libvirt asks QEMU.
        return bool(wanted.items() <= domain.blockIoTune(target, _LIVE).items())

    if is_applied():
        return
    domain.setBlockIoTune(target, wanted, _LIVE)
    if not is_applied():
        raise HypervisorError(f"QEMU has not applied the I/O limits of disk {target}")


def io_errors(domain: libvirt.virDomain, events: Mapping[str, str]) -> dict[str, bool]:
    """Return the disks that have paused a guest, each with whether it lacks space.

    ``events`` are the reasons of its error events, by device alias. QEMU's own status is only for
    missed events: it keeps each disk's first error, even after a resume.
    """
    root = parse_xml(xml_of(domain)) if events else None
    if root is None:
        errors = domain.diskErrors(0).items()
        return {target: code == libvirt.VIR_DOMAIN_DISK_ERROR_NO_SPACE for target, code in errors}
    return {
        str(target.get("dev")): events[name] == "enospc"
        for alias in root.iterfind("./devices/disk/alias")
        if (name := alias.get("name", "")) in events
        for target in alias.iterfind("../target")
    }
