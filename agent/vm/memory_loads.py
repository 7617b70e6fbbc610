"""Decides whether a start loads a snapshot's memory, and loads it. Runs under the VM's lock.

libvirt loads old memory over newer disks without complaint, which corrupts the guest's file
systems. So the guest is loaded paused, and the fence has the revert before the guest runs.
"""

from __future__ import annotations

from agent.fence import Fence, VmFacts
from agent.hypervisor.port import DomainInfo, Hypervisor
from shared.derived.snapshot_memory import overlays_above
from shared.errors import DiskLocked, HypervisorError, MemoryUnloadable, SwitchUnavailable
from shared.messages.protocol import Desired


def is_memory_unused(desired: Desired, facts: VmFacts, domain: DomainInfo | None) -> bool:
    """Return whether it is certain that no guest has run since the revert.

    Every start defines its domain first. If the fence does not explain such a domain, it was lost.
    """
    resume = desired.resume
    if resume is None or facts.resumed_revert == resume.change:
        return False
    is_defined = domain is not None and domain.generation >= desired.generation
    return not is_defined or facts.loading_generation == desired.generation


async def prepare_load(hypervisor: Hypervisor, fence: Fence, desired: Desired) -> bool:
    """Return whether a permit's start loads memory; call it before the domain is defined."""
    domain = await hypervisor.domain(desired.domain_name)
    if not is_memory_unused(desired, fence.facts(desired.vm_id), domain):
        return False
    await fence.record_loading(desired.vm_id, desired.generation)
    return True


async def load_memory(hypervisor: Hypervisor, desired: Desired) -> str:
    """Start the defined domain from its snapshot's memory, paused; return its generation ID.

    Raises HypervisorError.
    """
    resume = desired.resume
    assert resume is not None, "the permit names the snapshot"
    if resume.obstacle:
        raise HypervisorError(resume.obstacle)
    snapshot = next(found for found in desired.disks.snapshots if found.id == resume.snapshot)
    overlays = overlays_above(desired.spec, desired.disks, snapshot)
    if snapshot.memory is None or not overlays:
        raise HypervisorError("the VM's disks are no longer those of the snapshot")
    name, generation = desired.domain_name, desired.generation
    return await hypervisor.memory.load(name, generation, snapshot.memory.file, overlays)


def with_remedy(desired: Desired, error: HypervisorError) -> HypervisorError:
    """Return the error of a load that has failed; those that pass by themselves stay the same."""
    if isinstance(error, DiskLocked | SwitchUnavailable):
        return error
    return MemoryUnloadable(
        f"the snapshot's memory cannot be loaded: {error}. Correct that and start the VM again, or "
        f"boot it from the snapshot's disks: novacron vm start {desired.name} --discard-memory"
    )
