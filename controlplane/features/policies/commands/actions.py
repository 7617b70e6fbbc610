"""Takes the action of an event rule for one event, within the safety limits.

The action, the rule's position in history and its count of actions are one transaction. So an
action happens once, and the limits hold, whichever leader reads the event.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.drains import DRAIN
from controlplane.commands.node.nodes import put_cordon
from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.quotas import check_quotas
from controlplane.commands.restored import is_recovering
from controlplane.commands.transaction import Author, Command, Transaction
from shared.derived.maintenance import is_shut_down
from shared.errors import Conflict, FieldErrors, NotFound, StateConflict
from shared.model import Node, NodeState, Operation, OperationState
from shared.records.alerts import Alert
from shared.records.history_entries import Event
from shared.records.policies import (
    ACTIONS_PER_HOUR,
    EventRule,
    RuleAction,
    RuleLogEntry,
    RuleOutcome,
    RuleState,
)

CORDON = "node.cordon"
# Begins the name of a rule as an author; no account's name has a space.
AUTHOR = "event rule "
WINDOW = timedelta(hours=1)
EVENT_AGE_MAX = timedelta(minutes=10)
LOG_MAX = 30
_DETAIL_CHARS_MAX = 300


def author_of(rule: EventRule, event: Event) -> Author:
    subject = event.data.get("rule") or event.name
    return Author(AUTHOR + rule.name, cause=f"event {event.kind} {subject}".rstrip())


def cordon_reason(by: Author) -> str:
    return f"{by.principal}: {by.cause}"


def usable_nodes(records: RecordView) -> frozenset[str]:
    nodes = records.nodes()
    return frozenset(n.id for n in nodes if n.state is NodeState.READY and not n.cordoned)


class Reaction(Struct, frozen=True, kw_only=True):
    """What a rule would do to an object, or the ``obstacle`` to that.

    ``command`` begins the operation of every action but a cordon. ``usable`` are the nodes with
    which the spare capacity was checked.
    """

    object: str = ""
    object_name: str = ""
    obstacle: str = ""
    command: Command[str] | None = None
    usable: frozenset[str] | None = None


class React(Struct, frozen=True, kw_only=True):
    """Does nothing for an event that the rule has handled. Raises StateConflict if the nodes have
    changed since the reaction was planned.
    """

    rule_id: str
    event: Event
    reaction: Reaction

    def decide(self, transaction: Transaction) -> None:
        rule, reaction, now = (
            transaction.find(EventRule, self.rule_id),
            self.reaction,
            transaction.now,
        )
        if rule is None or not is_due(rule, self.event, now):
            return
        if reaction.usable not in (None, usable_nodes(transaction)):
            raise StateConflict("the nodes have changed since the spare capacity was checked")
        recent, by, operation_id = _recent(rule, now), author_of(rule, self.event), ""
        why = obstacle_of(transaction, rule, reaction.object, now) or reaction.obstacle
        if not why and _is_over(transaction, self.event):
            why = "the alert has been resolved since"
        if not why:
            savepoint = transaction.savepoint()
            try:
                operation_id = self._act(transaction, rule, by)
                check_quotas(transaction, savepoint)
            except (Conflict, NotFound, FieldErrors) as refusal:
                why = str(refusal)
            if why or rule.state is not RuleState.ENABLED or len(recent) >= ACTIONS_PER_HOUR:
                transaction.rollback(savepoint)
                operation_id = ""
        if not why and len(recent) >= ACTIONS_PER_HOUR:
            why = f"the rule has reached its limit of {ACTIONS_PER_HOUR} actions an hour"
            if rule.state is RuleState.ENABLED:
                rule = replace(rule, state=RuleState.DISABLED, updated_at=now)
                transaction.event("event_rule.disabled", rule.id, by, name=rule.name, detail=why)
        if not why:
            recent[reaction.object] = now
        log = self._logged(transaction, rule, why[:_DETAIL_CHARS_MAX], operation_id)
        status = replace(rule.status, position=self.event.seq, recent=recent, log=log)
        transaction.put(replace(rule, status=status))

    def _act(self, transaction: Transaction, rule: EventRule, by: Author) -> str:
        """Return the id of the action's operation."""
        command, target = self.reaction.command, self.reaction.object
        if rule.action.is_on_node and not _has_rules_cordon(node := transaction.node(target)):
            # Also for a drain, which would cordon later, or keep a person's reason: the next event
            # must count this node.
            earlier = f" (before: {node.cordon_reason})" if node.cordon_reason else ""
            put_cordon(transaction, node, by, cordoned=True, reason=cordon_reason(by) + earlier)
            transaction.audit("node.cordoned", node.id, by)
        if command is not None:
            return command.decide(transaction)
        operation = Operation(
            id=transaction.new_id("op"),
            kind=CORDON,
            target=target,
            tenant=transaction.tenant_of_cell(),
            state=OperationState.SUCCEEDED,
            by=by.principal,
            created_at=transaction.now,
            updated_at=transaction.now,
            deadline_at=transaction.now,
            notes=(by.cause,),
        )
        transaction.finish(operation)
        return operation.id

    def _logged(
        self, transaction: Transaction, rule: EventRule, why: str, operation_id: str
    ) -> tuple[RuleLogEntry, ...]:
        """Return the rule's log with this reaction, and add its event; not for a repeated skip."""
        done = RuleOutcome.ACTED if operation_id else RuleOutcome.WOULD_ACT
        entry = RuleLogEntry(
            at=transaction.now,
            event=self.event.kind,
            object=self.reaction.object,
            object_name=self.reaction.object_name,
            outcome=RuleOutcome.SKIPPED if why else done,
            detail=why,
            operation=operation_id,
        )
        log = rule.status.log
        same = (old for old in log if (old.object, old.detail) == (entry.object, why))
        if why and any(abs(entry.at - old.at) < WINDOW for old in same):
            return log
        # A storm may concern thousands of VMs, but few nodes.
        if not why or transaction.find(Node, entry.object) is not None:
            detail = f"{rule.action} {entry.object_name}{why and ': '}{why}"
            by = author_of(rule, self.event)
            transaction.event(
                f"event_rule.{entry.outcome.value}", rule.id, by, name=rule.name, detail=detail
            )
        return (*log, entry)[-LOG_MAX:]


