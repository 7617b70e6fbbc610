"""Live-migrates a running VM to another node.

The *claim* (``MigrationClaim`` in the VM's record) locks the VM against other operations and names
the two *ends*, source and destination. The saga changes nothing on a node directly. It writes a
*stage* into the claim; the agents carry the stage out, and report the state of their domain. A
report is *settled* when the agent has completed its stage.

- Success: PREPARE, TRANSFER, FINALIZE.
- Rollback of a transfer: ABORT, LOOK, CLEAN, RESUME.

In stage LOOK, both agents only report. It also follows a TRANSFER that ends without proof of the
guest's arrival.

Invariants: the VM changes its node only when the reports prove that the destination has the guest
(``migration_outcome.py``); libvirt's return code never decides. The source resumes the guest only
after the destination is proven to have none.
"""

from __future__ import annotations

from datetime import timedelta

from controlplane.commands.peers.marks import check_acknowledged
from controlplane.commands.sagas import unchanged
from controlplane.commands.vm.migration_queue import admit
from controlplane.commands.vm.migrations import (
    MIGRATE,
    begin_transfer,
    claim_destination,
    close_claim,
    drop_claim,
    note_wait,
    switch,
    to_stage,
)
from controlplane.sagas.cold_moves import is_cold, move_cold
from controlplane.sagas.companions import (
    check_companions,
)
from controlplane.sagas.context import (
    AlreadyComplete,
    Done,
    Outcome,
    Saga,
    Step,
    StepContext,
    StepFailed,
    Waits,
    Writes,
)
from controlplane.sagas.migration_choice import (
    ask_blockers,
    check_reserve,
    choose,
    choose_again,
    explain_node,
    journal_of,
    no_destination,
    node_of,
    require_network,
)
from controlplane.sagas.migration_losses import destination_writes, node_lost, reason_to_wait
from controlplane.sagas.migration_outcome import DestinationWrites, MigrationOutcome, verdict
from controlplane.sagas.migration_queue import yield_queue_position
from controlplane.sagas.migration_refusals import blocked, failure
from controlplane.scheduler.moves import copied_disks
from shared.derived.busy_guests import with_remedy
from shared.derived.problems import problem
from shared.derived.vm_properties import LOCATED, condition, moves_by_file, ovn_nics
from shared.errors import NodeUnreachable, StateConflict
from shared.journals.migration import EndState, MigrationClaim, MigrationStage
from shared.messages.protocol import MigrationReport
from shared.model import AttemptState, ObservedPower, Power, Vm
from shared.parts.ovn import OvnState
from shared.runtime.timeouts import TIMEOUT_FACTOR

# Parameters.

# Agents answer queries within a second. An agent that needs this long is unfit for a migration.
PRECHECK_LIMIT = timedelta(seconds=60) * TIMEOUT_FACTOR
# Creating empty disks takes seconds on a slow pool.
PREPARE_LIMIT = timedelta(seconds=120) * TIMEOUT_FACTOR
# Merging files after a snapshot was deleted, or fetching an image, takes minutes.
FILES_LIMIT = timedelta(hours=1)
# The source cleans up within two seconds of the switchover. An unreachable source does so later.
FINALIZE_LIMIT = timedelta(seconds=30) * TIMEOUT_FACTOR
# A destination without a guest cleans up within a second. An unreachable one does so later.
CLEAN_LIMIT = timedelta(seconds=30) * TIMEOUT_FACTOR

# Actions and undos, in the order of the steps.


async def _admit(context: StepContext) -> Outcome:
    """Choose the destination, and wait for a slot on both nodes."""
    if is_cold(context.operation):
        return await move_cold(context)
    vm, claim = _running(context)
    chosen = await choose(context, vm, claim)
    if not isinstance(chosen, str):
        return chosen
    if journal_of(context.operation).companions:
        try:
            await check_companions(context, vm)
        except NodeUnreachable as unreachable:
            return yield_queue_position(context, _await_answer(context, unreachable))
    return Done(admit(chosen, context.parts.limits))


