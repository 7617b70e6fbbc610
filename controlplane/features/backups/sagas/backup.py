"""The saga that backs up a VM's disks to a vault (a backup server).

The saga claims the VM and starts two jobs: the node exports the disks, and the vault reads them. An
incremental backup reads only the blocks that changed since its *base*, the previous backup; a
libvirt checkpoint tracks those blocks in dirty bitmaps. The requests that start the jobs are
idempotent, so the steps poll by repeating them, and a new leader does the same.

Only the vault knows whether it has all data. The backup is recorded after the vault confirms that,
and the base's checkpoint is deleted after the backup is recorded. A crash in between can make the
next backup read more, but cannot make any backup incorrect.
"""

from __future__ import annotations

from datetime import timedelta

from msgspec.structs import replace

from controlplane.commands.sagas import note_delay, unchanged
from controlplane.commands.tpm import has_firmware_state, require_tpm_state, saved_firmware
from controlplane.commands.vm.backup_claims import backup_blocker, free_vm, reason_to_wait
from controlplane.crypto.encryption import decrypt_firmware, encrypt_firmware
from controlplane.crypto.seeds import values_in
from controlplane.features.backups.commands.backups import (
    BACKUP,
    add_backup,
    claim_vm,
    fall_back_to_full,
    give_up,
    journal_of,
    no_backup_slot,
    note_opened,
    retained_checkpoints,
)
from controlplane.sagas.context import (
    AlreadyComplete,
    Done,
    Outcome,
    Saga,
    Step,
    StepContext,
    StepFailed,
    Writes,
)
from controlplane.sagas.vault_jobs import ask_node, ask_vault, poll_again, vault_of
from shared.derived.live_changes import plug_tie
from shared.derived.maintenance import work_ban
from shared.derived.problems import problem, problem_of
from shared.derived.vm_properties import attempt_generation, disks_change
from shared.errors import NovacronError
from shared.journals.backups import BackupJournal
from shared.messages.backup_orders import BackupJobState, BackupOrder, EndSending, SendDisks
from shared.messages.vault import Accepted, EndJob, SaveDisks, Stage, VaultJobState, VaultPlace
from shared.model import AttemptState, Node, Problem, Vm
from shared.parts.cluster.settings import BackupSlots
from shared.parts.tpm import FirmwareState
from shared.records.backups import (
    ArchivedVm,
    BackupSeries,
    BackupTarget,
    Vault,
    checkpoint_name,
    series_id,
)
from shared.records.identity import Tenant
from shared.runtime.codec import to_json
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import GIB

# Parameters.

# How long to wait for an unreachable node: long enough for a reboot.
NODE_UNREACHABLE_LIMIT = timedelta(minutes=5)
# A busy libvirtd needs a minute to export the disks; the guest is frozen for less than a second.
OPEN_LIMIT = timedelta(minutes=10) * TIMEOUT_FACTOR
# How long vault or agent may fail to answer at the start. Short, because the next try comes soon.
ANSWER_LIMIT = timedelta(minutes=2) * TIMEOUT_FACTOR
# How long to queue at the vault. In a large repository, a deletion continues for minutes after the
# vault has acknowledged it.
QUEUE_LIMIT = timedelta(minutes=20)
# The vault starts reading moments after the export. A job that waits longer means a vault restart.
READ_LIMIT = timedelta(seconds=30) * TIMEOUT_FACTOR
# How long the vault may be unreachable during the transfer. The data bypasses the control plane, so
# the transfer may well be continuing.
VAULT_UNREACHABLE_LIMIT = timedelta(minutes=15)
# How long to attempt cleanup. Leftover jobs end when the connections between vault and node close.
CLEAN_LIMIT = timedelta(seconds=60) * TIMEOUT_FACTOR

# Actions and undos, in the order of the steps.


