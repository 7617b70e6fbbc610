"""Empties a node: cordons it, migrates its VMs, and rebinds stopped ones without local disks.

Level-triggered: each pass reads which VMs are still on the node and takes their next action, no
matter who started earlier ones. The node is drained only when nothing of any VM is left on it,
and no VM depends on its standby copies.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec.structs import replace

from controlplane.commands.node.drains import (
    DRAIN,
    cancel_moves,
    cordon_for,
    drained,
    journal_of,
    move_vm,
    note_ends,
    note_left,
    uncordon_again,
)
from controlplane.commands.sagas import is_past_return, unchanged
from controlplane.commands.upgrade import STORAGE_LEVEL, has_level
from controlplane.commands.vm.migrations import MOTIONLESS, MOVABLE_PHASES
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
from controlplane.sagas.drain_copies import copy_actions
from controlplane.sagas.migrate import MIGRATION
from controlplane.sagas.release import ASK_LIMIT, release_refusal, release_stopped
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import Ruled, unruled
from shared.derived.problems import problem
from shared.derived.states import vm_phase
from shared.derived.unpinned_vms import tie_by_data
from shared.derived.vm_properties import (
    LOCATED,
    PLACED,
    backup_tie,
    condition,
    device_tie,
    disks_change,
    migration_blocker,
    stopped_move_of,
    unknown_node,
)
from shared.errors import FieldError
from shared.journals.migration import DrainJournal, DrainTry, MigrationClaim, VmLeft
from shared.model import AttemptState, Node, NodeState, Power, Problem, Vm
from shared.records.history_entries import FinishedOperation
from shared.runtime.retry import backoff_delay

# Parameters.

# As many as the cluster migrates at once: more would only wait, and be planned on an old snapshot.
MOVES_AT_ONCE = 5
TRIES_MAX = 3
RETRY_FIRST = timedelta(seconds=20)
# A cancelled migration ends within seconds, unless one of its nodes is away. Then the cancelled
# drain uncordons the node first, and the migration ends once the guest's node is known.
RECALL_LIMIT = timedelta(seconds=60)
# A retry cannot change these. A guest that ended is started again, and its migration retried.
TERMINAL = frozenset({"unschedulable", "migration_blocked", "cancelled"})
# Migrations under way report several times a minute. The list of remaining VMs is written only
# after a quiet period of this length, so at most six times a minute.
QUIET_BEFORE_REPORT = timedelta(seconds=10)
# The drain's record holds a reason for each VM; a reason that names every node of a large cell
# would make the record too large for etcd.
REASON_CHARS_MAX = 400
NAMES_MAX = 5
NO_OTHER_NODE = "no other node with access to its disks can run it"
# An undo passes its stages in seconds; after this the migration counts as stuck.
STANDS_AFTER = timedelta(seconds=60)
# Five crashes in a row cost half a minute of back-off in all, and each further one more than all
# before it together, up to five minutes: such a VM is not about to stay up.
CRASHES_MAX = 5
# Counts from the moment a start is due: the permit and the guest's start take seconds.
RESTART_GRACE = timedelta(seconds=30)

# Actions and undos, in the order of the steps.


async def _cordon(context: StepContext) -> Outcome:
    return Done(cordon_for)


async def _uncordon(context: StepContext) -> Outcome:
    return Done(uncordon_again)


async def _evacuate(context: StepContext) -> Outcome:
    """Take the next action for one of the remaining VMs."""
    operation = context.operation
    node = context.state.nodes[operation.target].record
    vms = [context.state.vms[vm_id].record for vm_id in context.state.vm_ids_on(node.id)]
    if not vms:
        copied = copy_actions(context, node)
        return _report_remaining(context, node, copied) if copied else Done(drained)
    if context.is_off(node.id):
        raise StepFailed(_lost(node))
    if ends := _new_ends(context, node, vms):
        return Writes(note_ends(ends))
    planner, now = context.parts.capacity.planner(), _now(context)
    rules, copies = PlacementRules(context.state), has_level(context.state, STORAGE_LEVEL)
    at_rest = await context.parts.offload(
        lambda: [
            action_when_stopped(node, vm, planner, now, rules.applied, copies=copies) for vm in vms
        ]
    )
    chosen = chosen_alone = [
        (vm, _choose_action(context, node, vm, action))
        for vm, action in zip(vms, at_rest, strict=True)
    ]
    under_way = sum(_is_moving_away(context, node, vm) for vm in vms)
    found = grouped(context.state, node, vms) if under_way < MOVES_AT_ONCE else None
    if found is not None:
        chosen = await context.parts.offload(
            lambda: move_together(chosen_alone, found, planner, rules.applied)
        )
    for vm, action in chosen:
        if action.kind is DrainActionKind.MOVE and under_way < MOVES_AT_ONCE:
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
    return _report_remaining(context, node, [*chosen, *copy_actions(context, node)])


def _report_remaining(
    context: StepContext, node: Node, chosen: list[tuple[Vm, DrainAction]]
) -> Outcome:
    """Record the VMs that are still there. Raises StepFailed once none of them can leave."""
    staying = [vm for vm, action in chosen if action.kind is DrainActionKind.STAY]
    if staying and (unconnected := context.unconnected()):
        return Waits(f"{unconnected} may still connect, and take the remaining VMs")
    deaf = [node for each in context.state.nodes.values() if (node := each.record).deaf_since]
    if staying and any(_is_deaf_for_a_moment(context, node) for node in deaf):
        return Waits("libvirt on another node may be back soon, and take the remaining VMs")
    names = ", ".join(node.name for node in deaf[:NAMES_MAX])
    left = tuple(
        VmLeft(
            vm=vm.id,
            name=vm.name,
            reason=f"{action.reason}; libvirt on {names} does not answer"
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


def _is_deaf_for_a_moment(context: StepContext, node: Node) -> bool:
    """Return whether the libvirt of a connected node may have been restarted just now."""
    since = node.deaf_since
    if since is None or node.state is not NodeState.READY:
        return False
    return _now(context) - max(since, context.parts.since) <= ASK_LIMIT


async def _recall(context: StepContext) -> Outcome:
    """Cancel the migrations that can be cancelled; those past the switch complete.

    Those of a node that is off end by themselves, and find out where their guests are.
    """
    if context.is_off(context.operation.target):
        return Done(unchanged)
    tries = journal_of(context.operation).tries
    stored = [context.state.operations.get(attempt.operation) for attempt in tries]
    open_ones = [each.record for each in stored if each is not None]
    if any(not child.undoing and not is_past_return(child) for child in open_ones):
        return Writes(cancel_moves)
    if open_ones and not context.is_over_limit(RECALL_LIMIT):
        return Waits("its migrations must end first")
    return Done(unchanged)


# The workflow.

DRAINING = Saga(
    kind=DRAIN,
    steps=(
        # Guards against new VMs: the scheduler would place some on the node while it empties.
        Step(name="cordon", action=_cordon, undo=_uncordon),
        # Guards against users who start, stop or migrate its VMs meanwhile: every pass reads the
        # records again, and ``drained`` checks in its transaction that the node is empty.
        Step(name="evacuate", action=_evacuate, undo=_recall),
    ),
)

# Choice of an action for each VM.


def _choose_action(
    context: StepContext, node: Node, vm: Vm, at_rest: DrainAction | None
) -> DrainAction:
    """Return the next action for a VM that has anything on the node."""
    journal = journal_of(context.operation)
    here = vm.status.node == node.id
    if here and vm.id in journal.skip:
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
    if tie := backup_tie(vm):
        return DrainAction(DrainActionKind.WAIT, tie)
    if at_rest is not None:
        return _unless_refused(journal, vm, at_rest)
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
    """Return the action for a VM that does not run on the node; None for one to migrate.

    ``copies``: the cluster can copy the disks of stopped VMs.
    """
    elsewhere = vm.status.node != node.id or vm.status.unproven is not None
    if elsewhere or vm.status.migration is not None or vm.deleting:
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
    if not vm.spec.disks:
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
        "its disks are only here, too: shut it down before work on the node"
        if is_local and not copies
        else "stop it, and drain again"
    )
    return DrainAction(DrainActionKind.STAY, f"{device_tie(vm)}; {remedy}")


def _stays_stopped(vm: Vm, now: datetime) -> bool:
    """Return whether no start is about to end the copying of a VM's disks."""
    if vm.spec.power is Power.STOPPED:
        return True
    placed = condition(vm, PLACED)
    return placed is not None and not placed.status and now >= placed.since + RESTART_GRACE