async def _precheck(context: StepContext) -> Outcome:
    """Collect the blockers from both nodes, and fail with the complete list if there are any."""
    vm, claim = _running(context)
    assert claim.destination is not None, "it was admitted"
    if vm.disks.pivot is not None:  # the claim makes the source conclude it at once
        why = "the source has not reported the newest files of the VM's disks"
        if context.is_over_limit(PRECHECK_LIMIT):
            raise StepFailed(problem("node_unreachable", why, retryable=True))
        return Waits(why)
    try:
        blockers = await ask_blockers(context, vm, claim.source, claim.destination)
    except NodeUnreachable as unreachable:
        return _await_answer(context, unreachable)
    if blockers:
        raise StepFailed(blocked(vm, blockers))
    await require_network(context, claim.source, claim.destination)
    return _await_networks(context, vm, claim, PRECHECK_LIMIT) or Done(unchanged)


def _await_networks(
    context: StepContext, vm: Vm, claim: MigrationClaim, limit: timedelta
) -> Waits | None:
    """Wait until the destination can connect the VM to its overlay networks. Raises StepFailed."""
    if not ovn_nics(vm):
        return None
    ovn, destination = context.parts.ovn, node_of(context, claim.destination or "")
    assert ovn is not None, "a leader has a view of OVN"
    why = ovn.why_not_awaited(vm, destination)
    if not why:
        context.end_wait()
        return None
    if ovn.condition in (OvnState.NOT_INSTALLED, OvnState.TOO_NEW) or context.has_waited(limit):
        detail = f"{vm.name!r} would arrive without its networks: {why}; see novacron doctor"
        raise StepFailed(problem("destination_not_ready", detail, retryable=True))
    return Waits(why)


def _await_answer(context: StepContext, unreachable: NodeUnreachable) -> Waits:
    if context.is_over_limit(PRECHECK_LIMIT):
        raise StepFailed(problem("node_unreachable", str(unreachable))) from unreachable
    return Waits(str(unreachable))


async def _claim(context: StepContext) -> Outcome:
    """Allocate the generation under which the guest will run on the destination."""
    vm, claim = _running(context)
    assert claim.destination is not None, "it was admitted"
    if vm.request is not None and vm.request.number > vm.status.answered_request:
        # Once the migration starts, the source's agent would ignore the pending request.
        if context.is_over_limit(PRECHECK_LIMIT):
            detail = (
                f"the guest's earlier {vm.request.kind.value} request did not complete in time: "
                "try again after it"
            )
            raise StepFailed(problem("request_pending", detail, retryable=True))
        return Waits(f"the guest's {vm.request.kind.value} must complete first")
    candidate = explain_node(context, context.parts.capacity.current(), vm, claim.destination)
    if not candidate.fits and journal_of(context.operation).requested is not None:
        return await no_destination(context, vm, [candidate])
    if not candidate.fits:
        return await choose_again(context, vm, claim)
    try:  # The scheduler knows neither of failovers, nor that a restore ends acknowledgements.
        check_acknowledged(context.state, vm, node_of(context, claim.destination))
    except StateConflict as conflict:
        raise StepFailed(problem(conflict.code, str(conflict))) from conflict
    copied = copied_disks(vm, node_of(context, claim.source), node_of(context, claim.destination))
    return Done(claim_destination(context.parts.capacity.check_move, copied))


async def _prepare(context: StepContext) -> Outcome:
    """Wait until the destination has created disks and opened its relay to the source."""
    vm, claim = _claimed(context)
    _check_ends(context, claim)
    report = _report(context, vm, claim, claim.destination)
    if report is not None and report.stage is MigrationStage.PREPARE:
        if report.fault is not None:
            raise StepFailed(report.fault)
        if report.settled and _is_merging(context, vm, claim):
            why = "files of the VM's disks are being merged"
            if context.is_over_limit(FILES_LIMIT):
                raise StepFailed(problem("destination_not_ready", f"{why}: try again later"))
            return _await_files(context, vm, claim, why)
        if report.settled:
            transfer = begin_transfer({} if report.target is None else report.target.over_images)
            waits = _await_networks(context, vm, claim, PREPARE_LIMIT)
            return waits or Done(context.with_figures(transfer))
    if moves_by_file(vm.disks, claim.copied):
        why = "the destination is copying the files of the VM's snapshots"
        return _await_files(context, vm, claim, why)
    if claim.over_images and not context.is_over_limit(FILES_LIMIT):
        return _await_files(
            context, vm, claim, "the destination is fetching the images of its disks"
        )
    if context.is_over_limit(PREPARE_LIMIT):
        raise StepFailed(problem("destination_not_ready", "the destination was not ready in time"))
    return Waits("the destination is preparing")


