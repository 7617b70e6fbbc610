"""Plans one or two moves away from a node whose CPUs are too busy now. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import numpy as np

from controlplane.scheduler.balance.draft import Draft, Step
from controlplane.scheduler.balance.loads import recent_use
from controlplane.scheduler.balance.spare_capacity import SpareCheck
from controlplane.scheduler.columns import Floats
from shared.journals.rebalancing import MovePurpose

RELIEF_MOVES_MAX = 2
# The part of its CPUs in use at which a node needs no more relief, and which no destination passes.
CALM = 0.75
# A VM that uses a smaller part of its node's CPUs is not worth a move.
LEAST_PART = 0.02
# What any move costs, in GiB to copy.
MOVE_PRICE_GIB = 16.0
# Moves that are found to use spare capacity; each check places the VMs of at least one node.
REJECTIONS_MAX = 64


def relieve(draft: Draft) -> set[int]:
    """Move the VMs that free most CPUs for their price.

    Returns the numbers of the VMs whose moves were rejected, since they would use spare capacity.
    """
    situation, loads, views = draft.situation, draft.loads, draft.planner.views
    hot = loads.row_of.get(situation.order.relieves)
    if hot is None:
        return set()
    known, most = recent_use(situation)
    cpus = np.array([max(view.cpus, 1) for view in views], np.float64)
    used = np.array([most.get(view.id, 0.0) for view in views])
    too_much = known[views[hot].id] - CALM * cpus[hot]
    stays = draft.stays(MovePurpose.RELIEF)
    here = [n for n in np.flatnonzero(loads.seats == hot).tolist() if stays[n] is None]
    use = {number: situation.recent_cpus[draft.vms[number].id] for number in here}
    spare, rejected = SpareCheck(draft, 0), list[int]()
    for _ in range(RELIEF_MOVES_MAX):
        if too_much <= 0:
            break
        # CPUs beyond those that have to go, and a margin, bring nothing.
        worth = {
            number: min(cpus_used, 1.2 * too_much) / (MOVE_PRICE_GIB + draft.copy_gib(number))
            for number, cpus_used in use.items()
            if cpus_used > LEAST_PART * cpus[hot]
        }
        ranked = sorted(worth, key=worth.__getitem__, reverse=True)
        for step in _steps(draft, {number: (used + use[number]) / cpus for number in ranked}):
            draft.make(step)
            if spare.holds():
                used[step.row] += use[step.number]
                too_much -= use.pop(step.number)
                break
            draft.take_back(len(draft.steps) - 1)
            rejected.append(step.number)
            if len(rejected) == REJECTIONS_MAX:
                return set(rejected)
    return set(rejected)


def _steps(draft: Draft, busy_after: Mapping[int, Floats]) -> Iterator[Step]:
    """Yield each VM's moves to the nodes that stay calm with it, the calmest node first."""
    for number, after in busy_after.items():
        rows = np.flatnonzero(draft.takers(number) & (after <= CALM))
        for row in rows[np.argsort(after[rows], kind="stable")].tolist():
            yield Step(number, row, MovePurpose.RELIEF)
