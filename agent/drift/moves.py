"""Finds what others have changed at a running domain that keeps it from migrating. Pure.

Its new node gets only the recorded disks, with their recorded sizes, and the recorded NICs.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Mapping

from agent.drift.comparison import ADOPT_AGAIN, recovery_advice
from agent.drift.differences import differences
from agent.hypervisor.definitions import Definitions, ForeignFile
from agent.hypervisor.disk_plan import PoolVolumes, WantedDisk
from agent.hypervisor.unrecorded_files import was_restored
from shared.errors import DiskElsewhere, FieldError
from shared.messages.protocol import Desired
from shared.model import VmSpec
from shared.parts.attachments import Port
from shared.text.units import GIB

# What others did to an adopted domain, which NovaCron does not undo at its next start.
_WORDS = {
    "disk_added": "was attached since its adoption",
    "disk_detached": "was detached since its adoption",
    "nic_added": "was attached since its adoption",
    "nic_detached": "was detached since its adoption",
    "nic_moved": "was connected to another network since its adoption",
}


def changes_since_adoption(
    name: str,
    spec: VmSpec,
    ports: tuple[Port, ...],
    wanted: tuple[WantedDisk, ...],
    seen: Definitions,
    found: tuple[ForeignFile, ...],
) -> tuple[FieldError, ...]:
    """Return the changes of an adopted domain that keep it from migrating.

    ``found`` are the disks that are in files of other tools.
    """
    listed = []
    for each in found:
        message = recovery_advice(each, name, runs=seen.live is not None, adopted=True)
        listed.append(FieldError(each.target, DiskElsewhere.code, message))
    for change in differences(name, spec, ports, wanted, seen, found):
        if change.code in _WORDS:
            what = "NIC" if change.code.startswith("nic") else "disk"
            message = f"its {what} {change.pointer} {_WORDS[change.code]}: {ADOPT_AGAIN}"
            listed.append(FieldError(change.pointer, change.code, message))
        elif change.code == "media_inserted":
            command = f"virsh change-media {shlex.quote(name)} {change.pointer} --eject"
            message = f"a medium is in its drive {change.pointer}: eject it ({command})"
            listed.append(FieldError(change.pointer, change.code, message))
    return tuple(listed)


def as_adopted(change: FieldError) -> FieldError:
    """Return a difference as it holds for an adopted domain, which keeps an attached disk."""
    if change.code != "disk_added":
        return change
    message = (
        f"another tool has attached disk {change.pointer}, which is not included in backups: "
        f"{ADOPT_AGAIN}"
    )
    return FieldError(change.pointer, change.code, message)


def resized_disks(
    desired: Desired,
    wanted: tuple[WantedDisk, ...],
    pools: Mapping[str, PoolVolumes],
    shared_pools: Collection[str],
) -> Iterator[FieldError]:
    """Yield the disks that have another size than recorded, and would have to be copied."""
    for disk in wanted:
        if disk.pool in shared_pools or disk.pool not in pools:
            continue
        size_bytes = pools[disk.pool].sizes_bytes.get(disk.files[-1], 0)
        if size_bytes <= disk.size_gib * GIB:
            continue
        record = f"novacron vm grow-disk {desired.name} {disk.name} {-(-size_bytes // GIB)}GiB"
        cause = "since the cluster's restored backup, or " if was_restored(desired) else ""
        message = (
            f"its disk {disk.name} was grown from {disk.size_gib} to {size_bytes / GIB:g} GiB "
            f"{cause}by another tool: {ADOPT_AGAIN if desired.adopted else record}"
        )
        yield FieldError(disk.name, "disk_resized", message)