def _is_merging(context: StepContext, vm: Vm, claim: MigrationClaim) -> bool:
    """Return whether the source may be merging backing files, which delays its PREPARE report."""
    if all(len(disk.files) == 1 for disk in vm.disks.files):
        return False
    report = _report(context, vm, claim, claim.source)
    answered = report is not None and report.stage is MigrationStage.PREPARE
    return context.nodes.trusts(claim.source) and not answered


def _await_files(context: StepContext, vm: Vm, claim: MigrationClaim, why: str) -> Outcome:
    """Wait without a time limit while disk files are merged or copied.

    The destination aborts a failing copy by itself. Raises StepFailed if the guest has stopped, a
    node is off or unreachable for longer than an agent's restart, or the destination has rebooted.
    """
    assert claim.destination is not None, "it was claimed"
    source = _report(context, vm, claim, claim.source)
    if source is not None and source.end in (EndState.DOWN, EndState.ABSENT):
        raise StepFailed(problem("guest_ended", "the guest stopped before the migration"))
    _check_boot(context, claim)
    ends = (node_of(context, claim.source), node_of(context, claim.destination))
    now = context.parts.clock.now()
    unreachable = [end.name for end in ends if now - (end.unreachable_since or now) > PREPARE_LIMIT]
    if unreachable and context.is_over_limit(PREPARE_LIMIT):
        fault = f"{unreachable[0]!r} stopped responding while the VM's files were merged or copied"
        raise StepFailed(problem("destination_not_ready", fault))
    return Waits(why)


async def _undo_prepare(context: StepContext) -> Outcome:
    """Have the destination delete what it has prepared.

    No guest was sent, so the cleanup is deferred if the destination is unreachable or cannot delete
    its files.
    """
    vm, claim = _claimed(context)
    assert claim.destination is not None, "it was claimed"
    if claim.stage is MigrationStage.RESUME:
        return Done(unchanged)  # The destination cleaned up while the transfer was undone.
    if claim.stage is not MigrationStage.CLEAN:
        return Writes(to_stage(MigrationStage.CLEAN))
    report = _report(context, vm, claim, claim.destination)
    if report is not None and report.stage is MigrationStage.CLEAN and report.settled:
        return Done(unchanged)
    unreachable = not context.nodes.trusts(claim.destination) and context.is_over_limit(CLEAN_LIMIT)
    unreachable = unreachable or context.is_off(claim.destination)
    if unreachable or _has_only_files(report, MigrationStage.CLEAN):
        return Done(to_stage(MigrationStage.CLEAN, unclean=True))
    return Waits("the destination is cleaning up")


async def _transfer(context: StepContext) -> Outcome:
    """Wait until the reports of both nodes prove where the guest is."""
    vm, claim = _claimed(context)
    if _has_arrived(context, vm, claim):
        return Done(unchanged)
    if claim.stage is MigrationStage.TRANSFER:
        report = _report(context, vm, claim, claim.source)
        if _has_job_ended(context, claim, report):
            return Writes(to_stage(MigrationStage.LOOK))
        _check_may_begin(context, claim, report)
        check_reserve(context, vm, claim)
        return Waits("the guest is migrating")
    decided = _decide(context, vm, claim)
    if decided is MigrationOutcome.WAIT:
        return _await_ends(context, vm, claim)
    if decided is MigrationOutcome.SWITCHED:
        return Done(unchanged)
    _check_ends(context, claim)
    if decided is MigrationOutcome.LOST:
        raise StepFailed(problem("guest_ended", "the guest stopped during the migration"))
    raise StepFailed(with_remedy(failure(_report(context, vm, claim, claim.source)), vm, claim))


