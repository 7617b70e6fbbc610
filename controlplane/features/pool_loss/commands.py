"""Records a node's loss of shared pools, and the effects of the saga that fences it."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.cluster import StepDown
from controlplane.commands.node.fencing import FENCE_DEADLINE, WRONG_MACHINE
from controlplane.commands.node.nodes import put_cordon
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.features.pool_loss import rules
from shared.derived.problems import problem
from shared.errors import StateConflict
from shared.journals.fencing import RESET_FOR_A_POOL, Hold, PoolFenceJournal, PoolLoss
from shared.model import Node, Operation, StepState
from shared.records.pools import Pool

POOL_FENCE = "node.pool_fence"
LEADER = Author("leader")
CORDON_REASON = "it has lost access to a shared pool. Repair that, then uncordon it"
RETRY_AFTER = timedelta(minutes=10)


class RecordPoolLoss(Struct, frozen=True, kw_only=True):
    """``readers`` has each lost pool with a node that has just read its marker; empty if none."""

    node_id: str
    readers: dict[str, str]

    def decide(self, transaction: Transaction) -> None:
        require_level(transaction, REVIEW_LEVEL, "the report of a lost pool")
        node, now = transaction.node(self.node_id), transaction.now
        loss = node.pool_loss or PoolLoss(pools={}, next_try=now)
        vms = list(transaction.vms_on(node.id))
        pools = {
            pool: (loss.pools.get(pool) or now) if reader else None
            for pool, reader in self.readers.items()
        }
        for pool, reader in self.readers.items():
            if reader and not loss.pools.get(pool):
                lost = rules.describe([pool], rules.affected(vms, node, [pool]))
                transaction.event(
                    "node.pool_lost",
                    node.id,
                    LEADER,
                    name=node.name,
                    pool=pool,
                    reason=f"{reader} can still read {lost}",
                )
        hold = None if loss.hold == rules.NO_READER else loss.hold
        fencing = [p.name for p in transaction.all_of(Pool) if p.fences and p.name in pools]
        if not any(map(pools.get, fencing)):
            hold = rules.NO_READER if rules.affected(vms, node, fencing) else None
        _put(transaction, node, replace(loss, pools=pools, hold=hold) if pools else None)


class OpenPoolFence(Struct, frozen=True, kw_only=True):
    node_id: str
    steps: tuple[str, ...]
    no_return: frozenset[str]

    def decide(self, transaction: Transaction) -> None:
        node = transaction.node(self.node_id)
        is_open = any(op.kind == POOL_FENCE for op in transaction.operations_on(node.id))
        if is_open or node.pool_loss is None or node.pool_loss.next_try is None:
            return
        if node.cordon_reason.startswith(RESET_FOR_A_POOL):
            retry = transaction.now + RETRY_AFTER
            _change_loss(transaction, node.id, hold=rules.WAS_RESET, next_try=retry)
            return
        _change_loss(transaction, node.id, next_try=None)
        operation = new_saga(
            transaction,
            POOL_FENCE,
            target=node.id,
            tenant=transaction.tenant_of_cell(),
            steps=self.steps,
            no_return=self.no_return,
            by=LEADER,
            within=FENCE_DEADLINE,
            journal=PoolFenceJournal(boot_id=node.boot_id),
        )
        open_saga(transaction, operation)


def _put(transaction: Transaction, node: Node, loss: PoolLoss | None) -> None:
    """Write a node's loss; an event names each new reason that waits for a person."""
    hold, before = loss and loss.hold, node.pool_loss and node.pool_loss.hold
    if hold and hold.for_person and not (before and before.code == hold.code):
        transaction.event(
            "node.not_switched_off", node.id, LEADER, name=node.name, code=hold.code, why=hold.why
        )
    if loss != node.pool_loss:
        transaction.put(replace(node, pool_loss=loss, updated_at=transaction.now))


def _change_loss(transaction: Transaction, node_id: str, **changes: Any) -> None:
    if (node := transaction.find(Node, node_id)) is not None and node.pool_loss is not None:
        _put(transaction, node, replace(node.pool_loss, **changes))


def journal_of(operation: Operation) -> PoolFenceJournal:
    assert isinstance(operation.saga, PoolFenceJournal), "the journal of a pool's fencing"
    return operation.saga


def _with(operation: Operation, **changes: Any) -> Operation:
    return replace(operation, saga=replace(journal_of(operation), **changes))


def has_turn(operation: Operation) -> bool:
    """Return whether an operation has cordoned a node in order to fence it."""
    is_begun = operation.kind == POOL_FENCE and operation.steps[0].state is StepState.DONE
    return is_begun and not journal_of(operation).is_over


# Effects.


