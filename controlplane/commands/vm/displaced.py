"""Holds a VM whose guest another tool has migrated, until it is back or a person locates it.

Its own node reports that the guest has left, or another node that it has the guest. The VM is then
unproven, as after a restore: no node gets work for it, and it starts nowhere
(docs/decisions/0054-migrations-by-other-tools.md).
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.operations import put_vm
from controlplane.commands.restored import is_of_before_restore, must_tell
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.commands.vm.migrations import with_log_on
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import (
    DATA_CONFIRMED,
    ON_ITS_NODE,
    PLACED,
    attempt_generation,
    condition,
    data_hold,
    is_deleted,
    is_displaced,
    is_moving,
    is_watched,
    nodes_of,
)
from shared.errors import StateConflict
from shared.journals.migration import Leftover
from shared.messages.protocol import VmReport
from shared.model import Attempt, AttemptState, Condition, Node, ObservedPower, Power, Vm, VmStatus
from shared.parts.restores import Unproven


def observe_displacement(
    transaction: Transaction, vm: Vm, node_id: str, report: VmReport, by: Author
) -> Vm:
    """Hold or release a VM by any node's report, and return it."""
    is_own = node_id == vm.status.node
    is_sign = report.departed if is_own else _has_guest(vm, report)
    if not is_displaced(vm) and not (is_sign and _is_unexplained(transaction, vm, node_id, report)):
        return _after_locate(transaction, vm, report) if is_own and vm.status.conditions else vm
    others = [each for each in _other_nodes(transaction, vm) if each.id != node_id]
    status = vm.status
    if is_own:
        is_active = report.power in RUNNING_POWERS
        status = replace(status, power_seen=report.power if is_active else ObservedPower.STOPPED)
    elif is_sign:
        others = sorted((*others, transaction.node(node_id)), key=lambda node: node.name)
    if is_own and report.power in RUNNING_POWERS and not report.departed and not others:
        status = _back_on(transaction.node(node_id), status, report)
        transaction.event("vm.located", vm.id, by, tenant=vm.tenant, node=node_id)
    else:
        status = _held(transaction, replace(vm, status=status), others, by)
    if status != vm.status:
        put_vm(transaction, replace(vm, status=status))
    return transaction.vm(vm.id)


class LocateVm(Struct, frozen=True, kw_only=True, tag="locate_vm"):
    """Records a person's word that a displaced VM is on a node and nowhere else. Returns its id.

    The VM gets a new generation there. If its guest runs on that node, the agent revokes that
    permit and the guest's own attempt continues; otherwise the VM is stopped. No disk is deleted.
    For a VM with a ``data_hold``, the word is that its recorded disks have the data to keep.
    Raises NotFound, StateConflict, UpgradeUnfinished.
    """

    vm_id: str
    node_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "vm locate")
        vm, node = transaction.vm(self.vm_id), transaction.node(self.node_id)
        if data_hold(vm) and not is_displaced(vm):
            return self._record(transaction, _with_confirmed_data(vm, node))
        self._check(transaction, vm, node)
        runs = node in _other_nodes(transaction, vm)
        attempt = Attempt(
            generation=vm.status.generation + 1,
            node=node.id,
            boot_id=node.boot_id,
            state=AttemptState.PERMITTED if runs else AttemptState.ENDED,
            permitted_at=transaction.now,
            arrived=runs,
        )
        status = replace(
            _moved_to(transaction, vm, node),
            generation=attempt.generation,
            attempt=attempt,
            unproven=None,
            fault=None,
            crashes=0,
            not_before=None,
        )
        located = Condition(type=ON_ITS_NODE, status=True, reason="located", since=transaction.now)
        status, power = with_condition(status, located), Power.STOPPED
        if runs:
            placed = Condition(type=PLACED, status=True, since=transaction.now)
            status = with_condition(status, placed)
            power = Power.PAUSED if vm.spec.power is Power.PAUSED else Power.RUNNING
        spec = replace(vm.spec, power=power)
        return self._record(transaction, replace(vm, status=status, spec=spec))

    def _record(self, transaction: Transaction, vm: Vm) -> str:
        transaction.audit("vm.locate", vm.id, self.by, tenant=vm.tenant)
        transaction.event("vm.located", vm.id, self.by, tenant=vm.tenant, node=self.node_id)
        put_vm(transaction, vm)
        return vm.id

    def _check(self, transaction: Transaction, vm: Vm, node: Node) -> None:
        if not is_displaced(vm):
            raise StateConflict(
                f"the node of {vm.name!r} is already known: no other tool has migrated it"
            )
        if (claim := vm.status.migration) is not None:
            raise StateConflict(
                f"{claim.operation} is about to migrate {vm.name!r}: cancel it first (novacron op "
                f"cancel {claim.operation})"
            )
        others = _other_nodes(transaction, vm)
        if node.id != vm.status.node and node.unreachable_since is not None and not node.is_off:
            raise StateConflict(
                f"node {node.name!r} is unreachable, so it is unknown whether {vm.name!r} is "
                "running there: wait until the node is online"
            )
        if vm.adoption is not None and node.id != vm.status.node and node not in others:
            raise StateConflict(
                f"{vm.name!r} was adopted, and only its own node is known to have its definition: "
                f"start its domain on {node.name!r} first (virsh start), or specify its own node"
            )
        active = [each.name for each in others if each.id != node.id]
        own = transaction.find(Node, vm.status.node or "")
        if own is not None and not own.is_off and vm.status.power_seen in RUNNING_POWERS:
            active.append(own.name)
        if active:
            raise StateConflict(
                f"the domain of {vm.name!r} was last seen running or paused on "
                f"{' and '.join(active)}: wait until its migration has finished, then keep only "
                "the guest with the newest data (virsh destroy, virsh resume); if one of these "
                "nodes is off, confirm that (novacron node confirm-off)"
            )