async def _undo_transfer(context: StepContext) -> Outcome:
    """Roll back through the stages ABORT, LOOK, CLEAN and RESUME.

    If the guest has switched over meanwhile, it stays on the destination and the saga goes forward.
    """
    vm, claim = _claimed(context)
    if _has_switched(context, vm, claim):
        return AlreadyComplete(unchanged)
    stage, source, destination = claim.stage, claim.source, claim.destination
    if stage is MigrationStage.TRANSFER:
        return Writes(to_stage(MigrationStage.ABORT))
    if stage is MigrationStage.ABORT:
        over = _has_job_ended(context, claim, _report(context, vm, claim, source))
        return (
            Writes(to_stage(MigrationStage.LOOK))
            if over
            else Waits("the source is stopping its migration job")
        )
    lost = context.is_off(destination)
    if stage is MigrationStage.LOOK or (stage is MigrationStage.CLEAN and lost):
        decided = _decide(context, vm, claim)
        if decided is MigrationOutcome.SWITCHED:
            return AlreadyComplete(unchanged)
        if decided is MigrationOutcome.WAIT:
            return _await_ends(context, vm, claim)
        # A powered-off destination has no guest, so CLEAN is deferred until the node returns.
        following = MigrationStage.RESUME if lost else MigrationStage.CLEAN
        return Writes(to_stage(following, unclean=lost))
    if stage is MigrationStage.RESUME and context.is_off(source):
        return Done(unchanged)
    asked = destination if stage is MigrationStage.CLEAN else source
    report = _report(context, vm, claim, asked)
    if _has_only_files(report, MigrationStage.CLEAN):
        return Writes(to_stage(MigrationStage.RESUME, unclean=True))
    if report is None or report.stage is not stage or not report.settled:
        return Waits(f"a node has not acknowledged stage {stage.value} yet")
    if stage is MigrationStage.CLEAN:
        return Writes(to_stage(MigrationStage.RESUME))
    return Done(unchanged)


async def _switch(context: StepContext) -> Outcome:
    """Make the destination the owner of the VM."""
    vm, claim = _claimed(context)
    report = _report(context, vm, claim, claim.destination)
    waits = report is not None and report.end is EndState.READY
    return Done(switch(ObservedPower.PAUSED if waits else ObservedPower.RUNNING))


async def _finalize(context: StepContext) -> Outcome:
    """Wait until the source has cleaned up and the guest is reported as running.

    An unfinished cleanup stays recorded in the VM. It is recorded as ``empty`` if the source is
    known to have only files left, and no guest.
    """
    vm, claim = _claimed(context)
    report = _report(context, vm, claim, claim.source)
    lost = context.is_off(claim.source)
    cleaned_up = report is not None and report.stage is MigrationStage.FINALIZE and report.settled
    figures = None if report is None else report.figures
    # A guest that is still paused after the switchover is about to be resumed by the destination.
    has_resumed = (
        vm.spec.power is not Power.RUNNING or vm.status.power_seen is not ObservedPower.PAUSED
    )
    if ((cleaned_up or lost) and has_resumed) or context.is_over_limit(FINALIZE_LIMIT):
        empty = lost or _has_only_files(report, MigrationStage.FINALIZE)
        return Done(close_claim(figures, cleaned_up=cleaned_up, empty=empty))
    return Waits("the source is cleaning up, and the guest is resuming")


async def _undo_admit(context: StepContext) -> Outcome:
    return Done(context.with_figures(drop_claim))


# The workflow.

