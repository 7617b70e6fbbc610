"""Evens the load out, as far as the spare capacity for the loss of a node allows.

Most clusters have enough of it for the best plan. In the others, moves are tried one by one, the
best first: a move that uses spare capacity is rejected, and the next best is tried.
Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Set

import numpy as np

from controlplane.scheduler.balance.draft import Draft
from controlplane.scheduler.balance.loads import TINY
from controlplane.scheduler.balance.search import WINDOW, add_best_step, even_out, prices
from controlplane.scheduler.balance.spare_capacity import SpareCheck
from shared.journals.rebalancing import MOVES_MAX

# Searches for one plan. Each goes on where the one before it has found a move to be impossible.
SEARCHES_MAX = 16
# Moves that are tried one by one, at 1 to 30 ms each: for one plan, and for one attempt at it.
TRIALS_MAX = 1000
ATTEMPT_TRIALS_MAX = 300
# Up to this many VMs, each move is tried by itself, and again after every other move.
SMALL_VMS_MAX = 100
# A trial checks the loss of at most so many nodes; its result is checked for all.
TRIAL_NODES_MAX = 24


class _Scope(enum.Enum):
    """The VMs that a rejected move keeps from its destination."""

    VM = enum.auto()
    SIZE_ON_NODE = enum.auto()
    SIZE = enum.auto()


class Evening:
    """Adds moves to a plan whose steps begin at ``first``.

    ``held`` are the numbers of the VMs that stay for the spare capacity.
    """

    def __init__(self, draft: Draft, first: int, *, until_any: bool = False) -> None:
        """With ``until_any`` it only finds out whether there is any move."""
        self._draft, self._first, self._until_any = draft, first, until_any
        self._price = prices(draft)
        self._spare = SpareCheck(draft, len(draft.steps))
        self._trials_left = TRIALS_MAX
        # The nodes whose loss has failed a check, in a cluster too large to check all in a trial.
        self._at_risk: list[str] = []
        self.held: set[int] = set()

    def run(self) -> None:
        draft = self._draft
        # After a full plan, that a move helps is enough to say that more would have helped.
        is_probe = self._until_any and self._first == MOVES_MAX
        is_unchecked = is_probe or draft.situation.order.use_spare_capacity
        for _ in range(SEARCHES_MAX):
            planned = len(draft.steps)
            if self._is_done():
                return
            even_out(draft, self._price, self._moves_left(), self._moved())
            if len(draft.steps) == planned:
                return
            if is_unchecked or self._spare.holds():
                continue
            wanted = {step.number for step in draft.steps[planned:]}
            self._replace_steps(planned)
            if len(draft.steps) == planned:
                self.held = wanted | self._with_useful_move()
                return

    def _replace_steps(self, start: int) -> None:
        """Replace the steps from ``start`` on, which fail the check, by others that pass it."""
        draft = self._draft
        if len(draft.vms) <= SMALL_VMS_MAX:
            draft.take_back(start)
            self._try_steps(self._spare, _Scope.VM)
            if len(draft.steps) > start and not self._until_any:
                self._try_largest_last(start)
            return
        self._at_risk.append(self._spare.cut_back(start))
        self._try_against_nodes_at_risk(_Scope.SIZE)
        if len(draft.steps) == start:
            self._try_against_nodes_at_risk(_Scope.SIZE_ON_NODE)

    def _try_largest_last(self, start: int) -> None:
        """Plan the steps from ``start`` on again, the largest VMs last, and keep the better ones.

        The move of a large VM gains most, but often leaves no spare capacity for any other move.
        """
        draft, loads = self._draft, self._draft.loads
        unevenness, steps = loads.unevenness(), draft.take_back(start)
        largest = self._in_scope(int(loads.memory_mib.argmax()), _Scope.SIZE)
        self._try_steps(self._spare, _Scope.VM, largest)
        self._try_steps(self._spare, _Scope.VM)
        if loads.unevenness() > unevenness - TINY:
            draft.take_back(start)
            for step in steps:
                draft.make(step)

    def _try_against_nodes_at_risk(self, scope: _Scope) -> None:
        """Try moves against the loss of a few nodes; a node that then fails is added to them."""
        draft = self._draft
        while self._trials_left and len(self._at_risk) <= TRIAL_NODES_MAX:
            start = len(draft.steps)
            self._try_steps(SpareCheck(draft, start, set(self._at_risk)), scope)
            if len(draft.steps) == start or self._spare.holds():
                return
            self._at_risk.append(self._spare.cut_back(start))

    def _try_steps(self, spare: SpareCheck, scope: _Scope, fixed: Set[int] = frozenset()) -> None:
        """Add the best steps that pass a check; the VMs with the numbers ``fixed`` stay."""
        draft, rejected = self._draft, defaultdict[int, set[int]](set)
        for _ in range(min(self._trials_left, ATTEMPT_TRIALS_MAX)):
            planned = len(draft.steps)
            if self._is_done():
                return
            add_best_step(draft, self._price, self._moves_left(), self._moved() | fixed, rejected)
            if len(draft.steps) == planned:
                return
            self._trials_left -= 1
            if not spare.holds():
                step = draft.take_back(planned)[0]
                rejected[step.row] |= self._in_scope(step.number, scope)
            elif scope is _Scope.VM:
                rejected.clear()

    def _in_scope(self, number: int, scope: _Scope) -> set[int]:
        if scope is _Scope.VM:
            return {number}
        loads = self._draft.loads
        alike = loads.memory_mib == loads.memory_mib[number]
        if scope is _Scope.SIZE_ON_NODE:
            alike &= loads.seats == loads.seats[number]
        return set(np.flatnonzero(alike).tolist())

    def _with_useful_move(self) -> set[int]:
        """Return the VMs whose move to one of the emptiest nodes fits, and is worth its price."""
        draft, loads, found = self._draft, self._draft.loads, set[int]()
        numbers = np.arange(len(draft.vms))
        for row in np.argsort(loads.levels().sum(axis=1), kind="stable")[:WINDOW].tolist():
            is_useful = loads.gains_of(numbers, np.full(len(numbers), row)) > self._price
            is_useful &= loads.memory_mib <= draft.planner.views[row].free_memory_mib
            useful = set(np.flatnonzero(is_useful).tolist()) - found
            found |= {number for number in useful if draft.may_take(number, row)}
        return found

    def _is_done(self) -> bool:
        return not self._moves_left() or (self._until_any and len(self._draft.steps) > self._first)

    def _moves_left(self) -> int:
        return self._first + MOVES_MAX - len(self._draft.steps)

    def _moved(self) -> set[int]:
        return {step.number for step in self._draft.steps[self._first :]}
