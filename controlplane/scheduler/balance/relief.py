"""Plans one or two moves away from a node whose CPUs are too busy now. Pure."""

from __future__ import annotations

from collections.abc import Collection

import numpy as np

from controlplane.scheduler.balance.draft import Draft, Step
from controlplane.scheduler.balance.loads import recent_use
from shared.rebalancing import MovePurpose

RELIEF_MOVES_MAX = 2
# The part of its CPUs in use at which a node needs no more relief, and which no destination passes.
CALM = 0.75
# A VM that uses a smaller part of its node's CPUs is not worth a move.
LEAST_PART = 0.02
# What any move costs, in GiB to copy.
MOVE_PRICE_GIB = 16.0


def relieve(draft: Draft, closed: Collection[int]) -> None:
    """Move the VMs that free most CPUs for their price; the rows ``closed`` get none."""
    situation, loads, views = draft.situation, draft.loads, draft.planner.views
    hot = loads.row_of.get(situation.order.relieves)
    if hot is None:
        return
    known, most = recent_use(situation)
    cpus = np.array([max(view.cpus, 1) for view in views], np.float64)
    used = np.array([most.get(view.id, 0.0) for view in views])
    is_open = ~np.isin(np.arange(len(views)), list(closed))
    too_much = known[views[hot].id] - CALM * cpus[hot]
    stays = draft.stays(MovePurpose.RELIEF)
    here = [n for n in np.flatnonzero(loads.seats == hot).tolist() if stays[n] is None]
    use = {number: situation.recent_cpus[draft.vms[number].id] for number in here}
    for _ in range(RELIEF_MOVES_MAX):
        if too_much <= 0:
            return
        # CPUs beyond those that have to go, and a margin, bring nothing.
        worth = {
            number: min(cpus_used, 1.2 * too_much) / (MOVE_PRICE_GIB + draft.copy_gib(number))
            for number, cpus_used in use.items()
            if cpus_used > LEAST_PART * cpus[hot]
        }
        for number in sorted(worth, key=worth.__getitem__, reverse=True):
            after = (used + use[number]) / cpus
            takers = draft.takers(number) & is_open & (after <= CALM)
            if takers.any():
                row = int(np.where(takers, after, np.inf).argmin())
                draft.make(Step(number, row, MovePurpose.RELIEF))
                used[row] += use[number]
                too_much -= use.pop(number)
                break
