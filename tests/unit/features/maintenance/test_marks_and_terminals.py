"""The commands of a run: a node's cordon, the terminal's reports, and its lease."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.node.nodes import SetCordon
from controlplane.features.maintenance.commands import stages
from controlplane.features.maintenance.commands.runs import CancelRun, ResumeRun, StartRun
from controlplane.features.maintenance.commands.terminals import (
    ExpireLease,
    RenewLease,
    Report,
    ReportStep,
)
from controlplane.sagas.drain import DRAINING
from shared.errors import StateConflict
from shared.model import SCHEMA_LEVEL, Operation
from shared.parts.cluster.maintenance import CommandState, NodeMaintenance, UpdateStage
from shared.records.cluster import Cluster
from shared.records.maintenance import MaintenanceRun, NodeOutcome, RunNode, RunOptions, RunState
from tests.worlds.core.world import BORN, CELL, USER, CoreWorld

FIRST, SECOND = "terminal-1", "terminal-2"


class Roll(CoreWorld):
    """A run with a command, in which it is the turn of ``n1``."""

    def __init__(self, **options: Any) -> None:
        super().__init__()
        cluster = Cluster(id="cluster", cell=CELL, created_at=BORN, schema_level=SCHEMA_LEVEL)
        self.state.put(cluster, 1)
        nodes = (RunNode(node=self.node_id, name="n1"),)
        wanted = RunOptions(has_command=True, **options)
        self.run_id = self.apply(StartRun(nodes=nodes, options=wanted, terminal=FIRST, by=USER))
        self.apply(stages.BeginNode(run_id=self.run_id, node_id=self.node_id, had={}))

    @property
    def run(self) -> MaintenanceRun:
        run = self.state.find(MaintenanceRun, self.run_id)
        assert run is not None
        return run

    @property
    def mark(self) -> NodeMaintenance:
        mark = self.node().maintenance
        assert mark is not None
        return mark

    def step(self, kind: Any, **fields: Any) -> None:
        self.apply(kind(node_id=self.node_id, seen=self.mark, **fields))

    def evacuate(self) -> None:
        names, no_return = DRAINING.names, DRAINING.no_return
        self.step(stages.Evacuate, stops=(), jobs=(), steps=names, no_return=no_return)
        self.state.remove(Operation, self.mark.drain)
        self.step(stages.CloseNode)
        self.step(stages.SuspendHa)

    def release(self) -> Roll:
        self.evacuate()
        self.step(stages.ReleaseForUpdate)
        return self

    def tell(self, report: Report, terminal: str = FIRST, **fields: Any) -> None:
        run_id, node_id = self.run_id, self.node_id
        step = ReportStep(run_id=run_id, terminal=terminal, node_id=node_id, report=report, by=USER)
        self.apply(replace(step, **fields))

    def cordon(self, reason: str = "", *, cordoned: bool = True, hands_off: bool = False) -> None:
        cordon = SetCordon(node_id=self.node_id, cordoned=cordoned, reason=reason, by=USER)
        self.apply(replace(cordon, hands_off=hands_off))

    def expire(self) -> None:
        self.apply(ExpireLease(run_id=self.run_id, renewals=self.run.renewals))

    def renew(self, terminal: str = FIRST, *, ends: bool = False) -> None:
        self.apply(RenewLease(run_id=self.run_id, terminal=terminal, ends=ends))

    def resume(self, **answers: Any) -> None:
        self.apply(ResumeRun(run_id=self.run_id, terminal=SECOND, by=USER, **answers))


@pytest.mark.parametrize(
    ("earlier", "later", "kept"),
    [
        (None, None, (False, "", False)),
        (("fan", False), None, (True, "fan", False)),
        (("fan", True), None, (True, "fan", True)),
        (None, ("disk", False), (True, "disk", False)),
        (None, ("", False), (True, "", False)),
        (None, ("disk", True), (True, "disk", True)),
        (("fan", True), ("disk", False), (True, "disk", True)),
        (("fan", False), ("", False), (True, "fan", False)),
    ],
)
def test_returned_node_keeps_the_cordons_of_people(
    earlier: tuple[str, bool] | None, later: tuple[str, bool] | None, kept: tuple[bool, str, bool]
) -> None:
    roll = Roll()
    if earlier is not None:
        roll.cordon(earlier[0], hands_off=earlier[1])
    roll.release()
    if later is not None:
        roll.cordon(later[0], hands_off=later[1])
    assert roll.node().hands_off
    roll.step(stages.ReturnNode, outcome=NodeOutcome.UPDATED)
    node = roll.node()
    assert (node.cordoned, node.cordon_reason, node.hands_off) == kept


def test_uncordon_is_refused_while_a_terminal_updates_the_node() -> None:
    roll = Roll().release()
    roll.tell(Report.COMMAND_STARTS)
    with pytest.raises(StateConflict, match="is updating node"):
        roll.cordon(cordoned=False)
    roll.expire()
    roll.cordon(cordoned=False)
    assert (roll.mark.stage, roll.node().cordoned) == (UpdateStage.RETURNING, True)


def test_node_with_a_guest_is_neither_closed_nor_taken_out_of_ha() -> None:
    roll = Roll()
    roll.running()
    for kind in (stages.CloseNode, stages.SuspendHa, stages.ReleaseForUpdate):
        with pytest.raises(StateConflict, match="web-1 is still running"):
            roll.step(kind)


def test_step_is_refused_once_the_mark_has_changed() -> None:
    roll = Roll().release()
    seen = roll.mark
    roll.tell(Report.COMMAND_STARTS)
    back = stages.Advance(node_id=roll.node_id, seen=seen, stage=UpdateStage.STOPPING)
    assert "has moved on" in str(roll.refused(back))


@pytest.mark.parametrize(
    ("reboots", "exit_status", "stage"),
    [
        (True, 0, UpdateStage.RETURNING),
        (True, 255, UpdateStage.RETURNING),
        (True, 1, UpdateStage.FAILED),
        (False, 0, UpdateStage.RETURNING),
        (False, 255, UpdateStage.FAILED),
    ],
)
def test_exit_status_decides_once(reboots: bool, exit_status: int, stage: UpdateStage) -> None:
    roll = Roll(reboots=reboots).release()
    roll.tell(Report.COMMAND_STARTS)
    roll.join("n1", "boot-2")
    roll.tell(Report.COMMAND_STARTS)
    roll.tell(Report.COMMAND_ENDED, exit_status=exit_status)
    roll.tell(Report.COMMAND_ENDED, exit_status=int(not exit_status))
    assert (roll.mark.stage, roll.mark.old_boot) == (stage, "boot-1" * reboots)
    assert (roll.run.state is RunState.STOPPED) == (stage is UpdateStage.FAILED)


@pytest.mark.parametrize("why", ["not released", "expired", "cancelled", "stranger"])
def test_command_starts_only_when_it_is_due(why: str) -> None:
    roll = Roll() if why == "not released" else Roll().release()
    if why == "expired":
        roll.expire()
    elif why == "cancelled":
        roll.apply(CancelRun(run_id=roll.run_id, by=USER))
    with pytest.raises(StateConflict):
        roll.tell(Report.COMMAND_STARTS, SECOND if why == "stranger" else FIRST)
    assert roll.mark.command is CommandState.NOT_STARTED


def test_check_counts_only_in_its_stage() -> None:
    roll = Roll(has_check=True)
    roll.tell(Report.CHECK_PASSED, stage=UpdateStage.CHECKING)
    assert roll.mark.is_checked
    roll.evacuate()
    for report in (Report.CHECK_PASSED, Report.CHECK_FAILED):
        roll.tell(report, stage=UpdateStage.CHECKING)
    assert (roll.mark.is_checked, roll.run.state) == (False, RunState.RUNNING)
    roll.tell(Report.CHECK_FAILED, stage=UpdateStage.READY)
    assert (roll.mark.stage, roll.run.state) == (UpdateStage.READY, RunState.STOPPED)


def test_renewal_overtakes_an_expiry_and_takes_an_expired_lease_again() -> None:
    roll = Roll()
    late = ExpireLease(run_id=roll.run_id, renewals=roll.run.renewals)
    roll.renew()
    roll.apply(late)
    assert roll.run.is_attached
    roll.expire()
    roll.renew()
    with pytest.raises(StateConflict, match="another terminal"):
        roll.resume()


def test_second_terminal_replaces_one_that_has_left() -> None:
    roll = Roll()
    roll.renew(ends=True)
    roll.resume()
    roll.renew(SECOND)
    with pytest.raises(StateConflict, match="no longer runs"):
        roll.renew()


@pytest.mark.parametrize(
    ("answer", "stage"), [("repeat", UpdateStage.STOPPING), ("accept", UpdateStage.RETURNING)]
)
def test_answer_about_an_interrupted_command_ends_the_doubt(
    answer: str, stage: UpdateStage
) -> None:
    roll = Roll().release()
    roll.tell(Report.COMMAND_STARTS)
    roll.expire()
    roll.step(stages.Interrupt)
    roll.step(stages.FailNode, why="it lacks KVM")
    with pytest.raises(StateConflict, match="whether to repeat"):
        roll.resume()
    roll.resume(**{answer: (roll.node_id,)})
    mark = roll.mark
    assert (mark.stage, mark.is_interrupted, mark.earlier_cordon) == (stage, False, None)
