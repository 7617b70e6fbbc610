"""Checks a filter of event kinds against the kinds that its reader can get."""

from __future__ import annotations

from collections.abc import Sequence, Set

from shared.derived.event_kinds import EVENTS, TENANT_EVENTS, unmatched_terms
from shared.errors import FieldError


def event_kinds(*, of_cluster: bool) -> frozenset[str]:
    return EVENTS if of_cluster else TENANT_EVENTS


def kind_errors(pointer: str, terms: Sequence[str], kinds: Set[str]) -> list[FieldError]:
    """Return an error for each term if no term matches one of ``kinds``; otherwise none."""
    unmatched = list(unmatched_terms(terms, kinds))
    if len(unmatched) < len(terms):
        return []
    return [FieldError(f"{pointer}/{index}", "not_found", why) for index, why in unmatched]
