"""Removes a node that never returns, with everything that only it had.

One command shuts the node out and marks it as lost. The leader then clears it away in steps, since
a node can have more VMs than one transaction holds; each step can be repeated.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import without_condition
from controlplane.commands.node.admission import revoke_certificates
from controlplane.commands.node.hardware import forget_hardware
from controlplane.commands.operations import put_vm, vm_removed
from controlplane.commands.resources.shares import forget_share
from controlplane.commands.resources.volumes import leave_node, volumes_on
from controlplane.commands.restored import awaits_lost_node, note_node_removed
from controlplane.commands.standby_series import delete_standby_of
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from controlplane.commands.vm.lost_deletions import (
    delete_without_nodes,
    give_up_lost_node,
    on_another_node,
)
from controlplane.commands.vm.moved_disks import with_lost_switch
from controlplane.commands.vm.releases import released
from shared.derived.problems import named
from shared.derived.standby_rules import usable_copies
from shared.derived.vm_properties import (
    LOCATED,
    PLACED,
    condition,
    data_elsewhere,
    follows_backup,
    is_arriving,
    is_being_released,
    is_deleted,
    is_displaced,
    may_have_disks,
    unknown_node,
)
from shared.errors import StateConflict
from shared.journals.migration import Leftover
from shared.model import DiskSpec, Node, NodeState, Power, Vm
from shared.parts.node_power import NodeLoss
from shared.records.volumes import Volume

# A transaction holds twice as many writes; the margin is for the last VM of a step.
STEP_WRITES_MAX = 60


class RemoveLostNode(Struct, frozen=True, kw_only=True, tag="remove_lost_node"):
    """Shuts out a node that is off, and has its records cleared away. Returns its id.

    Raises NotFound, UpgradeUnfinished, StateConflict while the node may return or VMs of it still
    have to start on other nodes.
    """

    node_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        node = transaction.node(self.node_id)
        if node.lost:
            return node.id
        require_level(transaction, HARDWARE_LEVEL, "removing a lost node")
        _check_removable(transaction, node)
        transaction.audit("node.remove_lost", node.id, self.by)
        transaction.event("node.lost", node.id, self.by, name=node.name)
        revoke_certificates(transaction, node.name, "removed")
        transaction.put(replace(node, lost=True, updated_at=transaction.now))
        return node.id


class ClearLostNode(Struct, frozen=True, kw_only=True):
    """Clears away a part of what a lost node had, and at last its record.

    Returns whether to repeat it at once; what waits for another node is tried again later.
    """

    node_id: str
    by: Author

    def decide(self, transaction: Transaction) -> bool:
        node = transaction.find(Node, self.node_id)
        if node is None or not node.lost:
            return False
        if not node.is_off:
            # It has joined again, with a new token.
            transaction.put(replace(node, lost=False, updated_at=transaction.now))
            return False
        before = transaction.size()
        for vm in sorted(transaction.vms_on(node.id), key=_id):
            if transaction.size() - before > STEP_WRITES_MAX:
                return True
            _clear(transaction, vm, node, self.by)
        if any(transaction.vms_on(node.id)):
            return False
        for volume in volumes_on(transaction, node):
            if transaction.size() - before > STEP_WRITES_MAX:
                return True
            leave_node(transaction, volume, node, self.by)
        transaction.event("node.removed", node.id, self.by, name=node.name)
        transaction.delete(Node, node.id)
        note_node_removed(transaction)
        forget_share(transaction, node.id)
        forget_hardware(transaction, node.id)
        return False


def lost_disks(vm: Vm, node: Node) -> tuple[DiskSpec, ...]:
    """Return the disks of a VM whose contents are only on a node; none before its first permit."""
    if vm.status.node != node.id or not may_have_disks(vm):
        return ()
    return tuple(disk for disk in vm.spec.disks if disk.pool not in node.shared_pools)


def is_lost_with(vm: Vm, node: Node) -> bool:
    """Return whether a VM cannot run again without its node: its disks or definition are there."""
    return vm.status.node == node.id and (vm.adoption is not None or bool(lost_disks(vm, node)))


def _check_removable(transaction: Transaction, node: Node) -> None:
    if node.state is NodeState.READY:
        raise StateConflict(
            f"node {node.name!r} is connected: drain it (novacron node drain {node.name}), then "
            "remove it without --lost"
        )
    if not node.is_off:
        raise StateConflict(
            f"node {node.name!r} is not confirmed off: make sure that it is, and confirm that "
            f"first (novacron node confirm-off {node.name})"
        )
    if operations := transaction.operations_on(node.id):
        raise StateConflict(
            f"{operations[0].id} is still running on node {node.name!r}: wait for it to finish, "
            f"or cancel it (novacron op cancel {operations[0].id})"
        )
    vms = sorted(transaction.vms_on(node.id), key=_id)
    if displaced := [vm for vm in vms if is_displaced(vm)]:
        first, names = displaced[0], [vm.name for vm in displaced]
        raise StateConflict(
            f"node {node.name!r} cannot be removed before the location of {named('VMs', names)} "
            f"is recorded. {first.name!r}: {unknown_node(first)}"
        )
    unsettled = (vm for vm in vms if vm.status.unproven or _is_moving(vm, node))
    moving = [vm.name for vm in unsettled if not awaits_lost_node(transaction, vm)]
    if moving:
        raise StateConflict(
            f"the location of {named('VMs', moving)} from node {node.name!r} is not known yet: "
            "wait for the migrations or the cluster restore to finish"
        )
    if following := [vm.name for vm in vms if _moves(vm, node) and follows_backup(vm)]:
        raise StateConflict(
            f"the disks of {named('VMs', following)} were being copied from a backup, and only "
            f"node {node.name!r} knows the progress: restore the backup as a new VM, and delete "
            "this one"
        )
    if starting := [vm.name for vm in vms if _is_to_restart(vm, node) and not vm.status.unproven]:
        raise StateConflict(
            f"{named('VMs', starting)} of node {node.name!r} "
            f"{'is' if len(starting) == 1 else 'are'} waiting to restart on other nodes: wait "
            "until each is running (novacron vm explain), or stop it"
        )
    if copied := [vm.name for vm in vms if _has_copies(transaction, vm, node)]:
        raise StateConflict(
            f"{named('VMs', copied)} would be deleted with node {node.name!r}, although other "
            "nodes have copies of their disks: start them from the copies (novacron standby "
            "start), or delete them first"
        )
    _check_unprotected(transaction, node, vms)
    stuck = [vm.name for vm in vms if _moves(vm, node) and _new_node(transaction, vm, node) is None]
    if stuck:
        raise StateConflict(
            f"no connected node has the shared pools of {named('VMs', stuck)} and accepts VMs: "
            "mount the pools on a node, uncordon a node, or delete the VMs"
        )


def _check_unprotected(transaction: Transaction, node: Node, vms: list[Vm]) -> None:
    """Raise StateConflict if something that is protected from deletion would go with a node."""
    protected = [vm.name for vm in vms if vm.protected and is_lost_with(vm, node)]
    if protected:
        raise StateConflict(
            f"{named('VMs', protected)} would be deleted with node {node.name!r}, despite "
            "deletion protection: remove that first (novacron vm unprotect)"
        )
    attached = (disk.volume for vm in vms for disk in lost_disks(vm, node) if disk.volume)
    lost = [*filter(None, (transaction.find(Volume, volume_id) for volume_id in attached))]
    lost += (
        volume
        for volume in volumes_on(transaction, node)
        if volume.vm is None and volume.pool not in node.shared_pools
    )
    if volumes := [volume.name for volume in lost if volume.protected]:
        raise StateConflict(
            f"{named('volumes', volumes)} would be deleted with node {node.name!r}, despite "
            "deletion protection: remove that first (novacron volume unprotect)"
        )


def _has_copies(transaction: Transaction, vm: Vm, node: Node) -> bool:
    """A VM that is being released starts from no copy: its domain may be libvirt's own already."""
    series = (each for each in transaction.standby_series_of(vm.id) if each.node != node.id)
    return is_lost_with(vm, node) and not is_being_released(vm) and bool(usable_copies(series))


