"""Decides which moves of a rebalancing wait for earlier ones of its plan. Pure.

The plan holds if its moves are made one after the other. Several may run at once, and one may
overtake another, as long as none depends on a move that may yet fail, or takes capacity meant for
another move.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from controlplane.commands.rebalance_journal import OPEN
from shared.journals.rebalancing import MoveState, PlannedMove

# The outcomes of a waiting move that did not fit or help when it was checked out of order.
AFTER_NEIGHBOURS = "it waits for earlier moves of its nodes"
AFTER_ALL = "it waits for all earlier moves"


class EarlierMoves:
    """The open moves before some position of a plan."""

    def __init__(self) -> None:
        self._vms: set[str] = set()
        self._sources: dict[MoveState, set[str]] = {state: set() for state in OPEN}
        self._destinations: dict[MoveState, set[str]] = {state: set() for state in OPEN}

    def add(self, move: PlannedMove) -> None:
        self._vms.add(move.vm)
        self._sources[move.state].add(move.source)
        self._destinations[move.state].add(move.destination)

    def hold_up(self, move: PlannedMove) -> bool:
        """Return whether a move has to wait for one of them."""
        if move.vm in self._vms or self._prepare(move, MoveState.MOVING):
            return True
        # The node alternately receives and sends VMs, so its capacity is for the earlier move.
        gives = move.destination in self._sources[MoveState.WAITING]
        if gives and move.destination in self._destinations[MoveState.WAITING]:
            return True
        if move.outcome == AFTER_NEIGHBOURS:
            return self._prepare(move, MoveState.WAITING)
        return move.outcome == AFTER_ALL and bool(self._vms)

    def to_wait_for(self, move: PlannedMove) -> str:
        """Return after which moves a refused move is checked again; empty if none precedes it."""
        if self._prepare(move, MoveState.WAITING):
            return AFTER_NEIGHBOURS
        return AFTER_ALL if self._vms else ""

    def _prepare(self, move: PlannedMove, state: MoveState) -> bool:
        """Return whether a move in ``state`` leaves the destination or arrives at the source."""
        return move.destination in self._sources[state] or move.source in self._destinations[state]


def due_moves(moves: Sequence[PlannedMove]) -> Iterator[tuple[int, str]]:
    """Yield the position of each move that may be checked now, and its ``to_wait_for``."""
    earlier = EarlierMoves()
    for position, move in enumerate(moves):
        if move.state is MoveState.WAITING and not earlier.hold_up(move):
            yield position, earlier.to_wait_for(move)
        if move.state in OPEN:
            earlier.add(move)
