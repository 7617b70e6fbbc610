"""Finds the policy that counts for a VM, and what the policy has to know.

Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from controlplane.scheduler.busy_nodes import BusyNodes
from controlplane.scheduler.request import PlacementRequest, memory_needed_mib
from controlplane.scheduler.snapshot import Snapshot
from controlplane.scheduler.vm_mix import VmMix
from shared.derived.vm_sizes import CommonSizes, VmSize
from shared.parts.placement_policies import PlacementPolicy

# The policies that depend on the usual sizes of VMs.
_KEEP_CAPACITY = frozenset({PlacementPolicy.PACK, PlacementPolicy.FIT})


def policy_of(snapshot: Snapshot, request: PlacementRequest) -> PlacementPolicy:
    """Return the policy for a VM: its own, or its tenant's, or the cluster's."""
    return first_policy(snapshot, request.tenant, request.policy)


def first_policy(snapshot: Snapshot, tenant: str, own: PlacementPolicy | None) -> PlacementPolicy:
    """Return the first policy that is set; one that this release does not know does not count."""
    for policy in (own, snapshot.policies.get(tenant), snapshot.settings.policy):
        if policy is not None and policy is not PlacementPolicy.UNKNOWN:
            return policy
    return PlacementPolicy.SPREAD


def decided(
    snapshot: Snapshot, request: PlacementRequest, vm_id: str | None = None
) -> PlacementRequest:
    """Return a request, or that of another VM, with the policy that counts and what it needs."""
    policy = policy_of(snapshot, request)
    return replace(
        request,
        vm_id=request.vm_id if vm_id is None else vm_id,
        policy=policy,
        mix=snapshot.mix if policy in _KEEP_CAPACITY else None,
        busy=snapshot.busy if policy is PlacementPolicy.LOAD else None,
    )


def with_sizes(snapshot: Snapshot, sizes: CommonSizes) -> Snapshot:
    """Return a snapshot with other usual sizes of VMs."""
    before = () if snapshot.mix is None else snapshot.mix.sizes
    # Nearly always it is the same object.
    if sizes is before or sizes == before:
        return snapshot
    return replace(snapshot, mix=VmMix(sizes, _needed_mib) if sizes else None)


def with_loads(snapshot: Snapshot, loads: Mapping[str, float]) -> Snapshot:
    """Return a snapshot with new figures of how busy nodes are, by their ids."""
    before = None if snapshot.busy is None else snapshot.busy.parts
    if loads is before or loads == (before or {}):
        return snapshot
    return replace(snapshot, busy=BusyNodes(loads) if loads else None)


def _needed_mib(size: VmSize) -> int:
    return memory_needed_mib(size.memory_mib, size.vcpus, hugepages_mib=size.hugepages_mib)