async def _admit(context: StepContext) -> Outcome:
    """Wait until the VM and a slot are free, and claim both."""
    vm = _vm(context)
    vault = vault_of(context, journal_of(context.operation).target)
    if why := backup_blocker(vm):
        raise StepFailed(problem("backup_blocked", f"cannot back up {vm.name!r}: {why}"))
    if why := work_ban(context.state.find(Node, vm.status.node or "")):
        return await poll_again(why)
    waits = reason_to_wait(vm)
    # A pending change cannot finish on a lost node, so waiting for it would never end.
    is_changing = disks_change(vm) or vm.disks.pivot is not None or plug_tie(vm)
    if (not waits or is_changing) and (why := _why_node_lost(context, vm)):
        raise StepFailed(problem("node_lost", why, retryable=True))
    if waits:
        return await poll_again(waits)
    if why := _why_queued(context, vm, vault):
        return await poll_again(why)
    return Done(claim_vm)


async def _undo_admit(context: StepContext) -> Outcome:
    return Done(give_up)


async def _prepare(context: StepContext) -> Outcome:
    """Start the vault's job, and wait until the vault is ready for the disks."""
    vm, journal = _claimed(context)
    if vm.disks.pivot is not None:  # the claim makes the node conclude it at once
        _check_node(context, journal)
        why = "the VM's node has not reported the newest files of its disks"
        if context.is_over_limit(OPEN_LIMIT):
            raise StepFailed(problem("disks_not_opened", why, retryable=True))
        return await poll_again(why)
    vault = vault_of(context, journal.target)
    state = await _vault_job(context, vault, _save_request(context, vm, journal))
    if isinstance(state, NovacronError):
        if context.is_over_limit(ANSWER_LIMIT):
            raise StepFailed(problem_of(state))
        return await poll_again(str(state))
    if state.base_missing:
        return Writes(fall_back_to_full("the target no longer has the last backup"))
    if state.stage is Stage.FAILED:
        raise StepFailed(_fault(state))
    if state.tokens and has_firmware_state(vm) and not state.awaits_record:
        why = f"vault {vault.name!r} cannot back up a VM with a TPM or Secure Boot: upgrade it"
        raise StepFailed(problem("backup_blocked", why))
    if state.tokens or state.stage is Stage.DONE:
        return Done(unchanged)
    _check_node(context, journal)
    if context.is_over_limit(QUEUE_LIMIT):
        why = f"vault {vault.name!r} is still processing earlier backups of the VM"
        raise StepFailed(problem("vault_busy", why, retryable=True))
    return await poll_again("the vault is finishing earlier jobs on the VM's backups")


async def _undo_prepare(context: StepContext) -> Outcome:
    """Have the vault discard an unfinished backup."""
    over = context.is_over_limit(CLEAN_LIMIT)
    if over or await _end_vault_job(context, journal_of(context.operation)):
        return Done(unchanged)
    return await poll_again("the vault does not respond")


async def _open(context: StepContext) -> Outcome:
    """Start the node's job, and wait until the disks are exported to the vault."""
    vm, journal = _claimed(context)
    vault = vault_of(context, journal.target)
    state = await _vault_job(context, vault, _save_request(context, vm, journal))
    if isinstance(state, NovacronError):
        if context.is_over_limit(ANSWER_LIMIT):
            raise StepFailed(problem_of(state))
        return await poll_again(str(state))
    if state.stage is Stage.FAILED or state.base_missing:
        raise StepFailed(_fault(state))
    job = await _poll_export(context, vm, journal, vault, state)
    if job is not None and job.firmware is not None:
        # Also if the job has ended since: the vault may have read all, and wait only for this.
        return _opened(context, vm, job)
    if job is not None and job.stage is Stage.FAILED and state.stage is not Stage.DONE:
        # The node's job also ends when the vault has read everything, so ask the vault again.
        state = await _vault_job(context, vault, _save_request(context, vm, journal))
        if isinstance(state, NovacronError) or state.stage is not Stage.DONE:
            raise StepFailed(_fault(job))
    if state.stage is Stage.DONE or (job is not None and job.stage is Stage.DONE):
        return _opened(context, vm, job or BackupJobState(stage=Stage.DONE))
    _check_node(context, journal)
    if context.is_over_limit(ANSWER_LIMIT if job is None else OPEN_LIMIT):
        why = "did not open the disks" if job is not None else "did not respond"
        raise StepFailed(
            problem("disks_not_opened", f"the VM's node {why} in time", retryable=True)
        )
    return await poll_again("the node is opening the disks")