def _after_locate(transaction: Transaction, vm: Vm, report: VmReport) -> Vm:
    """Let a guest run on that its node had not reported yet when its VM was located there."""
    runs = report.power in RUNNING_POWERS
    if condition(vm, ON_ITS_NODE) is None or vm.status.unproven is not None:
        return vm
    if not runs and report.generation != attempt_generation(vm):
        return vm
    is_stopped = vm.spec.power is Power.STOPPED
    spec = replace(vm.spec, power=Power.RUNNING) if runs and is_stopped else vm.spec
    put_vm(transaction, replace(vm, spec=spec, status=without_condition(vm.status, ON_ITS_NODE)))
    return transaction.vm(vm.id)


def _has_guest(vm: Vm, report: VmReport) -> bool:
    """A paused domain of another generation is what an earlier migration has left behind."""
    is_current = report.generation == attempt_generation(vm)
    return report.power is ObservedPower.RUNNING or (is_current and report.power in RUNNING_POWERS)


def _is_unexplained(transaction: Transaction, vm: Vm, node_id: str, report: VmReport) -> bool:
    """Return whether neither a restore nor a migration of NovaCron's own accounts for a report."""
    if vm.status.unproven or is_moving(vm) or is_watched(vm) or is_deleted(vm):
        return False
    if is_of_before_restore(transaction, report):
        return False
    is_current = report.generation == attempt_generation(vm)
    if node_id == vm.status.node:
        return is_current and report.migration is None
    is_late = must_tell(transaction.cluster(), transaction.node(node_id))
    return not is_late and (is_current or node_id not in nodes_of(vm))


def _other_nodes(transaction: Transaction, vm: Vm) -> list[Node]:
    """Return the nodes beside its own whose last report says that they have a VM's guest."""
    ids = () if vm.status.unproven is None else vm.status.unproven.nodes
    nodes = (transaction.find(Node, each) for each in ids if each != vm.status.node)
    return [node for node in nodes if node is not None and not node.is_off]


def _held(transaction: Transaction, vm: Vm, others: list[Node], by: Author) -> VmStatus:
    own = transaction.find(Node, vm.status.node or "")
    home = "its node" if own is None else own.name
    names = " and ".join(node.name for node in others)
    is_active = vm.status.power_seen in RUNNING_POWERS
    if not others and is_active:
        why = f"another tool has begun to migrate its guest from {home}, and the outcome is unknown"
    elif not others:
        why = f"another tool has migrated its guest away from {home}, and no other node reports it"
    elif is_active:
        why = f"its domain is active on {names} as well as on {home}: another tool has put it there"
    else:
        why = f"another tool has migrated its guest from {home} to {names}"
    known = condition(vm, ON_ITS_NODE) if is_displaced(vm) else None
    if known is None:
        transaction.event("vm.displaced", vm.id, by, tenant=vm.tenant, why=why)
    noted = Condition(
        type=ON_ITS_NODE,
        status=False,
        reason="migrated_by_other_tool",
        message=why,
        since=transaction.now if known is None else known.since,
    )
    nodes = tuple(node.id for node in (own, *others) if node is not None)
    status = replace(vm.status, unproven=Unproven(nodes=nodes, why=why), rests_on="")
    return status if noted == known and status == vm.status else with_condition(status, noted)


def _back_on(node: Node, status: VmStatus, report: VmReport) -> VmStatus:
    """Return the status of a VM whose guest runs on its own node alone, perhaps in a later boot."""
    attempt = status.attempt
    if attempt is not None and attempt.generation == report.generation:
        attempt = replace(attempt, boot_id=node.boot_id)
    return replace(without_condition(status, ON_ITS_NODE), unproven=None, attempt=attempt)


def _moved_to(transaction: Transaction, vm: Vm, node: Node) -> VmStatus:
    """Return a status that is bound to a node; the old one removes its domain, and no disk."""
    old = transaction.find(Node, vm.status.node or "")
    leftovers = tuple(leftover for leftover in vm.status.leftovers if leftover.node != node.id)
    status = replace(vm.status, node=node.id, leftovers=leftovers)
    if old is None or old.id == node.id:
        return status
    left = Leftover(node=old.id, generation=attempt_generation(vm), empty=old.is_off)
    return replace(with_log_on(status, old.id, node.id), leftovers=(*leftovers, left))


def _with_confirmed_data(vm: Vm, node: Node) -> Vm:
    if vm.status.node not in (None, node.id):
        raise StateConflict(
            f"the disks of {vm.name!r} are not on {node.name!r}: specify its own node (novacron vm "
            f"show {vm.name})"
        )
    return replace(vm, status=without_condition(vm.status, DATA_CONFIRMED))