def has_lost_switch(vm: Vm) -> bool:
    """Return whether a disk that outlives its node was switching pools; a deletion takes both."""
    move = vm.disks.move
    volumes = {disk.name for disk in vm.spec.disks if disk.volume is not None}
    return move is not None and move.switching and (move.disk in volumes or not vm.deleting)


def _is_moving(vm: Vm, node: Node) -> bool:
    """Return whether a VM's migration still decides; one that waits for the node gives it up."""
    claim = vm.status.migration
    waits = condition(vm, LOCATED) is not None
    return claim is not None and not (waits and claim.destination == node.id)


def _is_to_restart(vm: Vm, node: Node) -> bool:
    """Return whether the leader is about to start a VM on another node."""
    ha = vm.spec.ha
    wanted = vm.spec.power is not Power.STOPPED and ha.restart and not is_arriving(vm)
    return wanted and ha.on_node_loss is NodeLoss.RESTART and _moves(vm, node)


def _moves(vm: Vm, node: Node) -> bool:
    """Return whether a VM is bound to a node and can be bound to another one."""
    return vm.status.node == node.id and not vm.deleting and not is_lost_with(vm, node)


def _clear(transaction: Transaction, vm: Vm, node: Node, by: Author) -> None:
    """Delete a VM, or bind it to another node, and drop what is left of it on a lost node."""
    vm = give_up_lost_node(transaction, vm, by)
    if vm.status.migration is not None or vm.status.unproven is not None:
        return
    if vm.status.node == node.id:
        if has_lost_switch(vm):
            vm = with_lost_switch(transaction, vm, node)
        if is_being_released(vm):
            # The node may have released it before it was lost: then its files belong to its domain.
            released(transaction, vm, by)
        elif vm.deleting or is_lost_with(vm, node):
            # Disks in shared pools are not lost: they stay, for a new VM.
            delete_standby_of(transaction, vm, by)
            delete_without_nodes(transaction, vm, by, keeps_shared=not vm.deleting)
        else:
            _bind_elsewhere(transaction, vm, node, by)
    known = transaction.find(Vm, vm.id)
    if known is not None:
        _drop_leftovers(transaction, known, node)


