"""Compiles and answers the expressions of rules, which are in CEL.

This is the only module that knows the CEL library, and it loads it with the first rule. An answer
holds Python's interpreter: so an expression cannot build texts or lists, match patterns, or nest
loops. The slowest one that these limits allow takes 20 ms.
"""

from __future__ import annotations

import functools
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any

from controlplane.rules.facts import (
    LOOPS,
    NODE_FACTS,
    PLACEMENT,
    TEXTS,
    VM_FACTS,
    Dialect,
    Fact,
    Use,
    key_of,
)
from shared.errors import FieldError, ValidationFailed
from shared.records.placement_rules import RULES_MAX

# Results cached for each expression: about 2 MB.
ANSWERS_MAX = 10_000
_LIMITS = """
stdlib:
  exclude_macros: [map, filter]
  exclude_functions:
  - name: matches
  - name: "_+_"
    overloads: [{id: add_string}, {id: add_bytes}, {id: add_list}]
variables:
"""
# The library's text: ``ERROR: <input>:LINE:COLUMN: MESSAGE``, for each fault.
_FAULTS = re.compile(r"ERROR: <input>:\d+:(\d+): (.*)")
# Before the library's own words for an error stands its kind, such as ``NOT_FOUND: ``.
_KIND = re.compile(r"^[A-Z_]+: | \[[A-Z_]+\]$")
# Texts and comments. Three quotes come before one, and raw texts, which have no escapes, first.
_QUOTED = re.compile(
    r"""(?xs)
    [rR](?P<raw>\'{3}|"{3}|['"]).*?(?P=raw)
    | (?P<mark>\'{3}|"{3}|['"])(?:\\.|(?!(?P=mark))[^\\])*(?P=mark)
    | //[^\r\n]*
    """
)
_BRACKETS = re.compile(
    r"(?P<list>[\w.]*)\s*\.\s*(?P<call>all|exists|exists_one|map|filter|matches)\s*\(|[()]"
)
_LABELS = "|".join(
    re.escape(name) for name, fact in (VM_FACTS | NODE_FACTS).items() if fact.type == TEXTS
)
# The ways to ask for one label by its key: ``x.labels.key``, ``x.labels["key"]``, and with ``in``.
_KEYED = re.compile(
    rf"""(?x)
    (?<![\w.])(?P<of>{_LABELS})
    (?: \.(?P<field>\w+)\b(?!\s*\() | \[(?P<quote>['"])(?P<key>[a-z0-9.-]+)(?P=quote)\] )
    | (?P<mark>['"])(?P<sought>[a-z0-9.-]+)(?P=mark)\s+in\s+(?P<among>{_LABELS})(?!\s*[\w.\[/])
    """
)


class Expression:
    """A compiled expression, with the facts that it reads."""

    def __init__(self, text: str, dialect: Dialect = PLACEMENT) -> None:
        """Raises ValidationFailed with every fault and its column."""
        if faults := tuple(_costly(text, dialect)):
            raise ValidationFailed(faults)
        try:
            self._program = _environment(dialect).compile(text)
        except RuntimeError as error:
            raise ValidationFailed(tuple(_faults(str(error)))) from None
        if (kind := self._program.return_type().name()) != "BOOL":
            message = f"must be true or false, not of type {kind.lower()}"
            raise ValidationFailed((FieldError("/expression", "wrong_type", message),))
        self.uses = tuple(_uses(text, dialect.facts))
        self.of_vm = tuple(use for use in self.uses if use.name in VM_FACTS)
        self.of_node = tuple(use for use in self.uses if use.name in NODE_FACTS)
        self._answers: dict[bytes, tuple[str | None]] = {}

    def fault(self, facts: Mapping[str, Any]) -> str | None:
        """Return None if the expression is true, an empty text if it is false, else its error.

        Results are cached: the transaction that binds a VM, on the leader's loop, reuses what a
        thread computed for the plan. Threads share the cache, so each access is a single operation.
        """
        key = key_of(facts)
        answer = self._answers.get(key)
        if answer is None:
            if len(self._answers) >= ANSWERS_MAX:
                self._answers.clear()
            answer = self._answers[key] = (self.evaluate(facts),)
        return answer[0]

    def evaluate(self, facts: Mapping[str, Any]) -> str | None:
        """Return the same as ``fault``, without the cache."""
        try:
            answer = self._program.eval(data=facts)
        except RuntimeError as error:
            return _KIND.sub("", str(error)) or "it failed"
        if answer.type().name() == "BOOL":
            return None if answer.value() is True else ""
        # An error is a value, too.
        return _KIND.sub("", str(answer.value())) or "it failed"


@functools.lru_cache(maxsize=6 * RULES_MAX)
def compiled(text: str, dialect: Dialect = PLACEMENT) -> Expression:
    """Return the compiled expression; that takes some milliseconds. Raises ValidationFailed."""
    return Expression(text, dialect)


@functools.cache
def _environment(dialect: Dialect) -> Any:
    # Without rules, nobody pays for the library.
    from cel_expr_python import cel

    facts = dialect.facts.items()
    declared = "".join(f'- {{name: "{name}", type: "{fact.type}"}}\n' for name, fact in facts)
    return cel.NewEnv(config=cel.NewEnvConfigFromYaml(_LIMITS + declared))


def _faults(text: str) -> Iterator[FieldError]:
    found = _FAULTS.findall(text) or [("1", text)]
    for column, message in found:
        cleaned = _KIND.sub("", message).replace(" (in container '')", "")
        yield FieldError("/expression", "bad_expression", f"column {column}: {cleaned}")


def without_texts(text: str) -> str:
    """Return an expression with blanks for its texts and comments, so that columns stay."""
    return _QUOTED.sub(lambda found: " " * len(found[0]), text)


def _costly(text: str, dialect: Dialect) -> Iterator[FieldError]:
    """Yield a fault for each call that could take long."""
    code, loops = without_texts(text), [name for name in LOOPS if name in dialect.facts]
    # For each open bracket, whether it is that of a loop.
    inside: list[bool] = []
    for found in _BRACKETS.finditer(code):
        call = found["call"]
        if found[0] == ")":
            del inside[-1:]
            continue
        why = ""
        if call in ("map", "filter", "matches"):
            why = f"is not available in {dialect.name}"
        elif call and any(inside):
            why = "cannot be used inside another all or exists"
        elif call and found["list"] not in loops:
            why = f"can be used with {', '.join(loops)} only"
        if why:
            message = f"column {found.start('call') + 1}: {call} {why}"
            yield FieldError("/expression", "bad_expression", message)
        inside.append(call is not None)


def _uses(text: str, facts: Mapping[str, Fact]) -> Iterator[Use]:
    """Yield the facts that an expression may read; too many cost time, and change no answer."""
    keys = _label_keys(text)
    for name, fact in facts.items():
        if all(part in text for part in name.split(".")):
            by_key = None if keys is None or fact.type != TEXTS else frozenset(keys[name])
            yield Use(name, fact, by_key)


def _label_keys(text: str) -> dict[str, set[str]] | None:
    """Return the keys of the labels that an expression reads; None if it may read any.

    Many VMs differ only in labels that no rule asks for.
    """
    keys: dict[str, set[str]] = defaultdict(set)
    mentions = 0
    for found in _KEYED.finditer(text):
        mentions += 1
        keys[found["of"] or found["among"]].add(found["field"] or found["key"] or found["sought"])
    return keys if mentions == text.count("labels") else None