MIGRATION = Saga(
    kind=MIGRATE,
    steps=(
        # Survives concurrent migrations: the transaction checks again that both nodes have a free
        # slot, and that no migration ahead in the queue is entitled to it.
        Step(name="admit", action=_admit, undo=_undo_admit),
        # Detects changes on the nodes that no record shows, such as a different libvirt or CPU.
        Step(name="precheck", action=_precheck, why="it only reads"),
        # Survives VMs being placed on the destination since ``admit``: the transaction checks the
        # capacity again. A pending guest request completes first, since the source would drop it.
        Step(name="claim", action=_claim, why="the claim itself ends with the undo of admit"),
        # Detects a reboot of the destination by the boot ID in the claim. Also waits until OVN
        # expects the VM there, so that the guest does not arrive without its overlay networks.
        Step(name="prepare", action=_prepare, undo=_undo_prepare),
        # Survives a transfer that completes just as it fails or is cancelled: only the nodes'
        # reports decide, and the undo resumes the saga if the guest has switched over.
        Step(name="transfer", action=_transfer, undo=_undo_transfer),
        # Survives late reports from the source: one transaction changes node and generation, and
        # reports from other nodes or generations are ignored.
        Step(
            name="switch",
            action=_switch,
            why="the guest runs on its new node, and its disks have been written there",
            no_return=True,
        ),
        # Survives an unreachable source that returns with the old guest: the pending cleanup stays
        # in the VM's record until the source confirms it.
        Step(
            name="finalize", action=_finalize, why="the source's files are deleted sooner or later"
        ),
    ),
)

# Helpers of several steps.


def _claimed(context: StepContext) -> tuple[Vm, MigrationClaim]:
    """Return the VM and its claim. Raises StepFailed when the claim is not this operation's."""
    stored = context.state.vms.get(context.operation.target)
    claim = None if stored is None else stored.record.status.migration
    if stored is None or claim is None or claim.operation != context.operation.id:
        raise StepFailed(problem("claim_lost", "the VM is no longer claimed by this migration"))
    return stored.record, claim


def _running(context: StepContext) -> tuple[Vm, MigrationClaim]:
    """Return the VM and its claim. Raises StepFailed when the guest does not run any more."""
    vm, claim = _claimed(context)
    _check_ends(context, claim)
    attempt = vm.status.attempt
    if attempt is None or attempt.state is not AttemptState.RUNNING:
        raise StepFailed(problem("guest_ended", "the guest stopped before the migration"))
    return vm, claim


def _has_only_files(report: MigrationReport | None, stage: MigrationStage) -> bool:
    """Return whether a node reports that it has no guest, but files that it cannot delete."""
    return (
        report is not None
        and report.stage is stage
        and report.end is EndState.ABSENT
        and report.fault is not None
        and not report.settled
    )


def _report(
    context: StepContext, vm: Vm, claim: MigrationClaim, node_id: str | None
) -> MigrationReport | None:
    """Return a node's report for the claim's generation; None if missing or disconnected."""
    if node_id is None or not context.nodes.trusts(node_id):
        return None
    report = context.nodes.migration_report(vm.id, node_id)
    return report if report is not None and report.generation == claim.generation else None


def _ends(context: StepContext, vm: Vm, claim: MigrationClaim) -> tuple[EndState, EndState]:
    """Return the last reported states of source and destination, from any stage.

    These may be stale: they can prove that the guest has arrived, but not that it has stayed.
    """
    source = _report(context, vm, claim, claim.source)
    destination = _report(context, vm, claim, claim.destination)
    return (
        EndState.UNKNOWN if source is None else source.end,
        EndState.UNKNOWN if destination is None else destination.end,
    )


def _has_arrived(context: StepContext, vm: Vm, claim: MigrationClaim) -> bool:
    """Return whether the last known states already prove that the destination has the guest."""
    return verdict(*_ends(context, vm, claim), DestinationWrites.LOCAL) is MigrationOutcome.SWITCHED