def _action_with_local_disk(vm: Vm, disk: str, now: datetime) -> DrainAction:
    """Wait for a while for a VM that should run: one that keeps starting can only leave live."""
    has = f"it is {vm_phase(vm).value} and has its disk {disk} on this node"
    if vm.spec.devices:
        return DrainAction(
            DrainActionKind.STAY,
            f"{has}, and a VM with devices cannot migrate: delete it, or leave it",
        )
    if vm.spec.power is Power.STOPPED:
        return DrainAction(
            DrainActionKind.STAY, f"{has}: start it, so that it can migrate, or delete it"
        )
    due = max(vm.updated_at, vm.status.not_before or vm.updated_at)
    if vm.status.crashes <= CRASHES_MAX and now < due + RESTART_GRACE:
        return DrainAction(DrainActionKind.WAIT, f"{has}: it will migrate once it runs again")
    return DrainAction(
        DrainActionKind.STAY,
        f"{has}: find out why it stops after each start, so that it can migrate, or delete it",
    )


def _migration_delay(context: StepContext, claim: MigrationClaim) -> str:
    """Return what an open migration waits for; empty when it makes progress."""
    away = [each for each in (claim.source, claim.destination) if each and _is_away(context, each)]
    if away:
        return f"its migration waits for node {' and '.join(_describe_away(context, away))}"
    stored = context.state.operations.get(claim.operation)
    stands = stored is not None and claim.stage in MOTIONLESS
    if stored is not None and stands and _now(context) - stored.record.updated_at > STANDS_AFTER:
        return (
            f"its migration ({claim.operation}) is stuck at {claim.stage.value!r}: check whether "
            "the libvirtd of both of its nodes answers"
        )
    return ""


