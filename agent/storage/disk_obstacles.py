"""Says what keeps the files of a VM's disks from being changed or merged, and what helps. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from agent.hypervisor.disk_plan import AttachedDisk, PoolVolumes
from agent.hypervisor.disks import FULL_POOL_REMEDY, MAY_BE_FULL, TOO_SMALL, lacks_space
from agent.hypervisor.unrecorded_files import was_restored
from shared.derived.vm_properties import written_files
from shared.errors import HypervisorError
from shared.messages.protocol import Desired
from shared.text.units import GIB


def merged_by_others(files: tuple[tuple[str, ...], ...]) -> str:
    names = ", ".join(file[-1] for file in files)
    return (
        f"another tool has merged files of the VM's disks into {names}, which the guest wrote to "
        "last: the VM's record is updated within a minute, then this continues or can be retried"
    )


def not_merged(
    files: Collection[str], pools: Mapping[str, PoolVolumes], error: HypervisorError
) -> str:
    """Return how much space files of deleted snapshots go on taking, and what helps."""
    allocated = sum(pool.allocated_bytes.get(name, 0) for pool in pools.values() for name in files)
    text = (
        "the VM is running, but files that no snapshot needs cannot be merged, and still use "
        f"{allocated / GIB:.1f} GiB"
    )
    remedy = "Stop the VM: its node merges them while it is stopped"
    return f"{text}: {error}. {remedy}" if needs_stop(error) else f"{text}: {error}"


def with_remedy(error: HypervisorError) -> HypervisorError:
    """Return why a running guest's disks were not changed, with the ways out of a full pool.

    Even the deletion of its newest snapshot needs a new overlay.
    """
    if not lacks_space(error):
        return error
    return HypervisorError(
        f"the pool is too full for this change: {FULL_POOL_REMEDY}. To delete a snapshot, you can "
        f"also stop the VM first ({str(error).removesuffix(MAY_BE_FULL)})"
    )


def needs_stop(error: HypervisorError) -> bool:
    """Return whether a merge will fail in the same way until the guest stops."""
    return TOO_SMALL in str(error)


def check_jobs(attached: tuple[AttachedDisk, ...]) -> None:
    """Raise HypervisorError for a job that another tool started, which may take hours."""
    for disk in attached:
        if disk.job:
            raise HypervisorError(
                f"{disk.job} of disk {disk.target} is running, started by another tool (virsh "
                "domjobinfo, virsh blockjob): retry once it has finished"
            )


def before_snapshot(desired: Desired) -> Desired | None:
    """Return a VM without the overlays of a new snapshot, if these could hide a newer file.

    That matters for a clone, and for a record that a restore of the cluster may have outdated.
    """
    state = desired.disks
    if not state.snapshots:
        return None
    is_taken = state.rewound != state.change and state.snapshots[-1].files == tuple(
        replace(chain, files=chain.files[:-1]) for chain in state.files
    )
    if not (state.snapshots[-1].temporary or (is_taken and was_restored(desired))):
        return None
    overlays = written_files(desired.vm_id, desired.spec, state)
    before = replace(state, files=state.snapshots[-1].files, discarded=overlays)
    return replace(desired, disks=before)
