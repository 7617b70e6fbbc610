"""Bugs planted in rebalancing: in the room of a VM that moves, and in that for a large one."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from controlplane.features.rebalance.sagas.order import EarlierMoves
from controlplane.reconcilers.placement import capacity
from controlplane.scheduler import snapshot
from controlplane.scheduler.request import Load
from controlplane.services import snapshot_cache
from shared.journals.rebalancing import MoveState, PlannedMove
from shared.model import Vm


@contextmanager
def next_move_takes_room_too_early() -> Iterator[None]:
    """A move counts as made once it has begun, so the next one takes the room on its source."""
    loads_of, add = snapshot.loads_of, EarlierMoves.add

    def at_destination(vm: Vm) -> dict[str, Load]:
        loads, claim = loads_of(vm), vm.status.migration
        if claim is not None and claim.rebalances and claim.generation:
            del loads[claim.source]
        return loads

    def unless_begun(self: EarlierMoves, move: PlannedMove) -> None:
        if move.state is not MoveState.MOVING:
            add(self, move)

    with (
        patch.object(snapshot, "loads_of", at_destination),
        patch.object(EarlierMoves, "add", unless_begun),
    ):
        yield


@contextmanager
def freed_room_is_for_anybody() -> Iterator[None]:
    """The room that a run makes for a large VM is not held for it."""
    with (
        patch.object(snapshot_cache, "reserved_capacity", lambda *_: None),
        patch.object(capacity, "reserved_capacity", lambda *_: None),
    ):
        yield
