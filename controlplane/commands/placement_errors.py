"""Finds the faults of a VM's placement rules that only several fields together show."""

from __future__ import annotations

from collections.abc import Iterator

from shared.errors import FieldError
from shared.parts.node_rules import values_fault
from shared.parts.spec_parts import PlacementSpec


def placement_faults(placement: PlacementSpec) -> Iterator[FieldError]:
    yield from _wrong_values(placement)
    yield from _repeated_groups(placement)
    for position, rule in enumerate(placement.affinity):
        if rule.max_skew is not None:
            pointer = f"/spec/placement/affinity/{position}/max_skew"
            yield FieldError(pointer, "not_allowed", "is only for rules in anti_affinity")


def _wrong_values(placement: PlacementSpec) -> Iterator[FieldError]:
    for position, rule in enumerate(placement.node_rules):
        if (fault := values_fault(rule)) is not None:
            pointer = f"/spec/placement/node_rules/{position}/values"
            yield FieldError(pointer, "not_allowed", fault)


def _repeated_groups(placement: PlacementSpec) -> Iterator[FieldError]:
    """Yield a fault for a second rule on a group: it could only repeat or contradict the first."""
    seen: set[str] = set()
    for kind in ("affinity", "anti_affinity"):
        for position, rule in enumerate(getattr(placement, kind)):
            if rule.group in seen:
                pointer = f"/spec/placement/{kind}/{position}/group"
                yield FieldError(
                    pointer, "duplicate", f"the group {rule.group!r} already has a rule"
                )
            seen.add(rule.group)