def note_hold(hold: Hold) -> Effect:
    def effect(transaction: Transaction, operation: Operation) -> Operation:
        _change_loss(transaction, operation.target, hold=hold)
        return replace(operation, notes=(hold.why,))

    return effect


def step_down(replica: str) -> Effect:
    def effect(transaction: Transaction, operation: Operation) -> Operation:
        StepDown(term=str(transaction.term), leader=replica, by=LEADER).decide(transaction)
        return _with(operation, has_stepped_down=True)

    return effect


def cordon(transaction: Transaction, operation: Operation) -> Operation:
    """Take the cluster's one turn, and cordon the node. Raises StateConflict."""
    if any(map(has_turn, transaction.all_of(Operation))):
        raise StateConflict("another node is being fenced")
    _change_loss(transaction, operation.target, hold=None)
    if not (node := transaction.node(operation.target)).cordoned:
        put_cordon(transaction, node, LEADER, cordoned=True, reason=CORDON_REASON)
    return replace(_with(operation, cordoned=not node.cordoned), notes=())


def uncordon(transaction: Transaction, operation: Operation) -> Operation:
    """Lift this operation's cordon, unless a reset has begun, or a person relies on it."""
    node = transaction.find(Node, operation.target)
    if node is None or not journal_of(operation).cordoned or journal_of(operation).resets:
        return operation
    is_alone = len(transaction.operations_on(node.id)) == 1
    if node.cordon_reason == CORDON_REASON and is_alone and not node.hands_off:
        put_cordon(transaction, node, LEADER, cordoned=False, reason="")
    return operation


def migrate(requests: Mapping[str, RequestMigration]) -> Effect:
    """Request migrations by VM. A refusal counts as a try."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        tries = dict(journal_of(operation).tries)
        for vm_id, request in requests.items():
            tries[vm_id] = tries.get(vm_id, 0) + 1
            savepoint = transaction.savepoint()
            try:
                request.decide(transaction)
            except StateConflict:
                transaction.rollback(savepoint)
        return _with(operation, tries=tries)

    return effect


def begin_reset(seen: Node, pools: list[str], *, by_device: bool) -> Effect:
    """Record an attempt before it is made. Raises StateConflict if the checks are out of date."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        node, journal = transaction.node(seen.id), journal_of(operation)
        vms = list(transaction.vms_on(node.id))
        stalled = rules.affected(vms, node, pools)
        guests = [vm for vm in vms if vm.status.migration or rules.has_guest_on(vm, node)]
        if node != seen or not node.cordoned or len(guests) != len(stalled):
            raise StateConflict(f"{node.name!r} has changed since it was checked")
        means = "power devices" if by_device else "watchdog"
        reason = f"its {means} will reset it: it has lost {rules.describe(pools, stalled)}"
        transaction.event("node.pool_fencing", node.id, LEADER, name=node.name, reason=reason)
        if not node.cordon_reason.startswith(RESET_FOR_A_POOL):
            put_cordon(transaction, node, LEADER, cordoned=True, reason=RESET_FOR_A_POOL)
        return _with(
            operation,
            resets=journal.resets + 1,
            term=journal.term or str(transaction.term),
            by_device=journal.by_device or by_device,
        )

    return effect


def note_fault(fault: str) -> Effect:
    def effect(transaction: Transaction, operation: Operation) -> Operation:
        node = transaction.node(operation.target)
        transaction.event("node.power_failed", node.id, LEADER, name=node.name, why=fault)
        return _with(operation, fault=fault)

    return effect


def wrong_machine(transaction: Transaction, operation: Operation) -> Operation:
    hold = Hold(code="reset_failed", why=WRONG_MACHINE, for_person=True)
    return give_up(hold)(transaction, _with(operation, fault=WRONG_MACHINE))


def distrust_devices(transaction: Transaction, operation: Operation) -> Operation:
    """Forbid all fencing of a node whose devices may control another machine."""
    if (node := transaction.find(Node, operation.target)) is not None and node.power is not None:
        node = replace(node, power=replace(node.power, proven_at=None))
        put_cordon(transaction, node, LEADER, cordoned=True, reason=WRONG_MACHINE, hands_off=True)
    return operation


def give_up(hold: Hold) -> Effect:
    """End without a reset. After an attempt, nothing tries again: it may hit another machine."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        pause = RETRY_AFTER if hold.for_person else timedelta()
        next_try = None if journal_of(operation).resets else transaction.now + pause
        uncordon(transaction, operation)
        _change_loss(transaction, operation.target, next_try=next_try)
        if hold.for_person:
            _change_loss(transaction, operation.target, hold=hold)
        error = problem("not_switched_off", hold.why) if hold.for_person else None
        notes = (f"the node was not fenced: {hold.why}",)
        return replace(_with(operation, is_over=True), error=error, notes=notes)

    return effect
