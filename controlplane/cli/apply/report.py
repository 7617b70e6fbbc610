"""Renders a plan field by field, as text or JSON, without secrets."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from controlplane.cli.apply.declarations import Declaration, dotted
from controlplane.cli.apply.plan import Action, Step
from sdk.objects import Difference, Fields
from sdk.objects.containers import ENV, SECRET
from sdk.objects.shapes import FieldPath, value_at

# A URL with a password, or with a query, which may be one.
_SECRET_URL = re.compile(r"://([^/\s]*:[^/\s]*@|\S*\?)")
_SIGNS = {Action.CREATE: "+", Action.UPDATE: "~", Action.REPLACE: "-/+", Action.NONE: "!"}


def plan_lines(steps: Sequence[Step]) -> Iterator[str]:
    for step in steps:
        if step.action is Action.NONE and not step.refusals:
            continue
        item = step.declaration
        yield f"{_SIGNS[step.action]} {item.title}"
        for change in _changes(step):
            old = "" if step.action is Action.CREATE else f"{_text(change['old'])} -> "
            reason = f"  ({change['reason']})" if change["reason"] else ""
            yield f"    {change['field']}: {old}{_text(change['new'])}{reason}"
        yield from (f"    warning: {warning}" for warning in step.warnings)
        yield from (f"    refused: {refusal}" for refusal in step.refusals)


def summary(steps: Sequence[Step]) -> Iterator[str]:
    counts = Counter(step.action for step in steps)
    changes = [f"{counts[action]} to {action}" for action in Action if action is not Action.NONE]
    if counts[Action.NONE] < len(steps):
        yield f"Plan: {', '.join(changes)}, {counts[Action.NONE]} unchanged."
    elif not any(step.refusals for step in steps):
        yield f"No changes: {len(steps)} object{'s are' if steps[1:] else ' is'} up to date."
    if ignored := sorted(
        {f"{name} of {step.declaration.kind.name}s" for step in steps for name in _uncompared(step)}
    ):
        yield f"Not compared, and used only at creation: {', '.join(ignored)}."


def plan_document(steps: Sequence[Step], others: Sequence[Fields] | None) -> Fields:
    items = [
        {
            "kind": step.declaration.kind.name,
            "tenant": step.declaration.tenant,
            "name": step.declaration.name,
            "action": step.action.value,
            "changes": list(_changes(step)),
            "uncompared": _uncompared(step),
            "warnings": step.warnings,
            "refusals": step.refusals,
        }
        for step in steps
        if step.action is not Action.NONE or step.refusals
    ]
    document = {"items": items, "unchanged": len(steps) - len(items)}
    return document if others is None else document | {"others": others}


def _uncompared(step: Step) -> list[str]:
    item = step.declaration
    if step.view is None:
        return []
    unset = [str(path[0]) for path in item.unset if not item.kind.is_nested_secret(path)]
    values = [f"{dotted(ENV)} values"] if value_at(item.fields, ENV) else []
    return [*item.kind.uncompared(step.inventory, item.fields, step.view), *unset, *values]


def _changes(step: Step) -> Iterator[Fields]:
    item = step.declaration
    created = _leaves(item.fields, ()) if step.action is Action.CREATE else ()
    for change in (*created, *step.differences):
        if change.path == (item.kind.identity,):
            continue
        old, new = (item.kind.masked(value, change.path) for value in (change.old, change.new))
        is_secret = _is_secret(item, change.path) or _SECRET_URL.search(str(new))
        yield {
            "field": dotted(change.path),
            "old": SECRET if is_secret and old is not None else old,
            "new": SECRET if is_secret else new,
            "effect": change.effect.value,
            "reason": change.reason,
        }


def _leaves(value: Any, path: FieldPath) -> Iterator[Difference]:
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            yield from _leaves(inner, (*path, key))
    elif isinstance(value, list) and any(isinstance(inner, dict) for inner in value):
        for index, inner in enumerate(value):
            yield from _leaves(inner, (*path, index))
    else:
        yield Difference(path, None, value)


def _is_secret(item: Declaration, path: FieldPath) -> bool:
    unmasked = (place for place in item.secrets if not item.kind.is_nested_secret(place))
    is_included = any(place[: len(path)] == path for place in unmasked)
    return is_included or path[0] in item.kind.secrets


def _text(value: Any) -> str:
    return SECRET if value == SECRET else json.dumps(value, ensure_ascii=False)
