"""Drains a node: cordons it, waits until routers have left it, then moves all VMs off it.

The saga is level-triggered. Each pass reads which VMs are still on the node, whoever started or
moved them meanwhile, and chooses one action for each:

- MOVE: start a migration as a child operation. The journal counts these *tries* for each VM.
- RELEASE: unbind or rebind a stopped VM that has no local disks.
- WAIT: the VM is leaving, or may be able to leave soon.
- STAY: the VM cannot leave.

The drain succeeds only when no VM has a guest or files on the node, and no VM depends on the node's
standby copies. When all remaining VMs must stay, the drain fails and the node stays cordoned.
The drain of a maintenance run moves only guests: stopped VMs and standby copies stay.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec.structs import replace

from controlplane.commands.network.gateways import routers_at_drain
from controlplane.commands.node.drains import (
    DRAIN,
    cancel_moves,
    cordon_for,
    drained,
    draining_nodes,
    due_nodes,
    journal_of,
    move_vm,
    note_ends,
    note_left,
    to_move,
    uncordon_again,
)
from controlplane.commands.sagas import is_past_return, unchanged
from controlplane.commands.upgrade import STORAGE_LEVEL, has_level
from controlplane.commands.vm.migration_requests import MOVABLE_PHASES
from controlplane.commands.vm.migrations import IDLE_STAGES
from controlplane.rules.masks import PlacementRules
from controlplane.sagas.context import (
    Done,
    Outcome,
    Saga,
    Step,
    StepContext,
    StepFailed,
    Waits,
    Writes,
)
from controlplane.sagas.drain_action import (
    DrainAction,
    DrainActionKind,
    grouped,
    move_together,
)
from controlplane.sagas.drain_copies import copy_actions, standby_vm_action
from controlplane.sagas.migrate import MIGRATION
from controlplane.sagas.release import ASK_LIMIT, release_refusal, release_stopped
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import Ruled, unruled
from shared.derived.disk_claims import backup_tie
from shared.derived.live_changes import change_tie
from shared.derived.maintenance import unfinished_work
from shared.derived.problems import problem
from shared.derived.start_order import start_wait
from shared.derived.states import vm_phase
from shared.derived.unpinned_vms import tie_by_data
from shared.derived.vm_properties import (
    LOCATED,
    PLACED,
    condition,
    device_tie,
    disks_change,
    is_arriving,
    is_standby_vm,
    migration_blocker,
    stopped_move_of,
    unknown_node,
)
from shared.errors import FieldError
from shared.journals.migration import DrainJournal, DrainTry, MigrationClaim, VmLeft
from shared.model import AttemptState, Node, NodeState, Power, Problem, Vm
from shared.parts.ovn import OvnState
from shared.records.history_entries import FinishedOperation
from shared.runtime.retry import backoff_delay

# Parameters.

# Matches the cluster's concurrent migrations: more would only queue, with outdated placements.
MOVES_AT_ONCE = 5
TRIES_MAX = 3
RETRY_FIRST = timedelta(seconds=20)
# A cancelled migration ends within seconds, unless one of its nodes is unreachable. After this time
# a cancelled drain uncordons the node anyway; the migration ends once its guest is located.
CANCEL_LIMIT = timedelta(seconds=60)
# Error codes that a retry cannot fix. ``guest_ended`` is not among them: the guest is restarted.
TERMINAL = frozenset({"unschedulable", "migration_blocked", "cancelled"})
# Running migrations report several times a minute. The list of remaining VMs is written only when
# the drain's record has not changed for this long, so at most six times a minute.
QUIET_BEFORE_REPORT = timedelta(seconds=10)
# The drain's record holds a reason for each VM. Reasons that name every node of a large cluster
# would make the record too large for etcd.
REASON_CHARS_MAX = 400
NAMES_MAX = 5
NO_OTHER_NODE = "no other node with access to its disks can run it"
# Each stage of a rollback takes seconds; after this time the migration is reported as stuck.
STUCK_AFTER = timedelta(seconds=60)
# The drain stops waiting for a VM in a crash loop. The first five crashes cost 30 s of backoff in
# total; each further crash costs more than all earlier ones together, up to five minutes.
CRASHES_MAX = 5
# Counts from the moment a start is due: the permit and the guest's start take seconds.
RESTART_GRACE = timedelta(seconds=30)
# Gateways move within a second. If they do not, OVN fails over when the node goes down.
GATEWAYS_LIMIT = timedelta(seconds=30)

# Actions and undos, in the order of the steps.


async def _cordon(context: StepContext) -> Outcome:
    return Done(cordon_for)


async def _uncordon(context: StepContext) -> Outcome:
    return Done(uncordon_again)


async def _evacuate(context: StepContext) -> Outcome:
    """Take the next action for one of the remaining VMs."""
    operation = context.operation
    node = context.state.nodes[operation.target].record
    if _gateways_are_moving(context, node):
        return Waits("the gateways of routers move first")
    journal = journal_of(operation)
    vms = to_move(journal, node, (stored.record for stored in context.state.vms_on(node.id)))
    if not vms and node.helpers:
        return Waits("the helpers that read files from backups are ending")
    if not vms:
        copied = [] if journal.run else copy_actions(context, node)
        return _report_remaining(context, node, copied) if copied else Done(drained)
    if context.is_off(node.id):
        raise StepFailed(_lost(node))
    if ends := _newly_ended_tries(context, node, vms):
        return Writes(note_ends(ends))
    planner, now = context.parts.capacity.planner(), _now(context)
    rules, copies = PlacementRules(context.state), has_level(context.state, STORAGE_LEVEL)
    if_stopped = await context.parts.offload(
        lambda: [
            action_when_stopped(node, vm, planner, now, rules.applied, copies=copies) for vm in vms
        ]
    )
    chosen = chosen_alone = [
        (vm, _choose_action(context, node, vm, action))
        for vm, action in zip(vms, if_stopped, strict=True)
    ]
    in_progress = sum(_is_moving_away(context, node, vm) for vm in vms)
    found = grouped(context.state, node, vms) if in_progress < MOVES_AT_ONCE else None
    if found is not None:
        if journal.run:
            planner.defer(due_nodes(context.state, operation))
        chosen = await context.parts.offload(
            lambda: move_together(chosen_alone, found, planner, rules.applied)
        )
    for vm, action in chosen:
        if action.kind is DrainActionKind.MOVE and in_progress < MOVES_AT_ONCE:
            return Writes(
                move_vm(
                    vm.id,
                    MIGRATION.names,
                    MIGRATION.no_return,
                    action.new_node,
                    dict(action.companions),
                )
            )
    for vm, action in chosen:  # After the migrations: asking a node may be slow.
        if action.kind is DrainActionKind.RELEASE:
            return await release_stopped(context, vm, action.new_node)
    copied = [] if journal.run else copy_actions(context, node)
    return _report_remaining(context, node, [*chosen, *copied])


def _gateways_are_moving(context: StepContext, node: Node) -> bool:
    """Return whether the leader is about to give a node's routers to their next gateways."""
    ovn = context.parts.ovn
    if ovn is None or ovn.condition is not OvnState.SERVING:
        return False
    routers = routers_at_drain(context.state, node.id, draining_nodes(context.state))
    can_move = any(leaves for _, leaves in routers)
    return can_move and not context.is_over_limit(GATEWAYS_LIMIT)


