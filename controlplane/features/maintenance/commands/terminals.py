"""Records what a run's terminal reports: that it is alive, its checks, and its commands."""

from __future__ import annotations

import enum

from msgspec import Struct

from controlplane.commands.node.maintenance import mark_of, put_mark, put_run
from controlplane.commands.transaction import Author, Transaction
from controlplane.features.maintenance.commands.runs import fail_node, stop_run
from shared.errors import StateConflict
from shared.model import Node
from shared.parts.cluster.maintenance import CommandState, NodeMaintenance, UpdateStage
from shared.records.maintenance import MaintenanceRun, RunState

# ssh exits with 255 when the reboot closes its connection.
SUCCESS, CONNECTION_CLOSED = 0, 255
CHECK_STAGES = (UpdateStage.CHECKING, UpdateStage.READY, UpdateStage.VERIFYING)


class Report(enum.Enum):
    CHECK_PASSED = "check_passed"
    CHECK_FAILED = "check_failed"
    COMMAND_STARTS = "command_starts"
    COMMAND_ENDED = "command_ended"


def _held_run(transaction: Transaction, run_id: str, terminal: str) -> MaintenanceRun:
    run = transaction.resource(MaintenanceRun, run_id)
    if not terminal or run.terminal != terminal:
        raise StateConflict(
            f"this terminal no longer runs the commands of {run.name}: another one has resumed it, "
            "or the control plane was restored"
        )
    return run


class RenewLease(Struct, frozen=True, kw_only=True, tag="renew_maintenance_lease"):
    """Returns the run's id. With ``ends``, the terminal has ended its commands, and leaves.

    A lease that has expired is taken again, unless another terminal has it. The terminal ends its
    commands at StateConflict or NotFound, and each one whose node is not UPDATING afterwards.
    """

    run_id: str
    terminal: str
    ends: bool = False

    def decide(self, transaction: Transaction) -> str:
        run = _held_run(transaction, self.run_id, self.terminal)
        put_run(transaction, run.id, is_attached=not self.ends, renewals=run.renewals + 1)
        return run.id


class ExpireLease(Struct, frozen=True, kw_only=True):
    """``renewals`` has not changed for the time of a lease, by the leader's monotonic clock."""

    run_id: str
    renewals: int

    def decide(self, transaction: Transaction) -> None:
        if transaction.resource(MaintenanceRun, self.run_id).renewals == self.renewals:
            put_run(transaction, self.run_id, is_attached=False)


class ReportStep(Struct, frozen=True, kw_only=True, tag="report_maintenance_step"):
    """Returns the run's id. A command is started only after COMMAND_STARTS has succeeded.

    ``stage`` is the one in which a check was made. A repeated report does nothing. Raises NotFound,
    StateConflict.
    """

    run_id: str
    terminal: str
    node_id: str
    report: Report
    by: Author
    stage: UpdateStage = UpdateStage.UNKNOWN
    exit_status: int = 0

    def decide(self, transaction: Transaction) -> str:
        run = _held_run(transaction, self.run_id, self.terminal)
        node = transaction.node(self.node_id)
        mark = node.maintenance if node.maintenance and node.maintenance.run == run.id else None
        if self.report is Report.COMMAND_STARTS:
            self._start(transaction, run, node)
        elif mark is not None and self.report is Report.COMMAND_ENDED:
            self._end(transaction, run, node, mark)
        elif mark is not None and mark.stage is self.stage and mark.stage in CHECK_STAGES:
            self._check(transaction, run, node, mark)
        return run.id

    def _start(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        mark = mark_of(node)
        is_due = mark.run == run.id and mark.stage is UpdateStage.UPDATING and run.is_attached
        if is_due and mark.command is CommandState.STARTED:
            return
        if not is_due or not run.options.has_command or run.state is not RunState.RUNNING:
            raise StateConflict(f"the command of node {node.name!r} is not due")
        old_boot = node.last_boot_id if run.options.reboots else ""
        put_mark(
            transaction, node.id, command=CommandState.STARTED, old_boot=old_boot, is_touched=True
        )
        transaction.audit("node.update", node.id, self.by)

    def _end(
        self, transaction: Transaction, run: MaintenanceRun, node: Node, mark: NodeMaintenance
    ) -> None:
        if mark.stage is not UpdateStage.UPDATING or mark.command is not CommandState.STARTED:
            return
        # Without a new boot as the proof, 255 may as well mean that ssh could not connect.
        if self.exit_status == SUCCESS or (self.exit_status == CONNECTION_CLOSED and mark.old_boot):
            done = CommandState.SUCCEEDED
            put_mark(transaction, node.id, stage=UpdateStage.RETURNING, command=done)
        else:
            put_mark(transaction, node.id, command=CommandState.FAILED)
            why = f"the command has failed with exit status {self.exit_status}"
            fail_node(transaction, node, run.id, why)

    def _check(
        self, transaction: Transaction, run: MaintenanceRun, node: Node, mark: NodeMaintenance
    ) -> None:
        why = f"--check has not succeeded in time (exit status {self.exit_status})"
        if self.report is Report.CHECK_PASSED:
            put_mark(transaction, node.id, is_checked=True)
        elif mark.stage is UpdateStage.VERIFYING:
            fail_node(transaction, node, run.id, why)
        else:
            stop_run(transaction, run.id, f"before {node.name}, {why}")