def _has_switched(context: StepContext, vm: Vm, claim: MigrationClaim) -> bool:
    """Return whether the destination owns the guest although the migration is being undone.

    In stage CLEAN, the destination may already have deleted a guest that never ran, so only a
    report that the guest has run counts. In stage RESUME, the source may have resumed the guest, so
    no report counts: a destination that was powered off until then may return with the definition
    of a guest that never ran there.
    """
    if claim.stage is MigrationStage.RESUME:
        return False
    _, destination = _ends(context, vm, claim)
    cleans = claim.stage is MigrationStage.CLEAN
    if cleans and destination not in (EndState.RUNNING, EndState.DOWN):
        return False
    return _has_arrived(context, vm, claim)


def _has_job_ended(
    context: StepContext, claim: MigrationClaim, report: MigrationReport | None
) -> bool:
    """Return whether the source's migration job has ended and cannot start again."""
    over = report is not None and report.stage is claim.stage and report.over
    return over or context.is_off(claim.source)


def _decide(context: StepContext, vm: Vm, claim: MigrationClaim) -> MigrationOutcome:
    source, destination = _fresh_ends(context, vm, claim)
    stored = context.state.nodes.get(claim.destination or "")
    lost = stored is not None and stored.record.lost
    return verdict(source, destination, destination_writes(vm, claim, source, lost=lost))


def _fresh_ends(context: StepContext, vm: Vm, claim: MigrationClaim) -> tuple[EndState, EndState]:
    """Return the states that source and destination have reported for the current stage.

    A powered-off node is OFF; any other node is UNKNOWN until it reports.
    """
    found = []
    for node_id in (claim.source, claim.destination):
        report = _report(context, vm, claim, node_id)
        if context.is_off(node_id):
            found.append(EndState.OFF)
        elif report is not None and report.stage is claim.stage:
            found.append(report.end)
        else:
            found.append(EndState.UNKNOWN)
    return found[0], found[1]


def _await_ends(context: StepContext, vm: Vm, claim: MigrationClaim) -> Outcome:
    """Wait for conclusive states; note in the VM if that needs a fenced destination's return."""
    source, destination = _fresh_ends(context, vm, claim)
    waits = Waits(f"source {source.value}, destination {destination.value}")
    settled = source not in (EndState.MOVING, EndState.UNKNOWN)
    if destination is not EndState.OFF or not settled:
        return waits
    assert claim.destination is not None, "it is off"
    why = reason_to_wait(vm, node_of(context, claim.source), node_of(context, claim.destination))
    known = condition(vm, LOCATED)
    return waits if known is not None and known.message == why else Writes(note_wait(why))


def _check_may_begin(
    context: StepContext, claim: MigrationClaim, report: MigrationReport | None
) -> None:
    """Raise StepFailed if the source cannot start the transfer, or has not started it in time.

    The source may start it at this very moment; the undo handles that race.
    """
    _check_boot(context, claim)
    # Without a fault, the source may be finishing a transfer that has succeeded.
    if report is not None and report.fault and report.end in (EndState.DOWN, EndState.ABSENT):
        raise StepFailed(problem("guest_ended", "the guest stopped before the migration"))
    idle = report is not None and report.end in (EndState.RUNNING, EndState.HELD)
    if idle and context.is_over_limit(PREPARE_LIMIT):
        raise StepFailed(
            problem(
                "destination_not_ready",
                "the source node did not start the migration in time: see the agents' logs",
            )
        )


def _check_ends(context: StepContext, claim: MigrationClaim) -> None:
    """Raise StepFailed if the source or the destination is powered off."""
    if context.is_off(claim.source):
        consequence = "the VM starts on another node if its disks can be reached from there"
        raise StepFailed(node_lost(node_of(context, claim.source), consequence))
    if claim.destination is not None and context.is_off(claim.destination):
        consequence = "the VM was not moved"
        raise StepFailed(node_lost(node_of(context, claim.destination), consequence))


def _check_boot(context: StepContext, claim: MigrationClaim) -> None:
    """Raise StepFailed when a reboot of the destination has undone its preparation."""
    assert claim.destination is not None, "it was claimed"
    _check_ends(context, claim)
    destination = node_of(context, claim.destination)
    if destination.boot_id != claim.boot_id:
        raise StepFailed(
            problem(
                "destination_not_ready", f"{destination.name!r} has rebooted since it was chosen"
            )
        )
