"""The saga that restores a backup as a new VM, over a stopped VM, or as a volume.

The vault *offers* (exports) the backup's disks, and the node fetches them into files that nothing
uses yet. When all files are ready, one transaction assigns them to the VM or volume. A failure
before that transaction leaves the old state intact, and the request can be repeated.

In a live restore (``journal.follows``), the guest starts before the data is copied, and reads
missing blocks from the vault. The last step copies the data while the guest runs.
"""

from __future__ import annotations

import logging
from datetime import timedelta

from controlplane.commands.sagas import note, unchanged
from controlplane.commands.vm.backup_claims import free_vm
from controlplane.features.backups.commands.backup_index import why_absent
from controlplane.features.backups.commands.restore_over import replace_disks
from controlplane.features.backups.commands.restores import (
    FETCH,
    FOLLOW,
    PLACE,
    RESTORE,
    RESTORE_VOLUME,
    assign_node,
    attach,
    copy_disks,
    give_up,
    journal_of,
    no_restore_slot,
    note_fetching,
    release_vm,
    release_volume,
    use_target,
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
from controlplane.sagas.vault_jobs import ask_node, ask_vault, poll_again, vault_of
from controlplane.scheduler.volume_home import volume_home
from shared.derived.problems import problem
from shared.derived.unpinned_vms import tie_by_tpm
from shared.derived.vm_properties import TPM_SAVED, condition, disks_change, reverts_disks
from shared.errors import BackupDamaged, NotFound, NovacronError, Unavailable
from shared.journals.backups import RestoreJournal
from shared.messages.backup_orders import EndFetching, FetchDisks, FollowDisks
from shared.messages.vault import Accepted, EndJob, OfferDisks, Stage, VaultJobState, VaultPlace
from shared.model import AttemptState, Node, NodeState, Power, Problem, Vm
from shared.records.backups import BackupSeries, BackupTarget, series_id
from shared.records.volumes import Volume
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger("controlplane.sagas.restore")

# Parameters.

# How long the fetch may take to start. A healthy vault and node answer within seconds.
BEGIN_LIMIT = timedelta(minutes=2) * TIMEOUT_FACTOR
# Long enough for a node to reboot. The fetch then fails as soon as the node reports on it.
UNREACHABLE_LIMIT = timedelta(minutes=10)
# How long to attempt cleanup. An unreachable node deletes the fetched files later.
CLEAN_LIMIT = timedelta(minutes=1) * TIMEOUT_FACTOR
# Most guests run within seconds. After this limit the restore still succeeds, with a note.
START_LIMIT = timedelta(minutes=5) * TIMEOUT_FACTOR
ATTACH_LIMIT = timedelta(minutes=2) * TIMEOUT_FACTOR

# Actions and undos, in the order of the steps.

# A live restore connects each disk within a few seconds, unless something is wrong.
URGENT_LIMIT = timedelta(seconds=10)


async def _place(context: StepContext) -> Outcome:
    """Wait until a node is chosen and has a free restore slot."""
    journal = journal_of(context.operation)
    node_id = journal.node or _destination_node(context, journal)
    if node_id is None:
        return Waits("no node has been chosen yet")
    operations = (stored.record for stored in context.state.operations.values())
    if why := no_restore_slot(operations, context.operation.id, node_id):
        return Waits(why)
    return Done(assign_node(node_id))


async def _undo_place(context: StepContext) -> Outcome:
    return Done(give_up)


async def _fetch(context: StepContext) -> Outcome:
    """Have the vault export the disks and the node fetch them; poll until the node is done."""
    journal = journal_of(context.operation)
    check_destination(context, journal)
    is_urgent = journal.follows and not context.is_over_limit(URGENT_LIMIT)
    try:
        vault, tokens = await _offer(context, journal)
        order = FetchDisks(
            work=context.operation.id,
            vm=context.operation.target,
            disks=journal.disks,
            vault=vault,
            tokens=tokens,
            lazily=journal.follows,
        )
        job = await ask_node(context, journal.node, order)
    except Unavailable as unavailable:
        if not journal.fetching and context.is_over_limit(BEGIN_LIMIT):
            raise StepFailed(
                problem(unavailable.code, str(unavailable), retryable=True)
            ) from unavailable
        return await poll_again(str(unavailable), is_urgent=is_urgent)
    if job.stage is Stage.FAILED:
        fault = await _damage(context, journal) or job.problem
        raise StepFailed(fault or problem("restore_failed", "the node reported no reason"))
    if job.stage is Stage.DONE:
        if not journal.follows:
            await _end_at_vault(context, journal)
        return Done(note_fetching)
    context.report_progress(job.bytes_done, job.bytes_total)
    return (
        await poll_again("the disks are being fetched", is_urgent=is_urgent)
        if journal.fetching
        else Writes(note_fetching)
    )


async def _stop_fetching(context: StepContext) -> Outcome:
    """End the export and have the node delete the fetched files, later if it is unreachable."""
    journal = journal_of(context.operation)
    await _end_at_vault(context, journal)
    if context.is_off(journal.node) or journal.node not in context.state.nodes:
        return Done(note_fetching)
    order = EndFetching(work=context.operation.id, vm=context.operation.target, disks=journal.disks)
    try:
        job = await ask_node(context, journal.node, order)
    except Unavailable as unavailable:
        return (
            Done(note_fetching)
            if context.is_over_limit(CLEAN_LIMIT)
            else await poll_again(str(unavailable))
        )
    except StepFailed as refused:
        log.warning(
            "%s: deletion of its files on the node is postponed: %s", context.operation.id, refused
        )
        return Done(note_fetching)
    if job.stage in (Stage.DONE, Stage.FAILED) or context.is_over_limit(CLEAN_LIMIT):
        return Done(note_fetching)
    return await poll_again("the node is deleting the partially restored disks")


async def _use(context: StepContext) -> Outcome:
    """Assign the fetched disks to the VM or volume.

    Restoring over an existing VM is a disk change, which the node must confirm and may refuse.
    """
    operation, journal = context.operation, journal_of(context.operation)
    if operation.kind == RESTORE_VOLUME:
        return Done(release_volume)
    vm = _vm(context)
    if not _is_in_place(context, journal):
        return Done(release_vm)
    if vm.disks.change < journal.change:
        node = context.state.find(Node, journal.node)
        if node and condition(vm, TPM_SAVED) is None and tie_by_tpm(vm, node):
            check_destination(context, journal)
            return Waits("the node has not reported the last state of the VM's TPM yet")
        return Writes(replace_disks)
    if disks_change(vm) and not reverts_disks(vm):
        return Waits("the node has not acknowledged the disks yet")
    if not _has_restored(vm, journal):
        why = "its node rejected the restored disks: see the agent's log there"
        raise StepFailed(vm.status.fault or problem("disks_refused", why))
    return Done(release_vm)


async def _undo_use(context: StepContext) -> Outcome:
    """Wait for a pending disk change. If the node applied it, the restore rolls forward."""
    journal = journal_of(context.operation)
    vm = context.state.find(Vm, context.operation.target)
    if vm is None or not _is_in_place(context, journal) or vm.disks.change < journal.change:
        return Done(unchanged)
    if disks_change(vm):
        return Waits("the node has not reported on the disks yet")
    return AlreadyComplete(release_vm) if _has_restored(vm, journal) else Done(unchanged)


async def _run(context: StepContext) -> Outcome:
    """Wait until the guest runs, or attach the volume."""
    if context.operation.kind == RESTORE_VOLUME:
        return _attach(context)
    vm = context.state.find(Vm, context.operation.target)
    if vm is None or vm.deleting or vm.spec.power is Power.STOPPED:
        return Done(unchanged)
    if journal_of(context.operation).follows:
        await _keep_open(context, vm)
    if vm.status.attempt is not None and vm.status.attempt.state is AttemptState.RUNNING:
        return Done(unchanged)
    if context.is_over_limit(START_LIMIT):
        why = "" if vm.status.fault is None else f" ({vm.status.fault.detail})"
        return Done(note(f"its disks are restored, but its guest is not running yet{why}"))
    return Waits("the guest is starting")


async def _follow(context: StepContext) -> Outcome:
    """In a live restore, copy the disks while the guest runs. This step has no time limit.

    The trial VM of a verification (a child operation) only stays connected until it is deleted.
    """
    operation, journal = context.operation, journal_of(context.operation)
    if not journal.follows:
        return Done(unchanged)
    vm = context.state.find(Vm, operation.target)
    if vm is None or vm.deleting or (journal.copied and not disks_change(vm)):
        await _end_at_vault(context, journal)
        return Done(free_vm)
    if context.state.find(BackupTarget, journal.target) is None:
        return await _find_target(context, journal)
    why = await _keep_open(context, vm)
    if operation.parent is not None:
        return await poll_again("the VM is on trial, and its disks are not worth a copy")
    if not journal.copied:
        return Writes(copy_disks)
    return await poll_again(why or "the disks are being copied")


# The workflow.

_STEPS = (
    # Guards against overloading a node's disks and network: each fetch needs a slot. The scheduler
    # places a new VM like any other.
    Step(name=PLACE, action=_place, undo=_undo_place),
    # Guards against a start from incomplete disks: the VM stays claimed until the next step.
    Step(name=FETCH, action=_fetch, undo=_stop_fetching),
    # Guards against a VM that moved and a node that refuses the disks: the transaction and the
    # node's report on the disk change decide whether the VM has its old or its restored disks.
    Step(name="use", action=_use, undo=_undo_use, no_return=True),
    Step(name="run", action=_run, why="the disks are restored, whether the guest runs or not"),
    # Guards against a vault outage: the guest and the copy wait, and each poll reconnects them.
    Step(name=FOLLOW, action=_follow, why="the guest writes to these disks"),
)
RESTORING = Saga(kind=RESTORE, steps=_STEPS)
RESTORING_VOLUME = Saga(kind=RESTORE_VOLUME, steps=_STEPS)

# Parts of the actions.


def _destination_node(context: StepContext, journal: RestoreJournal) -> str | None:
    """Return the node of a new VM or volume, if known. Raises StepFailed if no pool has space."""
    if context.operation.kind != RESTORE_VOLUME:
        return _vm(context).status.node
    (disk,) = journal.disks
    home = volume_home(context.parts.capacity.current(), disk.pool, disk.size_gib)
    if home is None and not context.unconnected():
        why = f"no node has {disk.size_gib} GiB free in pool {disk.pool!r}"
        raise StepFailed(problem("unschedulable", why))
    return home


def _vm(context: StepContext) -> Vm:
    """Return the VM. Raises StepFailed if it is gone or no longer claimed by this restore."""
    vm = context.state.find(Vm, context.operation.target)
    claim = None if vm is None else vm.status.backup
    if vm is None or claim is None or claim.operation != context.operation.id:
        raise StepFailed(
            problem("not_found", "the VM was deleted, or is no longer claimed by the restore")
        )
    return vm


def check_destination(context: StepContext, journal: RestoreJournal) -> None:
    """Raise StepFailed if the destination VM or volume is gone, or its node is lost."""
    if context.operation.kind == RESTORE_VOLUME:
        if context.state.find(Volume, context.operation.target) is None:
            raise StepFailed(problem("not_found", "the volume was deleted"))
    elif _vm(context).status.node != journal.node:
        raise StepFailed(
            problem("node_lost", "the VM was unassigned from its node during the restore")
        )
    stored = context.state.nodes.get(journal.node)
    if stored is None or stored.record.is_off:
        raise StepFailed(problem("node_lost", "the node was lost during the restore"))
    node = stored.record
    unreachable_for = context.parts.clock.now() - max(node.state_since, context.parts.since)
    if node.state is NodeState.SILENT and unreachable_for > UNREACHABLE_LIMIT:
        why = f"node {node.name} became unreachable during the restore"
        raise StepFailed(problem("node_unreachable", why, retryable=True))


async def _offer(
    context: StepContext, journal: RestoreJournal
) -> tuple[VaultPlace, dict[str, str]]:
    """Have the vault export the disks; return its address and an access token for each disk.

    An unreachable vault raises Unavailable only before the fetch has started. Afterwards the result
    has no tokens, so that the caller can still poll the node's job.
    """
    vault = vault_of(context, journal.target)
    place = VaultPlace(name=vault.name, address=vault.address)
    try:
        offered = await ask_vault(context, vault, _request(context, journal), VaultJobState)
    except Unavailable:
        if not journal.fetching:
            raise
        return place, {}
    if offered.stage is Stage.FAILED:
        target, fault = context.state.find(BackupTarget, journal.target), offered.problem
        if target is not None and fault is not None and fault.code == NotFound.code:
            why = why_absent(target, journal.backup, fault.detail)
            raise StepFailed(problem(Unavailable.code, why, retryable=True))
        raise StepFailed(
            offered.problem or problem("restore_failed", "the vault reported no reason")
        )
    if not offered.tokens and not journal.fetching:
        raise Unavailable(f"vault {vault.name!r} is opening the target")
    return place, offered.tokens


async def _damage(context: StepContext, journal: RestoreJournal) -> Problem | None:
    """Ask the vault whether a failed fetch hit damaged data; the node's error names no disk."""
    try:
        vault = vault_of(context, journal.target)
        offered = await ask_vault(context, vault, _request(context, journal), VaultJobState)
    except (NovacronError, StepFailed):
        return None
    fault = offered.problem
    return fault if fault is not None and fault.code == BackupDamaged.code else None


def _request(context: StepContext, journal: RestoreJournal) -> OfferDisks:
    return OfferDisks(
        target=journal.target,
        vm=journal.vm,
        backup=journal.backup,
        work=context.operation.id,
        disks=tuple(disk.disk for disk in journal.disks),
        allow_damaged=journal.allow_damaged,
    )


async def _find_target(context: StepContext, journal: RestoreJournal) -> Outcome:
    """Wait for a target that a restored control plane lacks; its adoption gives it another id."""
    for stored in context.state.all_of(BackupTarget):
        series = context.state.find(BackupSeries, series_id(journal.vm, stored.record.id))
        if series is not None and any(backup.id == journal.backup for backup in series.backups):
            return Writes(use_target(series.target))
    return await poll_again(f"no target has {journal.backup}: run novacron backup target adopt")


async def _keep_open(context: StepContext, vm: Vm) -> str:
    """Keep a live restore's disks connected to the vault, across restarts of either side.

    Returns what currently blocks the connection or the copy; empty if nothing does.
    """
    journal = journal_of(context.operation)
    try:
        vault, tokens = await _offer(context, journal)
        order = FollowDisks(
            work=context.operation.id,
            vm=context.operation.target,
            disks=journal.disks,
            vault=vault,
            tokens=tokens,
        )
        job = await ask_node(context, vm.status.node or journal.node, order)
    except (Unavailable, StepFailed) as error:
        return str(error)
    if journal.copied:
        context.report_progress(job.bytes_done, job.bytes_total)
    return "" if job.problem is None else job.problem.detail


async def _end_at_vault(context: StepContext, journal: RestoreJournal) -> None:
    """End the vault's export, best effort: an export that nobody polls expires."""
    try:
        vault = vault_of(context, journal.target)
        await ask_vault(context, vault, EndJob(work=context.operation.id), Accepted)
    except (NovacronError, StepFailed) as error:
        log.info("the vault still exports the disks of %s: %s", journal.backup, error)


def _is_in_place(context: StepContext, journal: RestoreJournal) -> bool:
    """Return whether the restore replaces the disks of the VM that was backed up."""
    return context.operation.target == journal.vm


def _has_restored(vm: Vm, journal: RestoreJournal) -> bool:
    written = {disk.files[-1] for disk in vm.disks.files}
    return all(disk.file in written for disk in journal.disks)


def _attach(context: StepContext) -> Outcome:
    """Attach the volume to the requested VM. On a timeout the restore succeeds with a note."""
    wanted = journal_of(context.operation).attach_to
    volume = context.state.find(Volume, context.operation.target)
    if not wanted or volume is None or volume.vm is not None:
        return Done(unchanged)
    vm = context.state.find(Vm, wanted)
    if vm is None or context.is_over_limit(ATTACH_LIMIT):
        how = f"novacron volume attach {volume.name} VM"
        return Done(note(f"the volume is restored, but could not be attached: {how}"))
    return Writes(attach)
