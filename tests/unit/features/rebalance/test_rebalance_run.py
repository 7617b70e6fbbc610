"""Tests the parts of a rebalancing's saga: the order of moves, the journal, and what holds it."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.rebalance_journal import journal_of
from controlplane.commands.sagas import EndUndone
from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.features.rebalance.commands.holds import why_over
from controlplane.features.rebalance.commands.moves import (
    begin_move,
    note_end,
    note_plan,
    withdraw_move,
)
from controlplane.features.rebalance.commands.requests import RequestRebalance
from controlplane.features.rebalance.sagas.order import AFTER_ALL, AFTER_NEIGHBOURS, due_moves
from controlplane.sagas.migrate import MIGRATION
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.journals.rebalancing import (
    REBALANCE,
    MovePurpose,
    MoveState,
    PlannedMove,
    RebalanceOrder,
)
from shared.parts.cluster.rebalance_settings import RebalanceMode, RebalanceSettings
from shared.records.cluster import Cluster
from shared.records.history_entries import FinishedOperation
from tests.worlds.core.move_world import MoveWorld
from tests.worlds.core.restoration import history_of, items_of, made
from tests.worlds.core.world import USER

MOVING, DONE = MoveState.MOVING, MoveState.DONE
NIGHT = datetime(2026, 3, 1, 1, tzinfo=UTC)
ONE_AT_ONCE = MigrationLimits(cluster=1)


def move(way: str, state: MoveState = MoveState.WAITING, outcome: str = "") -> PlannedMove:
    """Return the move "x:ab" of the VM x from node a to node b."""
    vm, source, destination = way[0], way[2], way[3]
    return PlannedMove(
        vm=vm,
        name=vm,
        source=source,
        destination=destination,
        purpose=MovePurpose.EVEN,
        state=state,
        outcome=outcome,
    )


ORDERS = {
    "same direction": ([move("x:ab", MOVING), move("y:ab")], {1: AFTER_ALL}),
    "room that is being made": ([move("x:ab", MOVING), move("y:ca"), move("z:cd")], {2: AFTER_ALL}),
    "second half of an exchange": ([move("x:ab", MOVING), move("y:ba")], {}),
    "after the first half": ([move("x:ab", DONE), move("y:ba")], {1: ""}),
    "same VM": ([move("x:ab"), move("x:bc")], {0: ""}),
    "overtakes": (
        [move("x:ab"), move("y:ca"), move("z:de")],
        {0: "", 1: AFTER_NEIGHBOURS, 2: AFTER_ALL},
    ),
    "was refused ahead of its turn": (
        [move("x:ab"), move("y:ca", outcome=AFTER_NEIGHBOURS), move("z:de", outcome=AFTER_ALL)],
        {0: ""},
    ),
    "room of an earlier one": (
        [move("x:ab"), move("y:ba", outcome=AFTER_NEIGHBOURS), move("z:cb")],
        {0: ""},
    ),
}


@pytest.mark.parametrize("case", ORDERS)
def test_move_waits_only_for_earlier_ones_that_it_counts_on(case: str) -> None:
    moves, due = ORDERS[case]

    assert dict(due_moves(moves)) == due


@pytest.mark.parametrize(
    ("minutes", "relieves", "words"), [(59, "", ""), (60, "", "window"), (60, "node-1", "")]
)
def test_automatic_run_ends_with_its_window_unless_it_relieves(
    minutes: int, relieves: str, words: str
) -> None:
    settings = RebalanceSettings(mode=RebalanceMode.AUTO, at=("01:00",), window_min=60)
    cluster = Cluster(id="cluster-1", cell="a", created_at=NIGHT, rebalance=settings)
    order = RebalanceOrder(automatic=True, relieves=relieves)

    why = why_over(cluster, order, NIGHT + timedelta(minutes=minutes))

    assert (words in why, bool(why)) == (True, bool(words))


class Planned(MoveWorld):
    """A run that has planned to move one VM."""

    def __init__(self, *, automatic: bool = False) -> None:
        super().__init__()
        self.state.put(Cluster(id="cluster-1", cell="a", created_at=NIGHT), self.state.revision)
        self.vm_id = self.running()
        order = RebalanceOrder(automatic=automatic)
        self.run_id = self.apply(RequestRebalance(order=order, steps=("plan", "move"), by=USER))
        way = replace(move("x:ab"), vm=self.vm_id, source=self.node_id, destination=self.other_id)
        self.finish(self.run_id, "plan", note_plan((way,), "", left_out=False))

    def begin(self) -> PlannedMove:
        effect = begin_move(0, MIGRATION.names, MIGRATION.no_return, ONE_AT_ONCE, lambda *_: None)
        self.note(self.run_id, "move", effect)
        return self.move()

    def move(self) -> PlannedMove:
        return journal_of(self.operation(self.run_id)).moves[0]


def test_a_journal_holds_short_reasons_and_its_warnings_reach_the_run() -> None:
    world = Planned()
    plan = note_plan(
        (replace(world.move(), reason="x" * 9000),), "", left_out=False, warnings=("!",)
    )
    world.note(world.run_id, "move", plan)
    world.note(world.run_id, "move", note_end)

    assert len(world.move().reason) < 400
    assert "!" in world.operation(world.run_id).notes


def test_move_is_not_begun_while_a_persons_migration_waits_for_the_slot() -> None:
    world = Planned()
    world.migrate(world.running("db-1"))

    with pytest.raises(StateConflict, match="ahead of it"):
        world.begin()
    assert world.state.vms[world.vm_id].record.status.migration is None


def test_automatic_run_begins_no_move_unless_the_mode_is_auto() -> None:
    with pytest.raises(StateConflict, match="no longer auto"):
        Planned(automatic=True).begin()


def test_transaction_drops_the_move_of_a_vm_that_has_got_other_work() -> None:
    world = Planned()
    world.act(world.vm_id, VmAction.REBOOT)

    assert world.begin().state is MoveState.DROPPED
    assert world.state.vms[world.vm_id].record.status.migration is None


def test_withdrawn_move_waits_again_once_its_migration_has_ended() -> None:
    world = Planned()
    child = world.begin().operation
    world.note(world.run_id, "move", withdraw_move(0))
    assert world.move().state is MOVING

    world.apply(EndUndone(operation_id=child))

    assert (world.move().state, world.move().operation) == (MoveState.WAITING, "")


def test_restore_ends_a_run_and_leaves_no_move_open() -> None:
    world = Planned()
    world.begin()

    entries = history_of(made(items_of(world)), world.state.last_seq)

    ended = (each.operation for each in entries if isinstance(each, FinishedOperation))
    (run,) = (each for each in ended if each.kind == REBALANCE)
    assert [each.state for each in journal_of(run).moves] == [MoveState.DROPPED]
