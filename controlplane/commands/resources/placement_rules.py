"""Adds and deletes placement rules. VMs keep the places that they have."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from shared.errors import StateConflict
from shared.records.placement_rules import RULES_MAX, PlacementRule


class AddPlacementRule(Struct, frozen=True, kw_only=True, tag="add_placement_rule"):
    """Returns the rule's id. Raises NameTaken, StateConflict, UpgradeUnfinished.

    ``rule`` is complete except for its id and its time.
    """

    rule: PlacementRule
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "placement rules")
        if sum(1 for _ in transaction.all_of(PlacementRule)) >= RULES_MAX:
            raise StateConflict(
                f"the limit of {RULES_MAX} placement rules is reached: delete one, or combine two "
                "with &&"
            )
        return make_named(transaction, self.rule, self.by)


class DeletePlacementRule(Struct, frozen=True, kw_only=True, tag="delete_placement_rule"):
    """Returns the rule's id. Raises NotFound."""

    rule_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        rule = transaction.resource(PlacementRule, self.rule_id)
        return delete_named(transaction, rule, self.by)
