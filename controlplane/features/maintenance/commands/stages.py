"""Takes a node through the stages of its update, for the leader.

Each command names the mark that the leader has seen, and is refused if that has changed.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.cluster import StepDown
from controlplane.commands.node.drains import RequestDrain
from controlplane.commands.node.maintenance import (
    interrupted,
    put_entry,
    put_mark,
    put_outcome,
    put_run,
    return_node,
    shut_down_for_maintenance,
)
from controlplane.commands.node.nodes import put_cordon
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Author, Transaction
from controlplane.features.maintenance.commands.runs import LEADER, fail_node, stop_run
from controlplane.features.maintenance.guests import Fate, fate_of, obstacles
from shared.derived.maintenance import has_guest_on, is_shut_down
from shared.derived.problems import named
from shared.derived.vm_properties import is_told_to_stop
from shared.errors import StateConflict
from shared.model import Node, NodeState, ObservedPower, Power
from shared.parts.cluster.maintenance import (
    CommandState,
    EarlierCordon,
    NodeMaintenance,
    UpdateStage,
)
from shared.records.maintenance import MaintenanceRun, NodeOutcome, RunState

FAILED_IN_ROW_MAX = 2
# Each guest's shutdown takes two of a commit's 128 writes, and more with open operations.
STOPS_PER_COMMIT = 20


class BeginNode(Struct, frozen=True, kw_only=True):
    run_id: str
    node_id: str
    had: dict[str, int]

    def decide(self, transaction: Transaction) -> None:
        run = transaction.resource(MaintenanceRun, self.run_id)
        node = transaction.node(self.node_id)
        is_pending = node.id in run.ids(NodeOutcome.PENDING) and node.maintenance is None
        if run.state is not RunState.RUNNING or not is_pending:
            raise StateConflict(f"{node.name!r} is no longer due in {run.name}")
        mark = NodeMaintenance(
            run=run.id, stage=UpdateStage.CHECKING, since=transaction.now, had=self.had
        )
        transaction.put(replace(node, maintenance=mark, updated_at=transaction.now))
        put_outcome(transaction, run.id, node.id, NodeOutcome.ACTIVE)


class _Step(Struct, frozen=True, kw_only=True):
    node_id: str
    seen: NodeMaintenance

    def decide(self, transaction: Transaction) -> None:
        node = transaction.node(self.node_id)
        if node.maintenance != self.seen:
            raise StateConflict(f"the update of {node.name!r} has moved on")
        self.take(transaction, transaction.resource(MaintenanceRun, self.seen.run), node)

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        raise NotImplementedError


def _check_running(run: MaintenanceRun) -> None:
    if run.state is not RunState.RUNNING:
        raise StateConflict(f"{run.name} is {run.state.value}")


class NoteWait(_Step, frozen=True, kw_only=True):
    detail: str

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        put_mark(transaction, node.id, detail=self.detail)


class Advance(_Step, frozen=True, kw_only=True):
    """Goes to a stage that needs no other change."""

    stage: UpdateStage

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        put_mark(transaction, node.id, stage=self.stage)


class Evacuate(_Step, frozen=True, kw_only=True):
    """Cordons the node, and drains it of all guests but the ``stops`` and ``jobs``."""

    stops: tuple[str, ...]
    jobs: tuple[str, ...]
    steps: tuple[str, ...]
    no_return: frozenset[str]

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        _check_running(run)
        by = Author(run.by)
        if self.seen.cordon_reason is None:
            earlier = EarlierCordon(reason=node.cordon_reason, hands_off=node.hands_off)
            reason = node.cordon_reason if node.cordoned else f"maintenance run {run.name}"
            if not node.cordoned:
                put_cordon(transaction, node, by, cordoned=True, reason=reason)
            kept = earlier if node.cordoned else None
            put_mark(transaction, node.id, cordon_reason=reason, earlier_cordon=kept)
        drain = RequestDrain(
            node_id=node.id,
            reason="",
            skip=(*self.stops, *self.jobs),
            steps=self.steps,
            no_return=self.no_return,
            by=by,
            run=run.id,
            auto_converge=run.options.auto_converge,
            max_downtime_ms=run.options.max_downtime_ms,
        ).decide(transaction)
        stage = UpdateStage.EVACUATING
        put_mark(transaction, node.id, stage=stage, drain=drain, stops=self.stops, jobs=self.jobs)


class CloseNode(_Step, frozen=True, kw_only=True):
    """Forbids starts on a node on which only the guests run that will be shut down."""

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        if why := next(obstacles(node, transaction.vms_on(node.id), self.seen.stops), ""):
            raise StateConflict(why)
        put_mark(transaction, node.id, stage=UpdateStage.READY, drain="")


class StopGuests(_Step, frozen=True, kw_only=True):
    """Shuts down the next guests that stay on the node."""

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        _check_running(run)
        vms = list(transaction.vms_on(node.id))
        if why := next(obstacles(node, vms, self.seen.stops), ""):
            raise StateConflict(why)
        guests = [vm for vm in vms if has_guest_on(vm, node) and not is_told_to_stop(vm)]
        guests = [vm for vm in guests if vm.spec.power is not Power.STOPPED and not vm.deleting]
        for vm in guests:
            if fate_of(vm, node, run.options, "it stays")[0] is not Fate.STOP:
                raise StateConflict(f"{vm.name!r} can no longer be shut down for the update")
        for vm in guests[:STOPS_PER_COMMIT]:
            shut_down_for_maintenance(transaction, vm, run.options.deadline_s, Author(run.by))


class SuspendHa(_Step, frozen=True, kw_only=True):
    """Records that no guest runs on a connected node, which is not fenced from now on."""

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        if why := next(obstacles(node, transaction.vms_on(node.id)), ""):
            raise StateConflict(why)
        is_idle = node.unreachable_since is None and not transaction.operations_on(node.id)
        if not is_idle or node.state is not NodeState.READY or not node.cordoned:
            raise StateConflict(f"{node.name!r} is unreachable, or has an open operation")
        if node.helpers:
            raise StateConflict("the helpers that read files from backups are ending")
        forced = sorted(
            vm.name
            for vm in transaction.vms_on(node.id)
            if vm.id in self.seen.stops and vm.spec.power is not Power.STOPPED
            if vm.status.power_seen is ObservedPower.STOPPED
        )
        if forced:
            put_entry(transaction, run.id, node.id, powered_off=named("guests", forced))
        mark = replace(self.seen, is_evacuated=True)
        transaction.put(replace(node, hands_off=True, maintenance=mark, updated_at=transaction.now))


class HandOver(_Step, frozen=True, kw_only=True):
    """Ends the term of the ``leader``, which runs on the node's machine."""

    leader: str

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        put_mark(transaction, node.id, step_downs=self.seen.step_downs + 1)
        StepDown(term=str(transaction.term), leader=self.leader, by=LEADER).decide(transaction)


