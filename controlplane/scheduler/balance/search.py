"""Finds moves that even the load out, by exchanges of VMs between pairs of nodes.

Each step makes the best move of one VM, or else the best exchange of two. A VM pays its price once
for being away from home, however often the search moves it, and gets it back if it returns. So no
detour is left, and the result is one that a new search would not change.
Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

import numpy as np

from controlplane.scheduler.balance.draft import Draft, Step
from controlplane.scheduler.balance.loads import TINY
from controlplane.scheduler.columns import Floats, Mask, Rows
from controlplane.scheduler.request import disks_by_pool
from shared.journals.rebalancing import MovePurpose

# A usual VM moves if its two nodes still differ by this part of a node afterwards.
TOLERANCE = 0.04
# Nodes that are searched together: each step evaluates all their VMs on all of them.
WINDOW = 32
# VMs at home that may begin an exchange: those whose move alone gains most.
OPENERS = 16
# Bounds the steps of one search, for each move that it may plan.
STEPS_PER_MOVE = 4

# By the row of a node: the numbers of the VMs that must not move there.
Rejected = Mapping[int, Collection[int]]


def prices(draft: Draft) -> Floats:
    """Return what the move of each VM has to gain; half of it goes by the GiB to copy."""
    loads = draft.loads
    counted = loads.takes_part[loads.seats]
    if not counted.any():
        return np.zeros(len(counted))
    gib = np.array([vm.spec.memory_mib / 1024 for vm in loads.vms])
    if draft.situation.order.copy_disks:
        for number in np.flatnonzero(counted).tolist():
            vm = draft.vms[number]
            shared = draft.planner.views[loads.seats[number]].shared_pools
            gib[number] += sum(n for pool, n in disks_by_pool(vm).items() if pool not in shared)
    usual = (loads.of_vm[:, 0] + np.linalg.norm(loads.of_vm[:, 1:], axis=1))[counted].mean()
    found: Floats = TOLERANCE * usual * (1 + gib / gib[counted].mean())
    return found


def even_out(draft: Draft, price: Floats, most: int, fixed: Collection[int]) -> None:
    """Add at most so many steps to a draft, each of which fits and helps after those before it.

    The VMs with the numbers ``fixed`` stay.
    """
    end = len(draft.steps) + most
    for search in _searches(draft, price, fixed, {}):
        _make_in_order(draft, search.best_places(end - len(draft.steps)), end)
        if len(draft.steps) >= end:
            return


def add_best_step(
    draft: Draft, price: Floats, most: int, fixed: Collection[int], rejected: Rejected
) -> None:
    """Add the best move to a draft, or else the best exchange; nothing if none is worth it."""
    planned = len(draft.steps)
    for search in _searches(draft, price, fixed, rejected):
        _make_in_order(draft, search.best_places(1, by_gain=True), planned + most)
        if len(draft.steps) > planned:
            return


def _searches(
    draft: Draft, price: Floats, fixed: Collection[int], rejected: Rejected
) -> Iterator[_Search]:
    on: list[list[int]] = [[] for _ in draft.loads.takes_part]
    seats = draft.loads.seats.tolist()
    for number, why in enumerate(draft.stays(MovePurpose.EVEN)):
        if why is None and number not in fixed:
            on[seats[number]].append(number)
    for rows in _windows(draft, on):
        numbers = np.array([number for row in rows for number in on[row]], np.intp)
        if len(numbers):
            yield _Search(draft, rows, numbers, price[numbers], rejected)


def _windows(draft: Draft, on: list[list[int]]) -> Iterator[Rows]:
    """Yield sets of nodes without one in common; all nodes at once if they are few.

    The nodes that differ most from the mean come first, each with the node least like it among
    those that could take one of its VMs.
    """
    loads = draft.loads
    left, levels = loads.takes_part.copy(), loads.levels()
    if left.sum() <= WINDOW:
        yield np.flatnonzero(left)
        return
    off = levels - levels[left].mean(axis=0)
    distance = (off**2).sum(axis=1)
    # Nodes below the mean are rather chosen as partners, since a move begins at the fuller node.
    is_low = off[:, 0] + off[:, 1:].sum(axis=1) / np.sqrt(max(loads.moments, 1)) < 0
    window: list[int] = []
    for row in np.lexsort((-distance.round(9), is_low)).tolist():
        if not left[row] or not on[row]:
            continue
        masks = {id(able): able for able in map(draft.able, on[row])}
        partners = np.logical_or.reduce(list(masks.values())) & left
        partners[row] = False
        if partners.any():
            apart = (distance - 2 * off @ off[row]).round(9)
            window += [row, int(np.where(partners, apart, -np.inf).argmax())]
            left[window] = False
        if len(window) >= WINDOW:
            yield np.array(window, np.intp)
            window = []
    if window:
        yield np.array(window, np.intp)


class _Search:
    """The VMs that may move among some nodes. Both are counted from 0 here."""

    def __init__(
        self, draft: Draft, rows: Rows, numbers: Rows, price: Floats, rejected: Rejected
    ) -> None:
        loads, vms = draft.loads, numbers.tolist()
        self._draft, self._rows, self._numbers = draft, rows, numbers
        self._all = np.arange(len(vms))
        index_of = np.zeros(len(loads.takes_part), np.intp)
        index_of[rows] = np.arange(len(rows))
        self._home = index_of[loads.seats[numbers]]
        self._at = self._home.copy()
        self._load, self._carried = loads.of_vm[numbers], loads.carried[rows]
        self._share = 1 / loads.sizes[rows]
        # By VM and node: the part of the sum of squares that does not depend on the node's level.
        self._bend = _products(self._load**2, self._share)
        # By VM and node: the price of being there; without end where it must not be.
        allowed = np.array([draft.able(number)[rows] for number in vms])
        for node, row in enumerate(rows.tolist()):
            if row in rejected:
                allowed[:, node] &= ~np.isin(numbers, list(rejected[row]))
        self._price = np.where(allowed, price[:, None], np.inf)
        self._price[self._all, self._home] = 0.0
        # Rules about other VMs cost far more to ask, so that is done once a VM is chosen.
        self._unasked = {vm for vm, number in enumerate(vms) if not draft.is_plain(number)}
        views = [draft.planner.views[row] for row in rows.tolist()]
        self._free = np.array([(v.free_memory_mib, v.free_vcpus) for v in views], np.float64).T
        vcpus = [draft.vms[number].spec.vcpus for number in vms]
        self._needs = np.array((loads.memory_mib[numbers], vcpus), np.float64)

    def best_places(self, most: int, *, by_gain: bool = False) -> dict[int, int]:
        """Return the new rows of VMs by their numbers; it ends once ``most`` have one.

        ``by_gain``: among the moves that are worth their price, the price does not count.
        """
        steps = 0
        while steps < STEPS_PER_MOVE * most and np.count_nonzero(self._at != self._home) < most:
            chosen = self._best(by_gain=by_gain)
            if not chosen:
                break
            if any([self._is_refused(vm, node) for vm, node in chosen]):  # noqa: C419
                continue
            steps += 1
            for vm, node in chosen:
                self._move(vm, node)
        away = self._at != self._home
        numbers, rows = self._numbers[away].tolist(), self._rows[self._at[away]].tolist()
        return dict(zip(numbers, rows, strict=True))

    def _best(self, *, by_gain: bool) -> list[tuple[int, int]]:
        """Return one VM or two with their new nodes; none if nothing is worth its price."""
        own = self._all, self._at
        pull = 2 * _products(self._load, self._carried * self._share)
        gain = (pull[own] - self._bend[own])[:, None] - pull - self._bend
        worth = gain - self._price + self._price[own][:, None]
        worth[own] = -np.inf
        fits = (self._needs[:, :, None] <= self._free[:, None, :]).all(axis=0)
        alone = np.where(fits, worth, -np.inf)
        if by_gain:
            alone = np.where(alone > TINY, gain, -np.inf)
        vm, node = divmod(_first_best(alone), len(self._rows))
        if alone[vm, node] > TINY:
            return [(vm, node)]
        return self._best_exchange(worth, np.where(fits & (gain > TINY), worth, -np.inf))

    def _best_exchange(self, worth: Floats, opening: Floats) -> list[tuple[int, int]]:
        """Return the best exchange of two VMs.

        If both are at home, the first one's move has to fit and to help by itself (``opening``).
        Otherwise the exchange only changes moves that are planned already.
        """
        at, is_away = self._at, self._at != self._home
        best = np.where(is_away, -np.inf, opening.max(axis=1)).round(12)
        openers = np.argsort(-best, kind="stable")[:OPENERS]
        first = np.concatenate((np.flatnonzero(is_away), openers[np.isfinite(best[openers])]))
        if not len(first):
            return []
        there = np.where(is_away[first, None], worth[first], opening[first])
        table = there[:, at] + worth[:, at[first]].T
        # Each of the two takes back part of what the other shifts between their nodes.
        shared = self._load * self._share[at]
        table += 2 * (_products(shared[first], self._load) + _products(self._load[first], shared))
        # A node that is past a limit may still get rid of load.
        for needs, free in zip(self._needs, np.maximum(self._free, 0.0), strict=True):
            more = needs[first, None] - needs
            table[(more > free[at]) | (-more > free[at[first], None])] = -np.inf
        row, other = divmod(_first_best(table), len(at))
        if table[row, other] <= TINY:
            return []
        return [(int(first[row]), int(at[other])), (other, int(at[first[row]]))]

    def _is_refused(self, vm: int, node: int) -> bool:
        if vm in self._unasked:
            self._unasked.remove(vm)
            refused: Mask = ~self._draft.takers(int(self._numbers[vm]))[self._rows]
            refused[self._home[vm]] = False
            self._price[vm, refused] = np.inf
        return bool(np.isinf(self._price[vm, node]))

    def _move(self, vm: int, node: int) -> None:
        for each, sign in ((self._at[vm], -1), (node, 1)):
            self._carried[each] += sign * self._load[vm]
            self._free[:, each] -= sign * self._needs[:, vm]
        self._at[vm] = node


def _products(left: Floats, right: Floats) -> Floats:
    """Return ``left @ right.T`` without BLAS, whose threads spin on all cores after each call."""
    found: Floats = np.einsum("ij,kj->ik", left, right)
    return found


def _first_best(table: Floats) -> int:
    """Return the first of the highest values, so that errors of rounding do not choose."""
    return int((table >= table.max() - TINY).argmax())


def _make_in_order(draft: Draft, places: dict[int, int], end: int) -> None:
    """Make moves, the most useful first, as long as one of them fits and helps by itself.

    Its VM still counts on its source when a move begins, and leaves it before the next one.
    """
    while places and len(draft.steps) < end:
        numbers, rows = np.array(list(places)), np.array(list(places.values()))
        gains = draft.loads.gains_of(numbers, rows)
        for index in np.argsort(-gains.round(12), kind="stable").tolist():
            number, row = int(numbers[index]), int(rows[index])
            if gains[index] > 2 * TINY and draft.may_take(number, row):
                draft.make(Step(number, row))
                del places[number]
                break
        else:
            return
