"""Computes the resources that a VM allocates on each node. Pure.

- A VM allocates CPU, memory and devices on the node that it is bound to while it has a reservation
  there, even if it does not run yet (it may start at any moment), and in any case until its attempt
  has ended (it may still run). An open attempt on another node counts there, too.
- A VM with huge pages allocates those, and only its overhead from ordinary memory.
- A stopped VM allocates only disk space. Its memory may go to other VMs, so its next start is a new
  placement. It allocates nothing more until it fits; otherwise pending VMs would block each other.
- Disks count with their full virtual size, on the node that the VM is bound to.
- A migrating VM counts on both nodes, from the moment the destination has a generation until the
  source has cleaned up. Where only files are left, only their space counts.
- A VM whose location is unproven after a restore of etcd counts on every node that may have it.
- A VM is a member of its placement groups exactly where it allocates CPU and memory.
- A running domain that NovaCron does not manage, watched or not, counts as its node reports it.
  Such domains first use the resources that the machine has beyond those set aside for VMs.
"""

from __future__ import annotations

from collections.abc import Iterable

from controlplane.scheduler.request import (
    Load,
    disks_by_pool,
    hugepages_by_size,
    is_uefi,
    memberships_of,
    memory_by_other_pool,
    memory_needed_mib,
)
from shared.derived.vm_properties import (
    devices_by_name,
    fallback_size,
    is_watched,
    keeps_reservation,
)
from shared.model import AttemptState, Node, Vm
from shared.parts.containers import HELPER_MEMORY_MIB


def loads_of(vm: Vm) -> dict[str, Load]:
    """Return the load of ``vm`` by node id, by the rules at the top of this module."""
    status = vm.status
    attempt = status.attempt
    maybe_running = attempt is not None and attempt.state is not AttemptState.ENDED
    loads: dict[str, Load] = {}
    if status.node is not None:
        loads[status.node] = Load(disks_gib=_with_moving_disk(vm))
        if maybe_running or (keeps_reservation(vm) and not vm.deleting):
            loads[status.node] = _running_load(vm, loads[status.node].disks_gib)
    if attempt is not None and maybe_running and attempt.node not in loads:
        loads[attempt.node] = _running_load(vm, {})
    claim = status.migration
    if claim is not None and claim.destination is not None and claim.generation:
        for node_id in (claim.source, claim.destination):
            loads.setdefault(node_id, _running_load(vm, disks_by_pool(vm, claim.copied)))
    for node_id in () if status.unproven is None else status.unproven.nodes:
        loads[node_id] = _running_load(vm, disks_by_pool(vm))
    for leftover in status.leftovers:
        disks_gib = disks_by_pool(vm, leftover.disks)
        load = Load(disks_gib=disks_gib) if leftover.empty else _running_load(vm, disks_gib)
        loads.setdefault(leftover.node, load)
    return loads


def _with_moving_disk(vm: Vm) -> dict[str, int]:
    """Return the GiB of a VM's disks by pool; a disk being moved counts in both pools."""
    sizes, move = disks_by_pool(vm) | memory_by_other_pool(vm), vm.disks.move
    if move is not None:
        other = move.source if move.switching else move.pool
        sizes[other] = sizes.get(other, 0) + sum(disks_by_pool(vm, (move.disk,)).values())
    return sizes


def foreign_load(node: Node, vms: Iterable[Vm]) -> Load:
    """Return the load of domains that NovaCron does not manage; ``vms`` are the node's VMs.

    A domain adopted since its node's last report counts as its VM.
    """
    found = node.inventory
    if found is None or not found.foreign_loads:
        return Load()
    ours = {vm.domain_name for vm in vms if vm.status.node == node.id and not is_watched(vm)}
    loads = [load for load in found.foreign_loads if load.name not in ours]
    memory_mib = sum(memory_needed_mib(load.memory_mib, load.vcpus) for load in loads)
    return Load(
        vcpus=max(0, sum(load.vcpus for load in loads) - found.spare_cpus),
        memory_mib=max(0, memory_mib - found.spare_memory_mib),
    )


def helper_load(node: Node) -> Load:
    """Return the load of the guests that read files from backups; they mostly wait."""
    return Load(memory_mib=node.helpers * memory_needed_mib(HELPER_MEMORY_MIB, 1))


def _running_load(vm: Vm, disks_gib: dict[str, int]) -> Load:
    spec = vm.spec
    uefi, pages_mib = is_uefi(spec), spec.hugepages_mib
    vcpus, guest_mib = spec.vcpus, spec.memory_mib
    needed_mib = memory_needed_mib(guest_mib, vcpus, uefi=uefi, hugepages_mib=pages_mib)
    if vm.status.earlier_sizes and (old := fallback_size(vm)) is not None:
        old_mib = memory_needed_mib(old.memory_mib, old.vcpus, uefi=uefi, hugepages_mib=pages_mib)
        vcpus, guest_mib = max(vcpus, old.vcpus), max(guest_mib, old.memory_mib)
        needed_mib = max(needed_mib, old_mib)
    return Load(
        vcpus=vcpus,
        memory_mib=needed_mib,
        disks_gib=disks_gib,
        groups=memberships_of(vm),
        devices=devices_by_name(spec),
        hugepages=hugepages_by_size(guest_mib, pages_mib),
    )