async def _undo_open(context: StepContext) -> Outcome:
    """Have the node end the export, retaining the checkpoints of earlier backups."""
    over = context.is_over_limit(CLEAN_LIMIT)
    if over or await _end_node_job(context, journal_of(context.operation)):
        return Done(unchanged)
    return await poll_again("the VM's node is finishing the backup")


async def _transfer(context: StepContext) -> Outcome:
    """Wait until the vault has all data, then record the backup."""
    vm, journal = _claimed(context)
    vault = vault_of(context, journal.target)
    state = await _vault_job(context, vault, _save_request(context, vm, journal))
    if isinstance(state, NovacronError):
        return await _await_vault(context, vault, state)
    if state.stage is Stage.DONE and state.backup is not None:
        return Done(add_backup(state.backup))
    _check_node(context, journal)
    job = await _poll_export(context, vm, journal, vault, state)
    if job is not None and job.stage is Stage.FAILED:
        return await _fail_unless_complete(context, vm, journal, vault, _fault(job))
    if state.stage is Stage.FAILED or state.base_missing:
        raise StepFailed(_fault(state))
    if state.stage is Stage.WAITING and context.is_over_limit(READ_LIMIT):
        why = f"vault {vault.name!r} has restarted during the backup"
        raise StepFailed(problem("vault_restarted", why, retryable=True))
    context.report_progress(state.bytes_done, state.bytes_total)
    if context.operation.notes:
        return Writes(note_delay(""))
    return await poll_again("the vault is reading the disks")


async def _undo_transfer(context: StepContext) -> Outcome:
    """Record the backup instead of rolling back if the vault has completed it meanwhile."""
    vm, journal = _vm(context), journal_of(context.operation)
    try:
        vault = vault_of(context, journal.target)
        state = await _vault_job(context, vault, _save_request(context, vm, journal))
    except StepFailed:
        return Done(unchanged)
    if isinstance(state, NovacronError):
        return (
            Done(unchanged) if context.is_over_limit(CLEAN_LIMIT) else await poll_again(str(state))
        )
    if state.stage is Stage.DONE and state.backup is not None:
        return AlreadyComplete(add_backup(state.backup))
    return Done(unchanged)


async def _finish(context: StepContext) -> Outcome:
    """Have the node end the export and delete the base's checkpoint, then release the VM."""
    journal = journal_of(context.operation)
    if context.is_over_limit(CLEAN_LIMIT) or await _end_node_job(context, journal):
        return Done(free_vm)
    return await poll_again("the VM's node is finishing the backup")


# The workflow.

BACKING_UP = Saga(
    kind=BACKUP,
    steps=(
        # Guards against a concurrent migration or disk change: the transaction checks the VM again,
        # and the claim locks both out afterwards.
        Step(name="admit", action=_admit, undo=_undo_admit),
        # Guards against a vault that has lost the base: the saga falls back to a full backup.
        Step(name="prepare", action=_prepare, undo=_undo_prepare),
        # Guards against missing dirty bitmaps: the node reports the affected disks, and the vault
        # reads them in full.
        Step(name="open", action=_open, undo=_undo_open),
        # Guards against completion racing with a failure or cancellation: the undo asks the vault,
        # and a complete backup is recorded.
        Step(name="transfer", action=_transfer, undo=_undo_transfer, no_return=True),
        # Guards against an unreachable node: the step gives up after CLEAN_LIMIT, and the VM's next
        # backup deletes the leftover checkpoints.
        Step(name="finish", action=_finish, why="the backup is complete"),
    ),
)

# Helpers of several steps.


def _vm(context: StepContext) -> Vm:
    """Return the VM. Raises StepFailed if the VM was deleted."""
    vm = context.state.find(Vm, context.operation.target)
    if vm is None:
        raise StepFailed(problem("not_found", "the VM was deleted"))
    return vm