def _bind_elsewhere(transaction: Transaction, vm: Vm, node: Node, by: Author) -> None:
    """Bind a VM that was stopped, or was to wait for its node, to one that has its pools."""
    new_node = _new_node(transaction, vm, node) if may_have_disks(vm) else None
    if new_node is None and may_have_disks(vm):
        return
    status = without_condition(vm.status, PLACED)
    status = replace(status, node=new_node, attempt=None, fault=None)
    # Whether a VM is to go on from its older disk, a person decides.
    restarts = vm.spec.ha.restart and not data_elsewhere(vm)
    power = vm.spec.power if restarts else Power.STOPPED
    transaction.event("vm.node_lost", vm.id, by, tenant=vm.tenant, node=node.id, new_node=new_node)
    put_vm(transaction, replace(vm, status=status, spec=replace(vm.spec, power=power)))


def _new_node(transaction: Transaction, vm: Vm, node: Node) -> str | None:
    """Return the connected node that takes VMs, shares all pools of this one, and has fewest.

    One that has yet to delete what an earlier stay has left would not do that for its own VM.
    """
    pools = {disk.pool for disk in vm.spec.disks} if may_have_disks(vm) else set()
    fit = [
        each.id
        for each in transaction.nodes()
        if each.id not in (node.id, *(left.node for left in vm.status.leftovers))
        and each.state is NodeState.READY
        and not each.cordoned
        and all(pool in each.shared_pools for pool in pools)
    ]
    # While the storage itself is down, any of them will do.
    fit = [heir for heir in fit if pools <= transaction.node(heir).usable_shared_pools] or fit
    return min(fit, key=lambda each: (sum(1 for _ in transaction.vms_on(each)), each), default=None)


def _drop_leftovers(transaction: Transaction, vm: Vm, node: Node) -> None:
    """Forget what a lost node still has of a VM, except what another node can delete."""
    there = [left for left in vm.status.leftovers if left.node == node.id]
    leftovers = [left for left in vm.status.leftovers if left.node != node.id]
    if is_deleted(vm):
        leftovers += _deleted_elsewhere(transaction, vm, node, there)
    if is_deleted(vm) and not leftovers:
        vm_removed(transaction, vm)
        return
    logs_on = tuple(log for log in vm.status.logs_on if log != node.id)
    status = replace(vm.status, leftovers=tuple(leftovers), logs_on=logs_on)
    if status != vm.status:
        put_vm(transaction, replace(vm, status=status))


def _deleted_elsewhere(
    transaction: Transaction, vm: Vm, node: Node, there: list[Leftover]
) -> Iterator[Leftover]:
    names = {name for left in there for name in left.disks}
    disks = [disk for disk in vm.spec.disks if disk.name in names]
    known = {left.node for left in vm.status.leftovers}
    for node_id, shared in on_another_node(transaction, node, disks).items():
        if node_id not in known:
            yield Leftover(node=node_id, generation=vm.status.generation, disks=shared, empty=True)


def _id(vm: Vm) -> str:
    return vm.id