def _is_moving_away(context: StepContext, node: Node, vm: Vm) -> bool:
    """Return whether a VM counts towards the migrations at once.

    A migration whose destination is away, or that is being undone, moves nothing, perhaps for days.
    While the drained node itself is away nothing moves at all, and started migrations still count:
    starting more would gain nothing.
    """
    claim = vm.status.migration
    if stopped_move_of(vm) is not None:
        return vm.status.node == node.id
    if claim is None or vm.status.node != node.id or claim.stage in MOTIONLESS:
        return False
    return claim.destination is None or not _is_away(context, claim.destination)


def _describe_away(context: StepContext, away: list[str]) -> list[str]:
    found = []
    for node_id in away:
        node = context.state.find(Node, node_id)
        is_deaf = node is not None and node.state is NodeState.READY
        why = "whose libvirtd does not answer" if is_deaf else "which is not connected"
        found.append(f"{node_id if node is None else node.name}, {why}")
    return found


def _is_away(context: StepContext, node_id: str) -> bool:
    stored = context.state.nodes.get(node_id)
    return stored is None or stored.record.unheard_since is not None


def _action_after_tries(context: StepContext, journal: DrainJournal, vm: Vm) -> DrainAction:
    attempt = next((each for each in journal.tries if each.vm == vm.id), None)
    if attempt is None:
        return DrainAction(DrainActionKind.MOVE)
    if attempt.ended_at is None:
        return DrainAction(
            DrainActionKind.WAIT
        )  # It has released the VM, and ends with its next commit.
    reason = attempt.detail or "its migration failed"
    if attempt.count >= TRIES_MAX or attempt.code in TERMINAL:
        return DrainAction(DrainActionKind.STAY, reason)
    pause = backoff_delay(attempt.count, RETRY_FIRST)
    # An end that is still to come is from a leader whose clock was wrong.
    if not attempt.ended_at <= _now(context) < attempt.ended_at + pause:
        return DrainAction(DrainActionKind.MOVE)
    return DrainAction(DrainActionKind.WAIT, f"{reason}; another migration will be tried")


# Outcomes of the drain's migrations.


def _new_ends(context: StepContext, node: Node, vms: list[Vm]) -> tuple[DrainTry, ...]:
    """Return the tries that ended since the last pass and left their VM on the node."""
    here = {vm.id for vm in vms if vm.status.node == node.id}
    return tuple(
        _ended(context, each)
        for each in journal_of(context.operation).tries
        if each.vm in here
        and each.ended_at is None
        and each.operation not in context.state.operations
    )


def _ended(context: StepContext, attempt: DrainTry) -> DrainTry:
    """Return a try with its outcome from history, if history still has it."""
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
    return f"{text[:REASON_CHARS_MAX]}... (all of it: novacron op show {operation_id})"


def _describe_error(error: Problem) -> str:
    reasons = "; ".join(
        f"{each.pointer.rpartition('/')[2]}: {each.message}" for each in error.errors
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
        f"node {node.name!r} was lost while it was drained: its VMs start elsewhere where their "
        "disks can be reached",
    )


def _incomplete(node: Node, left: tuple[VmLeft, ...]) -> Problem:
    errors = tuple(FieldError(f"/vms/{each.name}", "left", each.reason) for each in left)
    return problem(
        "drain_incomplete",
        f"{len(left)} VM{'s' * (len(left) > 1)} could not leave {node.name!r}, which stays "
        "cordoned",
        errors,
    )
