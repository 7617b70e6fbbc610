"""Says whether a VM that does not run is free to start on another node. Pure.

It is free if its node has nothing of it that other nodes lack. Whether its old node can still start
it is another question: that node has to answer it, or ``is_proven_stopped``.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from shared.derived.disk_claims import backup_tie
from shared.derived.snapshot_memory import local_memory_files
from shared.derived.vm_properties import (
    AS_RECORDED,
    UEFI_SAVED,
    condition,
    data_hold,
    disks_change,
    is_watched,
    may_have_disks,
    may_have_run,
)
from shared.errors import DiskElsewhere
from shared.model import AttemptState, Node, Vm
from shared.parts.spec_parts import Firmware

# Agents poll for changed UEFI variables once a minute.
UEFI_READ_WITHIN = timedelta(seconds=130)
# A node with this many failed starts of a VM in a row gets no more of them, for a while.
FAILED_STARTS_MAX = 2
# The cause may be the VM itself, so that it does not try all nodes.
NODES_TRIED_MAX = 3
TRIED_AGAIN_AFTER = timedelta(hours=1)


def is_stopped(vm: Vm) -> bool:
    """Return whether a VM's record says that it runs nowhere, and that nothing is decided yet."""
    attempt, status = vm.status.attempt, vm.status
    return (
        (attempt is None or attempt.state is AttemptState.ENDED)
        and status.migration is None
        and status.unproven is None
        and not vm.deleting
        and not is_watched(vm)
    )


def is_proven_stopped(vm: Vm) -> bool:
    """Return whether a VM's node can neither start it late nor work on its disks, even if nobody
    can ask it.

    Its last report said that the guest had run and ended. A start that failed, or was not answered,
    proves nothing: libvirt may still carry it out.
    """
    return is_stopped(vm) and vm.status.node is not None and vm.status.rests_on == vm.status.node


def tie_to_node(vm: Vm, node: Node, now: datetime) -> str:
    """Return why a stopped VM can start on its node alone; empty if other nodes can run it."""
    if tie := tie_beside_disks(vm, node):
        return tie
    if local := local_disks(vm, node):
        are = "s {} are" if len(local) > 1 else " {} is"
        return f"its disk{are.format(', '.join(local))} only on that node"
    if local_memory_files(vm.disks, node.shared_pools) and node.unreachable_since is None:
        return "the memory of a snapshot is only on that node"
    if tie := tie_by_tpm(vm, node):
        return tie
    if vm.spec.boot.firmware is Firmware.UEFI and may_have_run(vm):
        return tie_by_uefi(vm, node, now)
    return ""


def tie_beside_disks(vm: Vm, node: Node) -> str:
    """Return why a stopped VM cannot leave its node even if its files are copied."""
    if vm.adoption is not None:
        return "it was adopted, and its definition exists only on that node"
    if node.inventory is None or node.inventory.migration is None:
        return "its node's agent is too old to hand it over: upgrade the agent"
    if tie := backup_tie(vm):
        return tie
    if disks_change(vm):
        return "its disks are being changed there"
    return tie_by_data(vm)


def tie_by_data(vm: Vm) -> str:
    """Return why the newest data of a VM may be in files that only its node knows."""
    changed, fault = condition(vm, AS_RECORDED), vm.status.fault
    if vm.disks.lazy:
        return "its disks are still being copied from its backup"
    if fault is not None and fault.code == DiskElsewhere.code:
        return f"its newest data may exist only on that node ({fault.detail})"
    if changed is not None and not changed.status:
        return f"it was changed outside NovaCron on that node ({changed.message})"
    return data_hold(vm)


def local_disks(vm: Vm, node: Node) -> tuple[str, ...]:
    """Return the disks whose data other nodes lack; one that no guest has written to has none."""
    shared = node.shared_pools
    local = [disk for disk in vm.spec.disks if disk.pool not in shared]
    if not may_have_disks(vm) or _never_wrote(vm):
        local = [disk for disk in local if disk.volume is not None]
    return tuple(disk.name for disk in local)


def unshared_disks(vm: Vm, node: Node) -> tuple[str, ...]:
    """Return the disks in a node's own pools, with or without data."""
    return tuple(disk.name for disk in vm.spec.disks if disk.pool not in node.shared_pools)


def disks_with_files(vm: Vm, node: Node) -> tuple[str, ...]:
    """Return the local disks whose files move with a stopped VM; the others are recreated."""
    attempt = vm.status.attempt
    is_unknown = attempt is not None and attempt.ended_at is None
    recorded = {file.disk for file in vm.disks.files}
    local = unshared_disks(vm, node)
    return tuple(name for name in local if may_have_run(vm) or is_unknown or name in recorded)


def abandoned_disks(vm: Vm, node: Node, new_node: Node | None) -> tuple[str, ...]:
    """Return the disks that a VM leaves on a node, to be recreated on the next one.

    Whatever the node says of its pools by now: a disk with data is never among them. Nor is one in
    a pool that the new node shares, where both may mean the same file: a node does not name a pool
    that has not answered since its agent's start.
    """
    if may_have_disks(vm) and not _never_wrote(vm):
        return ()
    shared = node.shared_pools | (frozenset() if new_node is None else new_node.shared_pools)
    return tuple(
        disk.name for disk in vm.spec.disks if disk.pool not in shared and disk.volume is None
    )


def nodes_that_failed(vm: Vm, now: datetime) -> tuple[str, ...]:
    """Return the nodes that are not to start a VM again at present."""
    return tuple(
        each.node
        for each in vm.status.failed_on
        if each.count >= FAILED_STARTS_MAX and abs(now - each.at) < TRIED_AGAIN_AFTER
    )


def _never_wrote(vm: Vm) -> bool:
    """Return whether no guest has run from a VM's disks, which nothing else has changed either.

    A start whose end no node has reported may have run for long, cut off from the leader.
    """
    state, attempt = vm.disks, vm.status.attempt
    if attempt is not None and attempt.ended_at is None:
        return False
    return vm.status.has_run is False and not (state.snapshots or state.files or state.change)


def tie_by_uefi(vm: Vm, node: Node, now: datetime) -> str:
    """Return why a guest's boot entries may be only on its node."""
    if condition(vm, UEFI_SAVED) is not None and not vm.uefi_restored and not node.is_off:
        return "its UEFI variables are too large to be saved, and are only on that node"
    if not vm.uefi_variables:
        return "its UEFI variables are only on that node"
    attempt = vm.status.attempt
    ended_at = None if attempt is None else attempt.ended_at
    last_seen_at = node.unreachable_since or now
    if ended_at is not None and last_seen_at - ended_at < UEFI_READ_WITHIN:
        return (
            "its UEFI variables are only on that node until its agent has read them, within two "
            "minutes"
        )
    return ""


def tie_by_tpm(vm: Vm, node: Node) -> str:
    """Return why a stopped VM's node may have a newer TPM state; one that is off cannot tell."""
    attempt = vm.status.attempt
    if not vm.spec.hardware.tpm or attempt is None or attempt.tpm_saved or node.is_off:
        return ""
    return "its newest TPM state may be only on that node, until the agent there has reported it"
