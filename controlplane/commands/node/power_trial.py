"""Writes the changes of the saga that tests a node's power devices by switching the node off."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.power import note_answers
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from shared.derived.problems import named
from shared.errors import StateConflict
from shared.model import Node, NodeState, Operation
from shared.parts.node_power import PowerTestJournal

POWER_TEST = "node.power_test"
WATCHDOG_TEST = "node.watchdog_test"
# Each step has a shorter limit of its own.
TEST_DEADLINE = timedelta(hours=1)


class RequestPowerTest(Struct, frozen=True, kw_only=True, tag="request_power_test"):
    """Begins the test of a node's power devices. Returns the operation's id.

    A repeated request returns the test in progress. Raises NotFound, UpgradeUnfinished;
    StateConflict unless the node is connected, cordoned and empty, and has power devices.
    """

    node_id: str
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "testing power devices")
        node = transaction.node(self.node_id)
        if running := running_test(transaction, node, POWER_TEST):
            return running
        if why := reason_against(transaction, node):
            raise StateConflict(why)
        if node.state is not NodeState.READY:
            raise StateConflict(
                f"node {node.name!r} is not connected, so its power devices cannot be tested"
            )
        operation = new_saga(
            transaction,
            POWER_TEST,
            target=node.id,
            tenant=transaction.tenant_of_cell(),
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=TEST_DEADLINE,
            journal=PowerTestJournal(),
        )
        open_saga(transaction, operation)
        transaction.audit(POWER_TEST, node.id, self.by)
        transaction.event(
            "node.power_test_requested", node.id, self.by, name=node.name, operation=operation.id
        )
        return operation.id


def running_test(transaction: Transaction, node: Node, kind: str) -> str:
    """Return the id of the node's test of a kind, if any. Raises StateConflict for other work."""
    for in_progress in transaction.operations_on(node.id):
        if in_progress.kind == kind:
            return in_progress.id
        raise StateConflict(f"{in_progress.id} is still running on node {node.name!r}: wait for it")
    return ""


def reason_against(transaction: Transaction, node: Node) -> str:
    """Return why a node must not be switched off for a test; empty if it may."""
    if node.power is None:
        return (
            f"node {node.name!r} has no power devices: set them first (novacron node power set "
            f"{node.name})"
        )
    return reason_to_stay_on(transaction, node)


def reason_to_stay_on(transaction: Transaction, node: Node) -> str:
    """Return why no test may end the node's boot; empty if one may."""
    if node.maintenance is not None:
        return f"node {node.name!r} is being updated: wait until it is returned"
    if node.hands_off:
        return (
            f"node {node.name!r} is cordoned with --hands-off, which prevents fencing: uncordon "
            f"it first (novacron node uncordon {node.name}), and cordon it without --hands-off"
        )
    if not node.cordoned:
        return (
            f"node {node.name!r} still accepts new VMs: drain it first (novacron node drain "
            f"{node.name})"
        )
    if vms := [vm.name for vm in transaction.vms_on(node.id)]:
        return (
            f"node {node.name!r} still has {named('VMs', vms)}, which the test would kill: drain "
            f"it first (novacron node drain {node.name})"
        )
    if node.foreign_domains:
        return (
            f"node {node.name!r} runs {named('domains', list(node.foreign_domains))} that "
            "NovaCron does not manage: shut them down first"
        )
    return ""


def answered(power_states: Mapping[str, bool]) -> Effect:
    """Record what the node's devices have said before it is switched off, if it is connected."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        if transaction.node(operation.target).state is NodeState.READY:
            note_answers(transaction, operation.target, power_states, Author(operation.by))
        return operation

    return effect


def proven(transaction: Transaction, operation: Operation) -> Operation:
    """Record that the node's devices switch this node and no other."""
    node = transaction.node(operation.target)
    if node.power is None:
        return operation
    transaction.event("node.power_proven", node.id, Author(operation.by), name=node.name)
    power = replace(node.power, proven_at=transaction.now)
    transaction.put(replace(node, power=power, updated_at=transaction.now))
    return operation


def left_off(why: str) -> Effect:
    """Record that the node could not be switched on again."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        note = f"it is still off; power it on manually: {why}"
        return replace(operation, notes=(*operation.notes, note))

    return effect