class ReleaseForUpdate(_Step, frozen=True, kw_only=True):
    """Lets the terminal, or a person, update the node."""

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        _check_running(run)
        if why := next(obstacles(node, transaction.vms_on(node.id)), ""):
            raise StateConflict(why)
        assert self.seen.is_evacuated, "HA is suspended first"
        fresh = CommandState.NOT_STARTED
        put_mark(transaction, node.id, stage=UpdateStage.UPDATING, command=fresh)
        put_run(transaction, run.id, failed_in_row=0)
        transaction.event("node.update_ready", node.id, LEADER, name=node.name)


class Interrupt(_Step, frozen=True, kw_only=True):
    """Stops waiting for the terminal of a cancelled run, which must not continue its command."""

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        if run.is_attached and run.options.has_command:
            raise StateConflict(f"the terminal of {run.name} is back")
        mark = replace(interrupted(self.seen, node.last_boot_id), since=transaction.now)
        transaction.put(replace(node, maintenance=mark, updated_at=transaction.now))
        put_run(transaction, run.id, terminal="")


class FailNode(_Step, frozen=True, kw_only=True):
    why: str

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        fail_node(transaction, node, run.id, self.why)


class StopBefore(_Step, frozen=True, kw_only=True):
    """Stops the run before the node's update."""

    why: str

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        stop_run(transaction, run.id, f"before {node.name}: {self.why}")


def _spare_guests(transaction: Transaction, node: Node) -> bool:
    """Withdraw the power-off of guests that have not shut down yet; return whether of all.

    They stay held, so one that does shut down starts again.
    """
    if is_shut_down(transaction.cluster()):
        return True
    told = [
        vm for vm in transaction.vms_on(node.id) if is_told_to_stop(vm) and has_guest_on(vm, node)
    ]
    told = [vm for vm in told if vm.spec.power is not Power.STOPPED]
    for vm in told[:STOPS_PER_COMMIT]:
        put_vm(transaction, replace(vm, request=None))
    return len(told) <= STOPS_PER_COMMIT


class ReturnNode(_Step, frozen=True, kw_only=True):
    outcome: NodeOutcome
    detail: str = ""

    def take(self, transaction: Transaction, run: MaintenanceRun, node: Node) -> None:
        if not _spare_guests(transaction, node):
            return
        return_node(transaction, node.id, self.outcome, self.detail, Author(run.by))
        if self.outcome is NodeOutcome.NOT_EVACUATED:
            put_run(transaction, run.id, failed_in_row=run.failed_in_row + 1)
            if run.failed_in_row + 1 >= FAILED_IN_ROW_MAX:
                why = f"two nodes in a row could not be evacuated. {node.name}: {self.detail}"
                stop_run(transaction, run.id, why)
