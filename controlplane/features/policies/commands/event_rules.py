"""Creates, changes and deletes event rules. A rule never acts on events from before a change."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import change_named, delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.features.policies.commands.admission_rules import (
    check_facts_level,
    check_room_for_rule,
)
from shared.records.policies import EventRule, EventRuleStatus, RuleState


class CreateEventRule(Struct, frozen=True, kw_only=True, tag="create_event_rule"):
    """Returns the rule's id. Raises NameTaken, StateConflict, UpgradeUnfinished."""

    rule: EventRule
    by: Author

    def decide(self, transaction: Transaction) -> str:
        check_room_for_rule(transaction, EventRule)
        check_facts_level(transaction, self.rule.condition)
        status = EventRuleStatus(position=transaction.last_seq())
        return make_named(transaction, replace(self.rule, status=status), self.by)


class ChangeEventRule(Struct, frozen=True, kw_only=True, tag="change_event_rule"):
    """Returns the rule's id; None keeps a value. Raises NotFound.

    A new state starts the count of actions over, so that logged ones hold up no real one.
    """

    rule_id: str
    on: tuple[str, ...] | None = None
    condition: str | None = None
    state: RuleState | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        before = transaction.resource(EventRule, self.rule_id)
        rule = replace(
            before,
            on=self.on or before.on,
            condition=self.condition or before.condition,
            state=self.state or before.state,
        )
        check_facts_level(transaction, rule.condition)
        if rule != before:
            recent = before.status.recent if rule.state is before.state else {}
            status = replace(before.status, position=transaction.last_seq(), recent=recent)
            rule = replace(rule, status=status)
        return change_named(transaction, "event_rule", rule, self.by)


class DeleteEventRule(Struct, frozen=True, kw_only=True, tag="delete_event_rule"):
    rule_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        return delete_named(transaction, transaction.resource(EventRule, self.rule_id), self.by)
