"""Derives from the records what maintenance forbids, and what it waits for. Pure."""

from __future__ import annotations

from shared.derived.disk_claims import backup_tie
from shared.derived.live_changes import has_open_attempt
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import is_standby_vm, is_watched, unknown_node
from shared.model import Node, Vm
from shared.parts.cluster.maintenance import UpdateStage
from shared.records.cluster import Cluster

SHUTDOWN_BAN = "the cluster is shut down until novacron cluster start"
# The cordon that stands in for a mark, in records of a release that has none.
UPDATE_FOUND = "its update may still be running. Uncordon the node once that is over"
_OPEN_STAGES = (UpdateStage.CHECKING, UpdateStage.EVACUATING)


def is_shut_down(cluster: Cluster | None) -> bool:
    """Return whether no VM starts, and HA is suspended: from the shutdown until the start."""
    return cluster is not None and cluster.shutdown is not None


def start_ban(cluster: Cluster | None, node: Node, vm: Vm) -> str:
    """Return why a VM must not start on a node; empty if it may."""
    if is_shut_down(cluster):
        return SHUTDOWN_BAN
    if node.cordoned and UPDATE_FOUND in node.cordon_reason:
        return f"its node's update may still run; afterwards: novacron node uncordon {node.name}"
    mark = node.maintenance
    if mark is None or mark.stage in _OPEN_STAGES:
        return ""
    if mark.stage is UpdateStage.READY and vm.id in mark.stops and not mark.is_evacuated:
        return ""  # It may have crashed, and its shutdown may be hours away.
    return "its node is being updated, and it starts when that is done"


def is_under_update(node: Node) -> bool:
    """Return whether a node is evacuated and not returned yet, so that it may be down."""
    return node.maintenance is not None and node.maintenance.is_evacuated


def work_ban(node: Node | None) -> str:
    """Return why no work on disks may begin on a node, whose reboot would cut it off."""
    mark = None if node is None or node.is_off else node.maintenance
    if mark is None or mark.stage is UpdateStage.FAILED:
        return ""
    is_closed = mark.is_evacuated or mark.stage is UpdateStage.STOPPING
    return "its node is being updated: wait until that is done" if is_closed else ""


def is_awaited(node: Node) -> bool:
    """Return whether a run has a node, and still expects to return it."""
    return node.maintenance is not None and node.maintenance.stage is not UpdateStage.FAILED


def has_guest_on(vm: Vm, node: Node) -> bool:
    """Return whether a VM's guest runs on a node, or is permitted to start there."""
    if vm.status.node != node.id:
        return False
    return vm.status.power_seen in RUNNING_POWERS if is_watched(vm) else has_open_attempt(vm)


def unfinished_work(vm: Vm, node: Node) -> str:
    """Return what a node does, or may do, for a VM besides running it; empty if nothing."""
    status = vm.status
    if status.unproven is not None:
        return unknown_node(vm)
    if status.migration is not None:
        return f"{status.migration.operation} is migrating it"
    if any(left.node == node.id and not left.empty for left in status.leftovers):
        return "it has left the node, but its old domain there may still run"
    is_worked_on = status.node == node.id or (status.backup and status.backup.migrates)
    return backup_tie(vm) if is_worked_on and not is_standby_vm(vm) else ""
