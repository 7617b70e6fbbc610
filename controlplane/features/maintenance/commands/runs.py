"""Starts, stops, cancels and resumes maintenance runs."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.maintenance import (
    UNVERIFIED,
    interrupted,
    next_run_name,
    put_mark,
    put_outcome,
    put_run,
    run_number,
)
from controlplane.commands.record_view import RecordView
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from shared.errors import StateConflict
from shared.model import Node, Operation
from shared.parts.cluster.maintenance import (
    CommandState,
    EarlierCordon,
    NodeMaintenance,
    UpdateStage,
)
from shared.records.maintenance import (
    LEASE_S,
    MaintenanceRun,
    NodeOutcome,
    RunNode,
    RunOptions,
    RunState,
)

LEADER = Author("leader")
# Older runs that have ended are deleted; their events stay in history.
RUNS_KEPT = 20
_TRIED_AGAIN = (NodeOutcome.NOT_EVACUATED, NodeOutcome.SKIPPED)


def reason_against_run(records: RecordView, own_id: str = "") -> str:
    """Return why no run can start or resume now; empty if one can."""
    if (cluster := records.cluster()) is not None and cluster.shutdown is not None:
        return "the cluster is shut down: start it first (novacron cluster start)"
    for run in records.all_of(MaintenanceRun):
        if run.is_active and run.id != own_id:
            return (
                f"maintenance run {run.name} is still active: wait for it, resume it or cancel it "
                f"(novacron cluster roll --resume {run.name}, or --cancel {run.name})"
            )
    return ""


def marked_nodes(records: RecordView, run: MaintenanceRun) -> list[tuple[Node, NodeMaintenance]]:
    nodes = (records.find(Node, node_id) for node_id in run.ids(NodeOutcome.ACTIVE))
    return [(node, node.maintenance) for node in nodes if node and node.maintenance]


def is_in_doubt(mark: NodeMaintenance) -> bool:
    """Return whether a person must say if a node's command is repeated."""
    is_open = mark.stage in (UpdateStage.UPDATING, UpdateStage.FAILED)
    return is_open and mark.command in (CommandState.STARTED, CommandState.FAILED)


class StartRun(Struct, frozen=True, kw_only=True, tag="start_maintenance_run"):
    """Returns the run's id. Raises StateConflict, UpgradeUnfinished."""

    nodes: tuple[RunNode, ...]
    options: RunOptions
    terminal: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "a rolling update")
        if why := reason_against_run(transaction):
            raise StateConflict(why)
        earlier = sorted(transaction.all_of(MaintenanceRun), key=run_number)
        for old in earlier[: 1 - RUNS_KEPT]:
            transaction.delete(MaintenanceRun, old.id)
        run = MaintenanceRun(
            id=transaction.new_id("maintenance-run"),
            name=next_run_name(earlier),
            created_at=transaction.now,
            updated_at=transaction.now,
            by=self.by.principal,
            options=self.options,
            nodes=self.nodes,
            terminal=self.terminal,
            is_attached=bool(self.terminal),
        )
        transaction.put(run)
        transaction.audit("maintenance_run.create", run.id, self.by)
        transaction.event("maintenance_run.created", run.id, self.by, name=run.name)
        return run.id


def stop_run(transaction: Transaction, run_id: str, reason: str) -> None:
    """Begin no further node. Those whose update has not begun are returned."""
    run = transaction.resource(MaintenanceRun, run_id)
    if run.state is RunState.RUNNING:
        put_run(transaction, run.id, state=RunState.STOPPED, reason=reason)
        transaction.event("maintenance_run.stopped", run.id, LEADER, name=run.name, reason=reason)


def fail_node(transaction: Transaction, node: Node, run_id: str, why: str) -> None:
    """Leave a node empty and cordoned until a person acts, and stop its run."""
    put_mark(transaction, node.id, stage=UpdateStage.FAILED, detail=why)
    transaction.event("node.not_updated", node.id, LEADER, name=node.name, reason=why)
    stop_run(transaction, run_id, f"{node.name}: {why}")


class EndRun(Struct, frozen=True, kw_only=True):
    """Ends a run in which no node is active, and none may begin.

    ``late`` says why a pending node may not; without it, none is pending.
    """

    run_id: str
    late: str = ""

    def decide(self, transaction: Transaction) -> None:
        run = transaction.resource(MaintenanceRun, self.run_id)
        if run.state is not RunState.RUNNING or run.ids(NodeOutcome.ACTIVE):
            return
        if run.ids(NodeOutcome.PENDING) and not self.late:
            return  # It was resumed meanwhile.
        reasons = []
        if failed := [e.name for e in run.nodes if e.outcome is NodeOutcome.NOT_EVACUATED]:
            reasons.append(f"{', '.join(failed[:10])} could not be evacuated")
        if left := len(run.ids(NodeOutcome.PENDING)):
            reasons.append(f"{self.late}, with {left} node{'s' * (left > 1)} left")
        if reasons:
            stop_run(transaction, run.id, "; ".join(reasons))
        else:
            put_run(transaction, run.id, state=RunState.SUCCEEDED)
            transaction.event("maintenance_run.succeeded", run.id, LEADER, name=run.name)