def _report_remaining(
    context: StepContext, node: Node, chosen: list[tuple[Vm, DrainAction]]
) -> Outcome:
    """Record the remaining VMs and their reasons. Raises StepFailed once none of them can leave."""
    staying = [vm for vm, action in chosen if action.kind is DrainActionKind.STAY]
    if staying and (unconnected := context.unconnected()):
        return Waits(f"{unconnected} may still connect, and take the remaining VMs")
    nodes = (stored.record for stored in context.state.nodes.values())
    libvirt_down = [other for other in nodes if other.libvirt_down_since]
    if staying and any(_libvirt_may_be_restarting(context, node) for node in libvirt_down):
        return Waits("libvirt on another node may be back soon, and take the remaining VMs")
    names = ", ".join(node.name for node in libvirt_down[:NAMES_MAX])
    left = tuple(
        VmLeft(
            vm=vm.id,
            name=vm.name,
            reason=f"{action.reason}; libvirt on {names} does not respond"
            if names and action.reason == NO_OTHER_NODE
            else action.reason,
        )
        for vm, action in chosen
        if action.reason
    )
    is_final = len(staying) == len(chosen)
    is_quiet = _now(context) - context.operation.updated_at >= QUIET_BEFORE_REPORT
    if left != journal_of(context.operation).left and (is_final or is_quiet):
        return Writes(note_left(left))
    if is_final:
        raise StepFailed(_incomplete(node, left))
    return Waits(f"{len(chosen) - len(staying)} VMs are leaving the node")