def _claimed(context: StepContext) -> tuple[Vm, BackupJournal]:
    """Return the VM and the journal. Raises StepFailed when the claim is not this operation's."""
    vm = _vm(context)
    claim = vm.status.backup
    if claim is None or claim.operation != context.operation.id:
        raise StepFailed(problem("claim_lost", "the VM is no longer claimed by this backup"))
    return vm, journal_of(context.operation)


def _why_node_lost(context: StepContext, vm: Vm) -> str:
    """Return why the VM's node counts as lost; empty if it is online or may return soon."""
    node = context.state.find(Node, vm.status.node or "")
    if node is None or node.is_off:
        return "the VM's node is off: retry when the VM is running again"
    if node.unreachable_since is None:
        return ""
    since = max(node.unreachable_since, context.operation.created_at, context.parts.since)
    if context.parts.clock.now() - since > NODE_UNREACHABLE_LIMIT:
        return f"node {node.name!r} is unreachable: retry when it is online"
    return ""


def _check_node(context: StepContext, journal: BackupJournal) -> None:
    """Raise StepFailed if the VM's node is off: the VM may have to start elsewhere."""
    if context.is_off(journal.node):
        raise StepFailed(problem("node_lost", "the VM's node went down during the backup"))


def _why_queued(context: StepContext, vm: Vm, vault: Vault) -> str:
    """Return why the backup must wait for its node or for a slot; empty if it can start."""
    node_id = vm.status.node
    assert node_id is not None, "its node is settled"
    if not context.nodes.trusts(node_id):
        return "the VM's node is not connected"
    state, cluster = context.state, context.state.cluster()
    operations = (state.operations[saga_id].record for saga_id in state.saga_ids())
    others = [
        operation.saga
        for operation in operations
        if isinstance(operation.saga, BackupJournal)
        and operation.id != context.operation.id
        and not operation.undoing
    ]

    def vault_id_of(target_id: str) -> str | None:
        target = state.find(BackupTarget, target_id)
        return None if target is None else target.vault

    slots = BackupSlots() if cluster is None else cluster.backups
    return no_backup_slot(others, node_id, vault.id, vault_id_of, slots)


def _opened(context: StepContext, vm: Vm, job: BackupJobState) -> Done:
    """End the step that opens the disks. Raises StepFailed if the TPM's state cannot be saved."""
    if not has_firmware_state(vm):
        return Done(note_opened(job))
    read = job.firmware or FirmwareState()
    try:
        require_tpm_state(context.state, vm, read)
        return Done(note_opened(job, encrypt_firmware(context.parts.encryptor, read)))
    except NovacronError as error:
        raise StepFailed(problem_of(error)) from error


def _firmware(context: StepContext, journal: BackupJournal) -> FirmwareState:
    """Return the state that was read with the disks. Raises StepFailed."""
    if not journal.firmware:
        return FirmwareState()
    try:
        saved = saved_firmware(context.state, journal.firmware)
        return decrypt_firmware(context.parts.encryptor, saved)
    except NovacronError as error:
        raise StepFailed(problem_of(error)) from error


def _environment(context: StepContext, vm: Vm) -> dict[str, str]:
    """Return the values of a container's environment. Raises StepFailed."""
    has_any = vm.spec.container is not None and vm.spec.container.env
    try:
        return values_in(context.state, context.parts.encryptor, vm.seed if has_any else None)
    except NovacronError as error:
        raise StepFailed(problem_of(error)) from error


def _save_request(context: StepContext, vm: Vm, journal: BackupJournal) -> SaveDisks:
    tenant = context.state.find(Tenant, vm.tenant)
    firmware = _firmware(context, journal)
    archived = ArchivedVm(
        vm=replace(vm, uefi_variables=firmware.uefi_variables or vm.uefi_variables),
        tenant_name="" if tenant is None else tenant.name,
        tpm_state=firmware.tpm,
        env=_environment(context, vm),
    )
    return SaveDisks(
        target=journal.target,
        vm=vm.id,
        backup=journal.backup,
        base=journal.base,
        sizes_bytes={disk.name: disk.size_gib * GIB for disk in vm.spec.disks},
        record=to_json(archived),
        plan=journal.plan,
        record_follows=has_firmware_state(vm) and journal.firmware is None,
    )