class CancelRun(Struct, frozen=True, kw_only=True, tag="cancel_maintenance_run"):
    """Ends a run for good, and returns its id. A command that is running is awaited.

    Raises NotFound, StateConflict.
    """

    run_id: str
    by: Author
    reason: str = ""

    def decide(self, transaction: Transaction) -> str:
        run = transaction.resource(MaintenanceRun, self.run_id)
        if run.state is RunState.SUCCEEDED:
            raise StateConflict(f"maintenance run {run.name} has already finished")
        for node, mark in marked_nodes(transaction, run):
            if mark.stage is UpdateStage.FAILED:
                # What a failed command has started on the node may still reboot it.
                boot = mark.old_boot if is_in_doubt(mark) else ""
                returning = replace(interrupted(mark, ""), old_boot=boot, since=transaction.now)
                transaction.put(replace(node, maintenance=returning, updated_at=transaction.now))
        if run.state is not RunState.CANCELLED:
            reason = self.reason or f"cancelled by {self.by.principal}"
            put_run(transaction, run.id, state=RunState.CANCELLED, reason=reason)
            transaction.audit("maintenance_run.cancel", run.id, self.by)
            transaction.event(
                "maintenance_run.cancelled", run.id, self.by, name=run.name, reason=reason
            )
        return run.id


class ResumeRun(Struct, frozen=True, kw_only=True, tag="resume_maintenance_run"):
    """Continues a run, with a new terminal if it needs one. Returns its id.

    Each node in doubt must be in ``repeat``, to run its command again, or in ``accept``, if a
    person has completed its update. Raises NotFound, StateConflict.
    """

    run_id: str
    terminal: str
    by: Author
    until: datetime | None = None
    repeat: tuple[str, ...] = ()
    accept: tuple[str, ...] = ()

    def decide(self, transaction: Transaction) -> str:
        run = transaction.resource(MaintenanceRun, self.run_id)
        self._check(transaction, run)
        for node, mark in marked_nodes(transaction, run):
            self._continue(transaction, node, mark)
        nodes = tuple(
            RunNode(node=entry.node, name=entry.name) if entry.outcome in _TRIED_AGAIN else entry
            for entry in run.nodes
        )
        put_run(
            transaction,
            run.id,
            state=RunState.RUNNING,
            reason="",
            nodes=nodes,
            options=replace(run.options, until=self.until),
            terminal=self.terminal,
            is_attached=bool(self.terminal),
            renewals=run.renewals + 1,
            failed_in_row=0,
        )
        transaction.audit("maintenance_run.resume", run.id, self.by)
        transaction.event("maintenance_run.resumed", run.id, self.by, name=run.name)
        return run.id

    def _continue(self, transaction: Transaction, node: Node, mark: NodeMaintenance) -> None:
        is_failed = mark.stage is UpdateStage.FAILED
        if (is_failed or is_in_doubt(mark)) and node.id in (*self.repeat, *self.accept):
            # The answer ends the doubt, and the cordon that was to remain for it.
            kept = mark.earlier_cordon
            kept = None if kept == EarlierCordon(reason=UNVERIFIED) else kept
            put_mark(transaction, node.id, is_interrupted=False, earlier_cordon=kept, step_downs=0)
            if node.id in self.repeat:  # Through the gates again: etcd's quorum may have changed.
                put_mark(transaction, node.id, stage=UpdateStage.STOPPING, is_touched=True)
            else:
                stage, done = UpdateStage.RETURNING, CommandState.SUCCEEDED
                put_mark(transaction, node.id, stage=stage, command=done, old_boot="")
        elif is_failed:
            put_mark(transaction, node.id, stage=UpdateStage.RETURNING)
        elif mark.drain and ((op := transaction.find(Operation, mark.drain)) is None or op.undoing):
            put_mark(transaction, node.id, drain="")  # The run's stop has ended it: drain again.

    def _check(self, transaction: Transaction, run: MaintenanceRun) -> None:
        if run.state not in (RunState.RUNNING, RunState.STOPPED):
            raise StateConflict(
                f"maintenance run {run.name} has ended ({run.state.value}): start a new one"
            )
        if why := reason_against_run(transaction, run.id):
            raise StateConflict(why)
        if run.is_attached and run.terminal != self.terminal:
            raise StateConflict(
                f"another terminal is running the commands of {run.name}: end it there. If it has "
                f"died, try again in {LEASE_S} s"
            )
        if run.options.needs_terminal and not self.terminal:
            raise StateConflict(
                f"{run.name} needs a terminal for its commands: novacron cluster roll --resume "
                f"{run.name}"
            )
        answered = {*self.repeat, *self.accept}
        marked = marked_nodes(transaction, run)
        if names := [n.name for n, mark in marked if is_in_doubt(mark) and n.id not in answered]:
            raise StateConflict(
                f"the command has failed, or may still be running, on {', '.join(names)}: check "
                "that, then say whether to repeat it"
            )


class DeleteRun(Struct, frozen=True, kw_only=True, tag="delete_maintenance_run"):
    """Returns the run's id. Raises NotFound, StateConflict."""

    run_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        run = transaction.resource(MaintenanceRun, self.run_id)
        if run.is_active:
            raise StateConflict(
                f"maintenance run {run.name} is still active: cancel it (novacron cluster roll "
                f"--cancel {run.name}), and wait until its nodes have returned"
            )
        transaction.delete(MaintenanceRun, run.id)
        transaction.audit("maintenance_run.delete", run.id, self.by)
        transaction.event("maintenance_run.deleted", run.id, self.by, name=run.name)
        return run.id


class SkipNode(Struct, frozen=True, kw_only=True):
    """Passes over a node that has not begun, or whose record is gone."""

    run_id: str
    node_id: str
    why: str

    def decide(self, transaction: Transaction) -> None:
        run, node = (
            transaction.resource(MaintenanceRun, self.run_id),
            transaction.find(Node, self.node_id),
        )
        if node is not None and node.maintenance is not None:
            raise StateConflict(f"the update of {node.name!r} has begun")
        put_outcome(transaction, run.id, self.node_id, NodeOutcome.SKIPPED, self.why)
        if node is not None:
            transaction.event("node.not_updated", node.id, LEADER, name=node.name, reason=self.why)