def _libvirt_may_be_restarting(context: StepContext, node: Node) -> bool:
    """Return whether a connected node's libvirtd may only be restarting."""
    since = node.libvirt_down_since
    if since is None or node.state is not NodeState.READY:
        return False
    return _now(context) - max(since, context.parts.since) <= ASK_LIMIT


async def _cancel_migrations(context: StepContext) -> Outcome:
    """Cancel the drain's migrations; those past their switchover run to completion.

    If the node is powered off, its migrations end by themselves once they have located their
    guests.
    """
    if context.is_off(context.operation.target):
        return Done(unchanged)
    tries = journal_of(context.operation).tries
    stored = [context.state.operations.get(attempt.operation) for attempt in tries]
    children = [child.record for child in stored if child is not None]
    if any(not child.undoing and not is_past_return(child) for child in children):
        return Writes(cancel_moves)
    if children and not context.is_over_limit(CANCEL_LIMIT):
        return Waits("its migrations must finish first")
    return Done(unchanged)


# The workflow.

DRAINING = Saga(
    kind=DRAIN,
    steps=(
        # Keeps the scheduler from placing new VMs on the node during the drain.
        Step(name="cordon", action=_cordon, undo=_uncordon),
        # Survives users who start, stop or migrate VMs meanwhile: every pass reads the records
        # again, and ``drained`` checks in its transaction that the node is empty.
        Step(name="evacuate", action=_evacuate, undo=_cancel_migrations),
    ),
)

# Choice of an action for each VM.


def _choose_action(
    context: StepContext, node: Node, vm: Vm, if_stopped: DrainAction | None
) -> DrainAction:
    """Return the next action for a VM that has a guest or files on the node."""
    journal = journal_of(context.operation)
    here = vm.status.node == node.id
    if journal.run and vm.status.migration is None and (work := unfinished_work(vm, node)):
        return DrainAction(DrainActionKind.STAY if is_arriving(vm) else DrainActionKind.WAIT, work)
    if here and vm.id in journal.skip and not journal.run:
        return DrainAction(DrainActionKind.STAY, "the drain was asked to skip it")
    if vm.status.unproven is not None:
        return DrainAction(DrainActionKind.WAIT, unknown_node(vm))
    if vm.deleting:
        return DrainAction(DrainActionKind.WAIT, "it is being deleted")
    if vm.status.migration is not None:
        located = condition(vm, LOCATED)
        delay = _migration_delay(context, vm.status.migration)
        return DrainAction(DrainActionKind.WAIT, delay if located is None else located.message)
    if stopped_move_of(vm) is not None:
        return DrainAction(DrainActionKind.WAIT, "" if here else "its disks are being copied here")
    if not here:
        return DrainAction(
            DrainActionKind.WAIT,
            "it has moved, but its files on this node could not be deleted yet",
        )
    if is_standby_vm(vm):
        return standby_vm_action(context, vm)
    if tie := backup_tie(vm) or change_tie(vm):
        return DrainAction(DrainActionKind.STAY if is_arriving(vm) else DrainActionKind.WAIT, tie)
    if if_stopped is not None:
        return _unless_refused(journal, vm, if_stopped)
    return _action_after_tries(context, journal, vm)


