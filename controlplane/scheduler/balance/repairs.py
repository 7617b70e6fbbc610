"""Plans the moves of VMs that break a hard rule where they are. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable

import numpy as np

from controlplane.scheduler.balance.draft import Draft, Step
from controlplane.scheduler.balance.exclusions import WORDS
from controlplane.scheduler.balance.plans import BrokenRule, StayReason
from controlplane.scheduler.balance.rules import broken_rule, has_groups
from controlplane.scheduler.request import unruled
from shared.derived.vm_properties import is_watched
from shared.journals.rebalancing import MovePurpose

_FOR_THE_NEXT_RUN = "this run does not move it; novacron cluster rebalance --rules-only does"


def find_broken(draft: Draft, numbers: Iterable[int] | None = None) -> dict[int, str]:
    """Return the broken rules of some VMs, or of all, by the VMs' numbers.

    A VM that migrates is not judged, nor one that NovaCron only watches.
    """
    found, has_rules = {}, draft.situation.ruled is not unruled
    for number in range(len(draft.vms)) if numbers is None else numbers:
        vm = draft.vms[number]
        placement = vm.spec.placement
        if not (has_rules or placement.node_labels or placement.node_rules or has_groups(vm)):
            continue
        is_judged = vm.status.migration is None and not is_watched(vm)
        if is_judged and (why := broken_rule(draft.planner, vm, draft.request(number))):
            found[number] = why
    return found


def repair(draft: Draft, broken: Collection[int], end: int) -> None:
    """Move VMs that break a rule, the cheapest first, until the draft has ``end`` steps.

    One move may repair the rules of several VMs, or free capacity for another repair.
    """
    stays = draft.stays(MovePurpose.REPAIR) if broken else []
    waiting = sorted((n for n in broken if stays[n] is None), key=draft.copy_gib)
    while waiting:
        left = []
        for number in waiting:
            if len(draft.steps) >= end:
                return
            why = find_broken(draft, (number,)).get(number)
            row = None if why is None else _best_node(draft, number)
            if why is None or row is None:
                left.append(number)
            else:
                draft.make(Step(number, row, MovePurpose.REPAIR, why))
        if len(left) == len(waiting):
            return
        waiting = left


def described(
    draft: Draft, broken: dict[int, str], still: Collection[int]
) -> tuple[BrokenRule, ...]:
    """Return the rules that were broken at the start, and why some ``still`` are."""
    found = []
    for number, reason in broken.items():
        vm, kept_by = draft.loads.vms[number], ""
        if number in still:
            why = why_unrepaired(draft, number)
            kept_by = _FOR_THE_NEXT_RUN if why is None else WORDS[why]
        node_id = vm.status.node or ""
        found.append(
            BrokenRule(vm=vm.id, name=vm.name, node=node_id, reason=reason, kept_by=kept_by)
        )
    return tuple(sorted(found, key=lambda each: (each.name, each.vm)))


def why_unrepaired(draft: Draft, number: int) -> StayReason | None:
    """Return why no move can repair the rule that a VM breaks; None if one can."""
    if why := draft.stays(MovePurpose.REPAIR)[number]:
        return why
    if draft.groups.is_held(draft.planner, draft.vms[number]):
        return StayReason.TOGETHER
    return None if draft.takers(number, soft=False).any() else StayReason.NO_OTHER_NODE


def _best_node(draft: Draft, number: int) -> int | None:
    """Return the node that leaves the cluster most even; a hard rule outranks the soft ones."""
    for soft in (True, False):
        takers = draft.takers(number, soft=soft)
        if takers.any():
            return int(np.where(takers, draft.loads.gains(number).round(12), -np.inf).argmax())
    return None
