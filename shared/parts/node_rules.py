"""Defines a VM's rules on the labels of its node."""

from __future__ import annotations

import re
from typing import Annotated

from msgspec import Meta, Struct

from shared.text.names import Labels, LabelValue, Name
from shared.text.open_enum import OpenEnum

_WHOLE_NUMBER = re.compile(r"-?[0-9]+\Z")


class LabelOperator(OpenEnum):
    """How a rule compares a node's label with its values."""

    IN = "in"
    NOT_IN = "not-in"
    EXISTS = "exists"
    MISSING = "missing"
    GREATER = "greater"
    LESS = "less"
    UNKNOWN = "unknown"


class NodeRule(Struct, frozen=True, kw_only=True, gc=False):
    """A condition on one label of the node. ``in`` and ``not-in`` have at least one value,
    ``greater`` and ``less`` one whole number, and the others none. A node without the label meets
    only ``not-in`` and ``missing``.
    """

    label: Name
    operator: LabelOperator
    values: Annotated[tuple[LabelValue, ...], Meta(max_length=32)] = ()


_COMPARISONS = (LabelOperator.GREATER, LabelOperator.LESS)


def whole_number(text: str) -> int | None:
    """Return the number that a label's value is; None if it is none."""
    return int(text) if _WHOLE_NUMBER.match(text) else None


def values_fault(rule: NodeRule) -> str | None:
    """Return what is wrong with a rule's values."""
    operator, count = rule.operator, len(rule.values)
    if operator in (LabelOperator.IN, LabelOperator.NOT_IN) and not count:
        return f"the operator {operator} needs at least one value"
    if operator in (LabelOperator.EXISTS, LabelOperator.MISSING) and count:
        return f"the operator {operator} takes no values"
    if operator in _COMPARISONS and (count != 1 or whole_number(rule.values[0]) is None):
        return f"the operator {operator} needs exactly one value, a whole number"
    return None


def refusal(rule: NodeRule, labels: Labels) -> str | None:
    """Return why a node with these labels does not meet a rule; None if it does."""
    found = labels.get(rule.label)
    if _is_met(rule, found):
        return None
    if found is None:
        return f"the node has no label {rule.label}, but the VM needs {selector(rule)}"
    is_number = rule.operator not in _COMPARISONS or whole_number(found) is not None
    nature = "" if is_number else ", which is not a whole number"
    return f"the node has the label {rule.label}={found}{nature}, but the VM needs {selector(rule)}"


def _is_met(rule: NodeRule, found: str | None) -> bool:
    match rule.operator:
        case LabelOperator.IN:
            return found in rule.values
        case LabelOperator.NOT_IN:
            return found not in rule.values
        case LabelOperator.EXISTS:
            return found is not None
        case LabelOperator.MISSING:
            return found is None
    number = None if found is None else whole_number(found)
    limit = whole_number(rule.values[0]) if rule.values else None
    if number is None or limit is None:
        return False
    if rule.operator is LabelOperator.GREATER:
        return number > limit
    return rule.operator is LabelOperator.LESS and number < limit


def selector(rule: NodeRule) -> str:
    """Return a rule as Kubernetes writes it, and the option ``--node-rule`` takes it."""
    values = ",".join(rule.values)
    match rule.operator:
        case LabelOperator.IN:
            return f"{rule.label} in ({values})"
        case LabelOperator.NOT_IN:
            return f"{rule.label} notin ({values})"
        case LabelOperator.EXISTS:
            return rule.label
        case LabelOperator.MISSING:
            return f"!{rule.label}"
        case LabelOperator.GREATER:
            return f"{rule.label}>{values}"
        case LabelOperator.LESS:
            return f"{rule.label}<{values}"
    return f"{rule.label} with an operator that this release does not know"
