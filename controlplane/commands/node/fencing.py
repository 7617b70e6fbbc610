"""Writes the changes of the saga that fences an unreachable node, and an agent's clean stop.

The functions below the commands are effects of the steps in ``controlplane/sagas/fence.py``.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.node_off import record_off
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level, require_level
from controlplane.power.agents import off_limit_s
from shared.derived.maintenance import is_under_update
from shared.errors import StateConflict
from shared.journals.fencing import FenceJournal, Hold
from shared.model import Node, NodeState, Operation
from shared.parts.node_power import OffProof

FENCE = "node.fence"
# A machine may live for long without its agent. After this time the saga begins again.
FENCE_DEADLINE = timedelta(days=30)
# The power devices have at least this long to report "off". A new leader waits as long for the
# attempts of the one before it.
OFF_LIMIT = timedelta(seconds=120)
WAS_RESET = "its watchdog has reset the node"
WRONG_MACHINE = (
    "its power devices report it as off, but its agent is connected: they may have powered off "
    "another machine. Check them"
)


class OpenFence(Struct, frozen=True, kw_only=True):
    """Opens the saga for an unreachable node with power devices, if none is open. Returns its id.

    Raises NotFound; StateConflict when the node has returned, or has no devices any more.
    """

    node_id: str
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        node = transaction.node(self.node_id)
        known = _open_on(transaction, node)
        return known.id if known is not None else _begin(transaction, node, self, asked=False)


class RequestFence(Struct, frozen=True, kw_only=True, tag="request_fence"):
    """Fences an unreachable node on an operator's request, bypassing the false-alarm rules.

    Returns the id of the operation: that of the saga in progress, if there is one. Raises NotFound,
    StateConflict, UpgradeUnfinished.
    """

    node_id: str
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        node = transaction.node(self.node_id)
        known = _open_on(transaction, node)
        if known is not None and known.undoing:
            raise StateConflict(f"{known.id} is being cancelled: try again in a few seconds")
        if known is not None and journal_of(known).asked:
            return known.id
        if is_under_update(node):
            raise StateConflict(
                f"node {node.name!r} is being updated, and runs no guest, so it is not fenced. If "
                f"it is off for good, confirm that (novacron node confirm-off {node.name})"
            )
        if node.hands_off:
            raise StateConflict(
                f"node {node.name!r} is cordoned with --hands-off, which prevents fencing: "
                f"uncordon it first (novacron node uncordon {node.name})"
            )
        transaction.audit("node.fence", node.id, self.by)
        if known is None:
            return _begin(transaction, node, self, asked=True)
        _check(node)
        transaction.event("node.fence_requested", node.id, self.by, name=node.name)
        journal = replace(journal_of(known), asked=True, hold=None, fault="")
        transaction.put(
            replace(known, saga=journal, by=self.by.principal, updated_at=transaction.now)
        )
        return known.id


class RecordLeft(Struct, frozen=True, kw_only=True):
    """Records that a node's agent was stopped in order. Does nothing before the upgrade's end."""

    node_id: str

    def decide(self, transaction: Transaction) -> None:
        node = transaction.find(Node, self.node_id)
        if node is not None and has_level(transaction, HARDWARE_LEVEL):
            transaction.put(replace(node, left_at=transaction.now, updated_at=transaction.now))


def _begin(
    transaction: Transaction, node: Node, request: OpenFence | RequestFence, *, asked: bool
) -> str:
    require_level(transaction, HARDWARE_LEVEL, "fencing")
    _check(node)
    operation = new_saga(
        transaction,
        FENCE,
        target=node.id,
        tenant=transaction.tenant_of_cell(),
        steps=request.steps,
        no_return=request.no_return,
        by=request.by,
        within=FENCE_DEADLINE,
        journal=FenceJournal(asked=asked),
    )
    open_saga(transaction, operation)
    if asked:
        transaction.event("node.fence_requested", node.id, request.by, name=node.name)
    return operation.id


def _check(node: Node) -> None:
    """Raise StateConflict unless the node is unreachable and has power devices."""
    if node.is_off:
        raise StateConflict(f"node {node.name!r} is already off")
    if node.state is NodeState.READY:
        raise StateConflict(
            f"node {node.name!r} is connected, so it will not be fenced: to take it out of "
            f"service, drain it (novacron node drain {node.name})"
        )
    if node.power is not None and node.power.devices:
        return
    if node.watchdog is not None and node.watchdog.enabled:
        hold = node.watchdog.hold
        raise StateConflict(
            f"node {node.name!r} has no power devices, and its watchdog resets it only when it is "
            f"isolated: {hold.why if hold else f'see novacron node show {node.name}'}"
        )
    raise StateConflict(
        f"node {node.name!r} has no power devices: power it off manually, then confirm it "
        f"(novacron node confirm-off {node.name}). To add devices: novacron node power set"
    )


def _open_on(transaction: Transaction, node: Node) -> Operation | None:
    return next((op for op in transaction.operations_on(node.id) if op.kind == FENCE), None)


# Effects.


def note_hold(hold: Hold) -> Effect:
    """Record the rule that forbids it; an event names each one that waits for a person."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal = journal_of(operation)
        node = transaction.node(operation.target)
        is_new = journal.hold is None or journal.hold.code != hold.code
        if hold.for_person and is_new:
            transaction.event(
                "node.not_switched_off",
                node.id,
                Author(operation.by),
                name=node.name,
                code=hold.code,
                why=hold.why,
            )
        return replace(operation, saga=replace(journal, hold=hold))

    return effect