def _is_over(records: RecordView, event: Event) -> bool:
    if event.kind != "alert.fired":
        return False
    alert = records.find(Alert, event.object)
    return alert is None or alert.resolved_at is not None


def _recent(rule: EventRule, now: datetime) -> dict[str, datetime]:
    return {key: at for key, at in rule.status.recent.items() if abs(now - at) < WINDOW}


def obstacle_of(records: RecordView, rule: EventRule, object_id: str, now: datetime) -> str:
    """Return why a rule must leave an object alone, as far as the records say."""
    cluster, node = records.cluster(), records.find(Node, object_id)
    if cluster is None or is_recovering(cluster):
        return "the cluster is recovering from a restore"
    if is_shut_down(cluster):
        return "the cluster is shut down"
    if object_id in _recent(rule, now):
        return "the rule has already acted on it within the last hour"
    if node is None:
        return ""
    if node.maintenance is not None:
        return "it is being updated"
    if node.hands_off:
        return "somebody is working on it (cordon with --hands-off)"
    if any(operation.kind == DRAIN for operation in records.operations_on(node.id)):
        return "it is already being drained"
    if node.cordoned and rule.action is RuleAction.CORDON:
        return "it is already cordoned"
    held = sorted(other.name for other in cordoned_by_rules(records) if other.id != node.id)
    if len(held) >= cluster.event_rules.cordoned_max:
        names = ", ".join(held) or "none"
        return f"event_rules.cordoned_max is reached (cordoned by rules: {names})"
    return ""


def is_due(rule: EventRule, event: Event, now: datetime) -> bool:
    """Return whether a rule has yet to handle an event, and still may."""
    is_active = rule.state in (RuleState.LOGGING, RuleState.ENABLED)
    return is_active and event.seq > rule.status.position and now - event.at <= EVENT_AGE_MAX


def cordoned_by_rules(records: RecordView) -> list[Node]:
    """Return the nodes that rules keep cordoned, or are draining.

    A person takes a cordon over with another reason.
    """

    def is_drained_by_rule(node: Node) -> bool:
        operations = records.operations_on(node.id)
        return any(op.kind == DRAIN and op.by.startswith(AUTHOR) for op in operations)

    cordoned = (node for node in records.nodes() if node.cordoned)
    return [node for node in cordoned if _has_rules_cordon(node) or is_drained_by_rule(node)]


def _has_rules_cordon(node: Node) -> bool:
    # Before 0.8 a cordon had no author, but a rule's reason began with its name.
    return (node.cordoned_by or node.cordon_reason).startswith(AUTHOR)


class AdvanceRules(Struct, frozen=True, kw_only=True):
    """Records that some rules had nothing to do for the events up to ``seq``."""

    rule_ids: tuple[str, ...]
    seq: int

    def decide(self, transaction: Transaction) -> None:
        for rule_id in self.rule_ids:
            rule = transaction.find(EventRule, rule_id)
            if rule is not None and rule.status.position < self.seq:
                transaction.put(replace(rule, status=replace(rule.status, position=self.seq)))
