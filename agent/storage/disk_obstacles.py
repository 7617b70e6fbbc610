"""Says what keeps the files of a VM's disks from being changed or merged, and what helps. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from agent.hypervisor.disk_plan import AttachedDisk, PoolVolumes
from shared.errors import HypervisorError
from shared.protocol import Desired
from shared.units import GIB
from shared.vm_properties import written_files

# QEMU's word when AppArmor keeps it from writing to a lower file.
_DENIED = "Permission denied"


def merged_by_others(files: tuple[tuple[str, ...], ...]) -> str:
    names = ", ".join(each[-1] for each in files)
    return (
        f"another tool has merged files of the VM's disks into {names}, which the guest wrote to "
        "last: the VM's record is updated within a minute, then this continues or can be retried"
    )


def not_merged(
    files: Collection[str], pools: Mapping[str, PoolVolumes], error: HypervisorError
) -> str:
    """Return how much space files of deleted snapshots go on taking, and what helps."""
    taken = sum(pool.taken_bytes.get(name, 0) for pool in pools.values() for name in files)
    text = (
        f"the VM runs, but files of deleted snapshots cannot be merged, and go on taking "
        f"{taken / GIB:.1f} GiB: {error}"
    )
    if _DENIED not in str(error):
        return text
    return (
        f"{text}. With AppArmor, libvirt before 12.1 does not allow it. What helps: delete the "
        "VM's other snapshots and migrate it, which makes one file of each local disk; or see "
        "'AppArmor' in docs/known-faults.md"
    )


def check_jobs(attached: tuple[AttachedDisk, ...]) -> None:
    """Raise HypervisorError for a job that another tool started, which may take hours."""
    for disk in attached:
        if disk.job:
            raise HypervisorError(
                f"{disk.job} of disk {disk.target} is running, started by another tool "
                "(virsh domjobinfo, virsh blockjob): try again once it has ended"
            )


def before_clone(desired: Desired) -> Desired | None:
    """Return a VM without the overlays of a clone's snapshot; None if it has no such snapshot."""
    state = desired.disks
    if not state.snapshots or not state.snapshots[-1].temporary:
        return None
    overlays = written_files(desired.vm_id, desired.spec, state)
    before = replace(state, files=state.snapshots[-1].files, discarded=overlays)
    return replace(desired, disks=before)