def begin_off(transaction: Transaction, operation: Operation) -> Operation:
    """Record an attempt to switch the node off, before its devices are asked.

    Raises StateConflict when the node has returned, or the attempt is forbidden by now.
    """
    journal, node = journal_of(operation), transaction.node(operation.target)
    _check(node)
    if node.hands_off:
        raise StateConflict(f"{node.name!r} is cordoned with --hands-off, which prevents fencing")
    if not journal.off_until:
        transaction.event(
            "node.switching_off",
            node.id,
            Author(operation.by),
            name=node.name,
        )
    before = last_attempt(journal)
    returned = before is not None and node.state_since > before
    return replace(
        operation,
        saga=replace(
            journal,
            hold=None,
            term=str(transaction.term),
            off_since=transaction.now,
            off_until=transaction.now + off_limit(node),
            switched=() if before is None else journal.switched,
            said_on=() if returned else journal.said_on,
            has_returned=returned or journal.has_returned,
            late_until=max(filter(None, (journal.off_until, journal.late_until)), default=None),
        ),
    )


def last_attempt(journal: FenceJournal) -> datetime | None:
    """Return when the last attempt to switch the node off began; None if there was none."""
    if journal.off_since is None and journal.off_until is not None:
        return journal.off_until - OFF_LIMIT
    return journal.off_since


def off_limit(node: Node) -> timedelta:
    """Return how long the power devices have to report "off", all groups together."""
    devices = () if node.power is None else node.power.devices
    return max(OFF_LIMIT, timedelta(seconds=off_limit_s(devices)))


def note_switched(devices: Collection[str]) -> Effect:
    """Record that devices have said "on" and are about to be asked for "off"."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal = journal_of(operation)
        said_on = tuple(sorted({*journal.said_on, *devices}))
        switched = journal.switched
        if switched is not None:
            switched = tuple(sorted({*switched, *devices}))
        return replace(operation, saga=replace(journal, switched=switched, said_on=said_on))

    return effect


def note_fault(fault: str) -> Effect:
    """Record why an attempt has failed; an event names each new reason."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal, node = journal_of(operation), transaction.node(operation.target)
        if journal.fault != fault:
            transaction.event(
                "node.power_failed", node.id, Author(operation.by), name=node.name, why=fault
            )
        return replace(operation, saga=replace(journal, fault=fault, term=""))

    return effect


def switched_off(boot_id: str) -> Effect:
    """Record that the devices have reported the node as off, which ends the boot ``boot_id``.

    Raises StateConflict when its agent has connected meanwhile: either just before the machine went
    off, or the devices belong to another one.
    """

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        node = transaction.node(operation.target)
        if node.is_off:
            return operation
        if node.state is NodeState.READY or node.boot_id != boot_id:
            raise StateConflict(
                f"{node.name!r} has connected although its devices report it as off"
            )
        record_off(transaction, node, OffProof.DEVICE, Author(operation.by))
        return operation

    return effect


def overtaken(transaction: Transaction, operation: Operation) -> Operation:
    """Record that the watchdog was faster than the last attempt, which may still take effect."""
    journal = journal_of(operation)
    journal = replace(journal, is_overtaken=True, hold=None, late_until=journal.off_until)
    return replace(operation, saga=journal, notes=(*operation.notes, WAS_RESET))


def switched_on(transaction: Transaction, operation: Operation) -> Operation:
    node = transaction.node(operation.target)
    transaction.event("node.switched_on", node.id, Author(operation.by), name=node.name)
    return operation


def stays_off(why: str) -> Effect:
    """Record why the node is not switched on again."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        node = transaction.node(operation.target)
        transaction.event("node.stays_off", node.id, Author(operation.by), name=node.name, why=why)
        return replace(operation, notes=(*operation.notes, f"it stays off: {why}"))

    return effect


def one_supply(why: str) -> Effect:
    """Record that a node that answers may run on a part of its power supplies."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        note = f"a power supply of the node may still be off; power it on manually: {why}"
        return replace(operation, notes=(*operation.notes, note))

    return effect


def nothing_left(why: str) -> Effect:
    """End the saga without switching anything: the next steps do nothing."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal = replace(journal_of(operation), over=why, hold=None)
        return replace(operation, saga=journal, notes=(*operation.notes, why))

    return effect


def journal_of(operation: Operation) -> FenceJournal:
    assert isinstance(operation.saga, FenceJournal), "a fencing's journal"
    return operation.saga