def action_when_stopped(
    node: Node,
    vm: Vm,
    planner: Planner,
    now: datetime,
    ruled: Ruled = unruled,
    *,
    copies: bool = False,
) -> DrainAction | None:
    """Return the action for a VM that cannot simply be migrated; None for a VM that can.

    ``copies`` says whether the cluster supports copying the disks of stopped VMs.
    """
    elsewhere = vm.status.node != node.id or vm.status.unproven is not None
    if elsewhere or vm.status.migration is not None or vm.deleting:
        return DrainAction(DrainActionKind.WAIT)
    if vm.transit and vm.transit.arrival and vm.transit.arrival.plan:
        return DrainAction(DrainActionKind.WAIT)
    if tie := migration_blocker(vm):
        return DrainAction(DrainActionKind.STAY, tie)
    if vm_phase(vm) in MOVABLE_PHASES:
        return _stay_with_device(node, vm, copies=copies) if vm.spec.devices else None
    attempt = vm.status.attempt
    if attempt is not None and attempt.state is not AttemptState.ENDED:
        return DrainAction(DrainActionKind.WAIT, f"it is {vm_phase(vm).value}")
    if node.inventory is None or node.inventory.migration is None:
        return DrainAction(
            DrainActionKind.STAY,
            "its node's agent is too old to move a stopped VM: upgrade the agent",
        )
    if vm.adoption is not None:
        return DrainAction(
            DrainActionKind.STAY,
            f"it is {vm_phase(vm).value}, and its definition is only on this node: start it, so "
            "that it can migrate, or release it",
        )
    if tie := tie_by_data(vm):
        return DrainAction(DrainActionKind.STAY, f"it is {vm_phase(vm).value}, and {tie}")
    shared = node.shared_pools
    local = [disk.name for disk in vm.spec.disks if disk.pool not in shared]
    if local and copies and _stays_stopped(vm, now):
        is_busy = disks_change(vm) or vm.status.backup is not None
        return DrainAction(DrainActionKind.WAIT, "its disks are in use") if is_busy else None
    if local:
        return _action_with_local_disk(vm, local[0], now)
    # A device may be a disk, so its VM leaves only for a node with an interchangeable one.
    if not vm.spec.disks and not vm.spec.devices:
        return DrainAction(DrainActionKind.RELEASE)
    loads = planner.remove(vm)
    new_node = planner.place(ruled(vm, move_request(vm, node))).node
    planner.put_back(loads)
    if new_node is None:
        return DrainAction(DrainActionKind.STAY, NO_OTHER_NODE)
    return DrainAction(DrainActionKind.RELEASE, new_node=new_node)


def _stay_with_device(node: Node, vm: Vm, *, copies: bool) -> DrainAction:
    shared = node.shared_pools
    is_local = any(disk.pool not in shared for disk in vm.spec.disks)
    remedy = (
        "its disks are local, too: shut it down before maintenance on the node"
        if is_local and not copies
        else "stop it, and drain again"
    )
    return DrainAction(DrainActionKind.STAY, f"{device_tie(vm)}; {remedy}")


def _stays_stopped(vm: Vm, now: datetime) -> bool:
    """Return whether the VM is expected to stay stopped; a start would abort the disk copy."""
    if vm.spec.power is Power.STOPPED:
        return True
    placed = condition(vm, PLACED)
    return placed is not None and not placed.status and now >= placed.since + RESTART_GRACE


def _action_with_local_disk(vm: Vm, disk: str, now: datetime) -> DrainAction:
    """Return the action for a VM that is down, and whose local disk can only migrate live.

    The drain waits for a VM that is about to restart, unless the VM is in a crash loop.
    """
    has = f"it is {vm_phase(vm).value} and has its disk {disk} on this node"
    if vm.spec.devices:
        return DrainAction(
            DrainActionKind.STAY,
            f"{has}, and a VM with passthrough devices cannot migrate: delete it, or leave it",
        )
    if vm.spec.power is Power.STOPPED:
        return DrainAction(
            DrainActionKind.STAY, f"{has}: start it, so that it can migrate, or delete it"
        )
    due = max(vm.updated_at, vm.status.not_before or vm.updated_at)
    if start_wait(vm) or (vm.status.crashes <= CRASHES_MAX and now < due + RESTART_GRACE):
        return DrainAction(DrainActionKind.WAIT, f"{has}: it will migrate once it runs again")
    return DrainAction(
        DrainActionKind.STAY,
        f"{has}: find out why it stops after each start, so that it can migrate, or delete it",
    )


def _migration_delay(context: StepContext, claim: MigrationClaim) -> str:
    """Return what an open migration waits for; empty when it makes progress."""
    unreachable = [
        end for end in (claim.source, claim.destination) if end and _is_unreachable(context, end)
    ]
    if unreachable:
        nodes = " and ".join(_describe_unreachable(context, unreachable))
        return f"its migration is waiting for node {nodes}"
    stored = context.state.operations.get(claim.operation)
    is_idle = stored is not None and claim.stage in IDLE_STAGES
    if stored is not None and is_idle and _now(context) - stored.record.updated_at > STUCK_AFTER:
        return (
            f"its migration ({claim.operation}) is stuck at {claim.stage.value!r}: check whether "
            "libvirtd responds on both nodes"
        )
    return ""


def _is_moving_away(context: StepContext, node: Node, vm: Vm) -> bool:
    """Return whether a VM counts towards ``MOVES_AT_ONCE``.

    A migration that is being undone, or whose destination is unreachable, may be stalled for days
    and does not count. If the drained node itself is unreachable, its migrations still count,
    because further migrations would stall too.
    """
    claim = vm.status.migration
    if stopped_move_of(vm) is not None:
        return vm.status.node == node.id
    if claim is None or vm.status.node != node.id or claim.stage in IDLE_STAGES:
        return False
    return claim.destination is None or not _is_unreachable(context, claim.destination)


