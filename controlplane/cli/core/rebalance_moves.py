"""Puts the moves of a rebalancing into words, for its progress and for `op show`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from controlplane.cli.core.client import Client, path_of
from sdk.views.operation import OperationView
from sdk.views.rebalance import MoveView, RebalanceView

# The states of moves, in the order in which a summary counts them.
_WORDS = {"done": "moved", "dropped": "dropped", "failed": "failed", "moving": "moving"}
ENDED = frozenset({"done", "dropped", "failed"})


def run_of(client: Client, operation: OperationView) -> RebalanceView:
    """Return a rebalancing's journal with the names of its nodes. Raises like ``Client``."""
    return client.get_as(RebalanceView, path_of("rebalances", operation.id))


def summary_of(moves: Sequence[MoveView]) -> str:
    """Return the moves counted by state, such as "3 moved, 1 dropped"."""
    counts = Counter(move.state for move in moves)
    states = [state for state in {**_WORDS, **counts} if counts[state]]
    return ", ".join(f"{counts[state]} {_WORDS.get(state, state)}" for state in states)


def line_of(move: MoveView) -> str:
    route = f"{move.source_name} -> {move.destination_name}"
    why = f": {move.outcome}" if move.outcome else ""
    return f"{move.name} {route}: {_WORDS.get(move.state, move.state)}{why}"