async def _poll_export(
    context: StepContext, vm: Vm, journal: BackupJournal, vault: Vault, state: VaultJobState
) -> BackupJobState | None:
    """Start or poll the node's export job. Returns None if the node does not answer."""
    base = checkpoint_name(journal.base) if journal.base else ""
    attempt = vm.status.attempt
    runs = attempt is not None and attempt.state is AttemptState.RUNNING
    order = SendDisks(
        work=journal.backup,
        vm=vm.id,
        domain_name=vm.domain_name,
        generation=attempt_generation(vm) if runs else 0,
        spec=vm.spec,
        disks=vm.disks,
        checkpoint=checkpoint_name(journal.backup),
        base=base,
        keep=tuple(name for name in _checkpoints(context, vm) if name != base),
        vault=VaultPlace(name=vault.name, address=vault.address),
        tokens=state.tokens,
    )
    return await _node_job(context, journal.node, order)


async def _vault_job(
    context: StepContext, vault: Vault, request: SaveDisks
) -> VaultJobState | NovacronError:
    """Start or poll the vault's job; return a transient error as a value. Raises StepFailed."""
    try:
        return await ask_vault(context, vault, request, VaultJobState)
    except StepFailed:
        raise
    except NovacronError as error:
        return error


async def _node_job(
    context: StepContext, node_id: str, order: BackupOrder
) -> BackupJobState | None:
    """Send an order; return the job's state, or None without an answer. Raises StepFailed."""
    try:
        return await ask_node(context, node_id, order)
    except StepFailed:
        raise
    except NovacronError:
        return None


def _checkpoints(context: StepContext, vm: Vm) -> tuple[str, ...]:
    """Return the checkpoints that the VM's next incremental backups need, across all targets."""
    targets = (stored.record.id for stored in context.state.all_of(BackupTarget))
    found = (context.state.find(BackupSeries, series_id(vm.id, target)) for target in targets)
    return retained_checkpoints([series for series in found if series is not None], vm)


async def _await_vault(context: StepContext, vault: Vault, error: NovacronError) -> Outcome:
    """Wait for a vault that became unreachable. The limit runs from when the delay was noted."""
    why = (
        f"vault {vault.name!r} does not respond; the backup continues if the vault is still reading"
    )
    if why not in context.operation.notes:
        return Writes(note_delay(why))
    since = max(context.operation.updated_at, context.parts.since)
    if context.parts.clock.now() - since > VAULT_UNREACHABLE_LIMIT:
        raise StepFailed(problem_of(error))
    return await poll_again(why)


async def _fail_unless_complete(
    context: StepContext, vm: Vm, journal: BackupJournal, vault: Vault, fault: Problem
) -> Outcome:
    """Fail with the node's ``fault`` unless the vault has completed the backup.

    The node's job also ends when the vault has read everything, which can look like a failure.
    """
    state = await _vault_job(context, vault, _save_request(context, vm, journal))
    if isinstance(state, NovacronError) or state.stage is not Stage.DONE or state.backup is None:
        raise StepFailed(fault)
    return Done(add_backup(state.backup))


async def _end_vault_job(context: StepContext, journal: BackupJournal) -> bool:
    """Ask the vault to end its job; return False if the request must be repeated."""
    try:
        vault = vault_of(context, journal.target)
        await ask_vault(context, vault, EndJob(work=journal.backup), Accepted)
    except StepFailed:
        return True
    except NovacronError:
        return False
    return True


async def _end_node_job(context: StepContext, journal: BackupJournal) -> bool:
    """Ask the node to end the export; return False if the request must be repeated."""
    if context.is_off(journal.node) or journal.node not in context.state.nodes:
        return True
    vm = _vm(context)
    order = EndSending(
        work=journal.backup,
        vm=vm.id,
        domain_name=vm.domain_name,
        keep=_checkpoints(context, vm),
    )
    try:
        job = await _node_job(context, journal.node, order)
    except StepFailed:
        return True
    return job is not None and job.stage is Stage.DONE


def _fault(state: VaultJobState | BackupJobState) -> Problem:
    return state.problem or problem(
        "backup_failed", "the backup failed: see the logs of the vault and of the VM's agent"
    )