def _describe_unreachable(context: StepContext, unreachable: list[str]) -> list[str]:
    found = []
    for node_id in unreachable:
        node = context.state.find(Node, node_id)
        is_libvirt_down = node is not None and node.state is NodeState.READY
        why = "whose libvirtd does not respond" if is_libvirt_down else "which is not connected"
        found.append(f"{node_id if node is None else node.name}, {why}")
    return found


def _is_unreachable(context: StepContext, node_id: str) -> bool:
    stored = context.state.nodes.get(node_id)
    return stored is None or stored.record.unreachable_since is not None


def _action_after_tries(context: StepContext, journal: DrainJournal, vm: Vm) -> DrainAction:
    """Return the action for a migratable VM; failed tries are repeated with exponential backoff."""
    attempt = next((tried for tried in journal.tries if tried.vm == vm.id), None)
    if attempt is None:
        return DrainAction(DrainActionKind.MOVE)
    if attempt.ended_at is None:
        # The migration has released the VM, and ends with its next commit.
        return DrainAction(DrainActionKind.WAIT)
    reason = attempt.detail or "its migration failed"
    if attempt.count >= TRIES_MAX or attempt.code in TERMINAL:
        return DrainAction(DrainActionKind.STAY, reason)
    pause = backoff_delay(attempt.count, RETRY_FIRST)
    # An end time in the future was written by a leader with a wrong clock, and is ignored.
    if not attempt.ended_at <= _now(context) < attempt.ended_at + pause:
        return DrainAction(DrainActionKind.MOVE)
    return DrainAction(DrainActionKind.WAIT, f"{reason}; another migration will be tried")


# Outcomes of the drain's migrations.


def _newly_ended_tries(context: StepContext, node: Node, vms: list[Vm]) -> tuple[DrainTry, ...]:
    """Return the tries that ended since the last pass and left their VM on the node."""
    here = {vm.id for vm in vms if vm.status.node == node.id}
    return tuple(
        _ended(context, attempt)
        for attempt in journal_of(context.operation).tries
        if attempt.vm in here
        and attempt.ended_at is None
        and attempt.operation not in context.state.operations
    )


def _ended(context: StepContext, attempt: DrainTry) -> DrainTry:
    """Return the try as ended, with its migration's error if that is still in recent history."""
    state = context.state
    for seq in range(state.last_seq, state.last_seq - len(state.history), -1):
        entry = state.history.get(seq)
        if isinstance(entry, FinishedOperation) and entry.operation.id == attempt.operation:
            error, ended_at = entry.operation.error, entry.operation.updated_at
            if error is None:
                return replace(attempt, ended_at=ended_at)
            detail = shorten(_describe_error(error), attempt.operation)
            return replace(attempt, ended_at=ended_at, code=error.code, detail=detail)
    return replace(attempt, ended_at=_now(context))


def shorten(text: str, operation_id: str) -> str:
    if len(text) <= REASON_CHARS_MAX:
        return text
    return f"{text[:REASON_CHARS_MAX]}... (full text: novacron op show {operation_id})"


def _describe_error(error: Problem) -> str:
    reasons = "; ".join(
        f"{cause.pointer.rpartition('/')[2]}: {cause.message}" for cause in error.errors
    )
    return f"{error.detail}: {reasons}" if reasons else error.detail


def _unless_refused(journal: DrainJournal, vm: Vm, action: DrainAction) -> DrainAction:
    """Return the action, or STAY for a release that its new node has refused."""
    why = release_refusal(journal, vm) if action.kind is DrainActionKind.RELEASE else ""
    return DrainAction(DrainActionKind.STAY, why) if why else action


def _now(context: StepContext) -> datetime:
    return context.parts.clock.now()


def _lost(node: Node) -> Problem:
    return problem(
        "node_lost",
        f"node {node.name!r} was lost during the drain: its VMs restart on nodes that can access "
        "their disks",
    )


def _incomplete(node: Node, left: tuple[VmLeft, ...]) -> Problem:
    errors = tuple(FieldError(f"/vms/{vm.name}", "left", vm.reason) for vm in left)
    return problem(
        "drain_incomplete",
        f"{len(left)} VM{'s' * (len(left) > 1)} could not leave {node.name!r}, which stays "
        "cordoned",
        errors,
    )
