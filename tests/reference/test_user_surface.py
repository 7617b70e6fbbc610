"""Holds this tree to what users of earlier releases rely on."""

from __future__ import annotations

import ast
import json
import re

import pytest

from tests.reference.user_surface import LISTS, facts

_PLAN = ', {"$ref": "#/components/schemas/PlanView"}'
# They still have these defaults in every request of 0.7. The schema omits them, or a generated
# client would send them along with ``link``, and remove the NIC's security groups.
_UNLISTED_DEFAULT = re.compile(r'(api schema NicPatchInput\.\w+: {)"default": (?:\[\]|false), ')


@pytest.fixture(scope="module")
def present() -> set[str]:
    return set(facts())


@pytest.mark.parametrize("release", sorted(path.stem for path in LISTS.glob("*.txt")))
def test_everything_that_a_release_offered_still_exists(release: str, present: set[str]) -> None:
    offered = (LISTS / f"{release}.txt").read_text().splitlines()
    offered = [_UNLISTED_DEFAULT.sub(r"\1", fact) for fact in offered]
    assert len(offered) > 5000
    kept = {part for fact in present for part in _parts(fact)}
    kept |= {old for old in offered if " requires [" in old and _requires_less(old, present)}
    assert [part for fact in offered for part in _parts(fact) if part not in kept] == []


def _requires_less(old: str, present: set[str]) -> bool:
    """Return whether a request still exists, and requires no field that it did not require."""
    request, _, fields = old.partition(" requires ")
    now = (fact.partition(" requires ") for fact in present if fact.startswith(f"{request} req"))
    return any(set(ast.literal_eval(rest)) <= set(ast.literal_eval(fields)) for *_, rest in now)


def _parts(fact: str) -> list[str]:
    """Return each field of an object's default as a fact of its own: objects may get new fields.

    So is each kind of details of an operation: new kinds of operations bring their own. So is
    the plan in a route's answer: a route may get ``dry_run``, without which it answers as before.
    """
    if fact.startswith("api schema OperationView.details: "):
        return [f"details of operations: {each}" for each in re.findall(r'"\w+": "[^"]+"', fact)]
    if _PLAN in fact:
        alone = re.sub(r'{"anyOf": \[({[^{}]+})\]}', r"\1", fact.replace(_PLAN, ""))
        return [alone, f"{fact.partition(':')[0]} answers with a plan"]
    subject, found, default = fact.partition('", "default": {')
    if not found:
        return [fact]
    fields = json.loads("{" + default.removesuffix("}"))
    return [subject, *(f"{subject} has by default {field}" for field in fields.items())]
