"""Tests a VM against many admission rules at once.

One evaluation takes some 20 µs, mostly for the call. So the rules are first evaluated as one
conjunction, and singly only if that is not true; and VMs with equal facts share a result.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterable, Mapping
from typing import Any

from controlplane.rules.expression import ANSWERS_MAX, Expression, compiled
from controlplane.rules.facts import TooLong, Use, key_of, read_facts
from controlplane.rules.lint import reads
from controlplane.rules.policy_facts import ADMISSION, INDIVIDUAL, JudgedVm
from shared.errors import ValidationFailed

# By expression: an empty text if it is false, or why it cannot be evaluated.
Failures = Mapping[str, str]


class _Group:
    def __init__(self, expressions: dict[str, Expression]) -> None:
        self._expressions = expressions
        self._uses = _merged(use for one in expressions.values() for use in one.uses)
        self._results: dict[bytes, Failures] = {}
        self._all: Expression | None = None
        with contextlib.suppress(ValidationFailed):  # It may be nested too deeply.
            self._all = Expression(" && ".join(f"({text}\n)" for text in expressions), ADMISSION)

    def failures(self, seen: JudgedVm) -> Failures:
        try:
            facts = read_facts(self._uses, seen)
        except TooLong:
            return self._singly(seen)
        key = key_of(facts)
        if (found := self._results.get(key)) is None:
            if len(self._results) >= ANSWERS_MAX:
                self._results.clear()
            found = self._results[key] = {} if self._all_hold(facts) else self._singly(seen)
        return found

    def _all_hold(self, facts: dict[str, Any]) -> bool:
        return self._all is not None and self._all.evaluate(facts) is None

    def _singly(self, seen: JudgedVm) -> Failures:
        faults = ((text, fault_of(one, seen)) for text, one in self._expressions.items())
        return {text: fault for text, fault in faults if fault is not None}


def fault_of(expression: Expression, seen: object) -> str | None:
    """Return None if an expression is true of something, "" if it is false, else its error."""
    try:
        return expression.fault(read_facts(expression.uses, seen))
    except TooLong as error:
        return str(error)


def _merged(uses: Iterable[Use]) -> tuple[Use, ...]:
    merged: dict[str, Use] = {}
    for use in uses:
        known = merged.get(use.name, use).keys
        keys = None if known is None or use.keys is None else known | use.keys
        merged[use.name] = Use(use.name, use.fact, keys)
    return tuple(merged.values())


class ExpressionSet:
    """Rules that read names are kept apart, so that they do not spoil the others' cache."""

    def __init__(self, texts: Iterable[str]) -> None:
        self._broken: dict[str, str] = {}
        groups: dict[bool, dict[str, Expression]] = {}
        for text in texts:
            try:
                expression = compiled(text, ADMISSION)
            except ValidationFailed as error:
                # It was saved by a release that had other facts or limits.
                self._broken[text] = "; ".join(fault.message for fault in error.errors)
            else:
                groups.setdefault(reads(text, *INDIVIDUAL), {})[text] = expression
        self._groups = [_Group(group) for group in groups.values()]

    def failures(self, seen: JudgedVm) -> Failures:
        """Return the expressions that are not true of a VM."""
        found = dict(self._broken)
        for group in self._groups:
            found.update(group.failures(seen))
        return found


@functools.lru_cache(maxsize=8)
def expression_set(texts: frozenset[str]) -> ExpressionSet:
    """Return the set of some expressions; the first call for them takes milliseconds for each."""
    return ExpressionSet(sorted(texts))
