"""Serves placement rules, and answers for each node what an expression gives."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.commands.resources.placement_rules import AddPlacementRule, DeletePlacementRule
from controlplane.commands.upgrade import HARDWARE_LEVEL, TOPOLOGY_LEVEL, require_level
from controlplane.rules.facts import PLACEMENT
from controlplane.rules.lint import expression_faults
from controlplane.rules.masks import ruled_vm
from controlplane.rules.rule import CompiledRule
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.resources.named_resources import ResourceKind, item_after
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import find_vm, needs
from controlplane.services.spec.validation import name_faults
from shared.errors import FieldError, ValidationFailed
from shared.records.placement_rules import EXPRESSION_MAX, PlacementRule
from shared.text.names import Name, Reference

_CELL_FACT = re.compile(r"(?<![\w.])\.?cell\s*\.\s*(name|labels)\b")
ONE_LINE = r"^[^\x00-\x1f\x7f]*$"
ExpressionText = Annotated[str, Meta(min_length=1, max_length=EXPRESSION_MAX, pattern=ONE_LINE)]


class NewPlacementRule(Struct, frozen=True, kw_only=True):
    """A rule to add: a node can host a VM only if ``expression``, in CEL, is true for the pair.

    ``message`` tells users why a node was refused.
    """

    name: Name
    expression: ExpressionText
    message: Annotated[str, Meta(min_length=1, max_length=256, pattern=ONE_LINE)]


class PlacementRuleView(Struct, frozen=True, kw_only=True):
    """A node can host a VM only if ``expression``, in CEL, is true for the pair."""

    id: str
    name: str
    created_at: datetime
    expression: str
    message: str


class PlacementRuleList(Struct, frozen=True, kw_only=True):
    items: tuple[PlacementRuleView, ...]
    next_cursor: str | None
    revision: str


class ExpressionCheck(Struct, frozen=True, kw_only=True):
    """An expression to test against a VM, by id or name."""

    expression: ExpressionText
    vm: Reference


class NodeAnswer(Struct, frozen=True, kw_only=True):
    """Whether an expression is true for a node. An evaluation ``error`` rejects the node."""

    node: str
    node_name: str
    allows: bool
    error: str


class PlacementRuleAnswers(Struct, frozen=True, kw_only=True):
    """The result of an expression for a VM on each node, by node name."""

    vm: str
    vm_name: str
    nodes: tuple[NodeAnswer, ...]


@needs(write_permission(PlacementRule))
async def add_placement_rule(
    context: Context, principal: Principal, new: NewPlacementRule
) -> PlacementRuleView:
    """Add a placement rule and return it.

    Raises Forbidden, ValidationFailed, NameTaken, StateConflict, UpgradeUnfinished, and what
    committing raises.
    """
    require_level(context.state, HARDWARE_LEVEL, "placement rules")
    faults = (*name_faults(new.name), *await _expression_faults(context, new.expression))
    if faults:
        raise ValidationFailed(faults)
    if _CELL_FACT.search(new.expression):
        # A replica of the previous release could not compile it, and would refuse every node.
        require_level(context.state, TOPOLOGY_LEVEL, "cell.name and cell.labels in placement rules")
    rule = PlacementRule(
        id="",
        name=new.name,
        created_at=context.clock.now(),
        expression=new.expression,
        message=new.message,
    )
    rule_id = await context.execute(AddPlacementRule(rule=rule, by=principal.author))
    return item_after(context, PLACEMENT_RULES, rule_id)


@needs(write_permission(PlacementRule))
async def check_expression(
    context: Context, principal: Principal, check: ExpressionCheck
) -> PlacementRuleAnswers:
    """Return what an expression gives for a VM on each node, without adding a rule.

    Raises Forbidden, NotFound, ValidationFailed.
    """
    vm = find_vm(context, principal, check.vm).record
    if faults := await _expression_faults(context, check.expression):
        raise ValidationFailed(faults)
    seen = ruled_vm(context.state, vm)
    nodes = [stored.record for stored in context.state.nodes.values()]

    def answers() -> tuple[NodeAnswer, ...]:
        record = PlacementRule(
            id="", name="", created_at=vm.created_at, expression=check.expression, message=""
        )
        rule = CompiledRule(record)
        of_vm = rule.of_vm(seen)
        found = []
        for node in sorted(nodes, key=lambda node: node.name):
            if node.inventory is None:
                fault: str | None = "the node has not reported its resources yet"
            else:
                fault = rule.fault(of_vm, rule.of_node(node))
            found.append(
                NodeAnswer(
                    node=node.id, node_name=node.name, allows=fault is None, error=fault or ""
                )
            )
        return tuple(found)

    return PlacementRuleAnswers(vm=vm.id, vm_name=vm.name, nodes=await context.offload(answers))


async def _expression_faults(context: Context, text: str) -> tuple[FieldError, ...]:
    return await context.offload(lambda: expression_faults(text, PLACEMENT, "/expression"))


PLACEMENT_RULES = ResourceKind(
    record=PlacementRule,
    item=PlacementRuleView,
    listing=PlacementRuleList,
    view=lambda _, stored: view_from(PlacementRuleView, stored.record),
    delete=lambda rule_id, by: DeletePlacementRule(rule_id=rule_id, by=by),
    deletes="Delete a placement rule",
    create=add_placement_rule,
    creates="Add a placement rule: a condition on which nodes can host which VMs",
)
