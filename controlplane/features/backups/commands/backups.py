"""Writes the changes of backups: requests, the claim on a VM, and the index of what there is.

A claim keeps a VM on its node, and its disks as they are, until the backup has ended. A backup is
in the index only once its vault has it. The functions below ``RequestBackup`` are effects of the
steps in ``controlplane/features/backups/sagas/backup.py``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.tpm import save_for_snapshot
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, TOPOLOGY_LEVEL, has_level, require_level
from controlplane.commands.vm.backup_claims import backup_blocker, free_vm, reason_to_wait
from controlplane.features.backups.anomaly import unheld_ids
from controlplane.features.backups.commands.backup_index import counted_failure, put_judged
from shared.derived.maintenance import work_ban
from shared.derived.vm_properties import (
    AS_RECORDED,
    condition,
)
from shared.errors import StateConflict
from shared.journals.backups import BackupClaim, BackupJournal
from shared.messages.backup_orders import BackupJobState
from shared.model import Node, Operation, OperationState, Vm
from shared.parts.cluster.settings import BackupSlots
from shared.parts.tpm import EncryptedFirmware
from shared.records.backups import (
    BACKUPS_MAX,
    Backup,
    BackupFailure,
    BackupSeries,
    BackupTarget,
    checkpoint_name,
    lack_of,
    series_id,
)

BACKUP = "vm.backup"
# The code of a series' failure after a backup that lacks disks.
INCOMPLETE = "backup_incomplete"
# The first backup of 16 TiB at 100 MiB/s takes two days, after a queue.
BACKUP_DEADLINE = timedelta(days=4)


class RequestBackup(Struct, frozen=True, kw_only=True, tag="request_backup"):
    """Begins a backup of a VM. Returns the operation's id.

    ``plan`` is the id of the plan that asks; without one, the backup stays until somebody deletes
    it. A repeated request returns the operation in progress. Raises NotFound, UpgradeUnfinished,
    StateConflict.
    """

    vm_id: str
    target_id: str
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author
    plan: str = ""

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "a backup of a VM")
        vm = transaction.vm(self.vm_id)
        target = transaction.resource(BackupTarget, self.target_id)
        for in_progress in transaction.operations_on(vm.id):
            if isinstance(in_progress.saga, BackupJournal) and in_progress.saga.target == target.id:
                if in_progress.undoing:
                    raise StateConflict(
                        f"{in_progress.id} is being rolled back: retry when it has finished"
                    )
                return in_progress.id
        if why := backup_blocker(vm):
            raise StateConflict(f"cannot back up {vm.name!r}: {why}")
        series = transaction.find(BackupSeries, series_id(vm.id, target.id))
        if series is not None and len(unheld_ids(series.backups, transaction.now)) >= BACKUPS_MAX:
            raise StateConflict(
                f"{target.name!r} has {BACKUPS_MAX} backups of {vm.name!r}, the maximum: delete "
                "some, or let the plan keep fewer"
            )
        operation = new_saga(
            transaction,
            BACKUP,
            target=vm.id,
            tenant=vm.tenant,
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=BACKUP_DEADLINE,
            journal=BackupJournal(
                target=target.id, backup=transaction.new_id("backup"), plan=self.plan
            ),
        )
        open_saga(transaction, operation)
        if not self.plan:
            transaction.audit(BACKUP, vm.id, self.by, vm.tenant)
        return operation.id


def no_backup_slot(
    others: Iterable[BackupJournal],
    node: str,
    vault: str,
    vault_of: Callable[[str], str | None],
    slots: BackupSlots,
) -> str:
    """Return why a backup has to wait for others; empty when it does not.

    ``vault_of`` returns the vault of a target. One that still waits itself has no node.
    """
    started = [each for each in others if each.node]
    here = sum(each.node == node for each in started)
    if here >= slots.from_node:
        return f"backups of {here} VMs of the node are running (limit {slots.from_node})"
    there = sum(vault_of(each.target) == vault for each in started)
    if there >= slots.into_vault:
        return f"{there} backups to the vault are running (limit {slots.into_vault})"
    return ""


def backup_slots(transaction: Transaction) -> BackupSlots:
    cluster = transaction.cluster()
    return BackupSlots() if cluster is None else cluster.backups


def base_of(series: BackupSeries | None, vm: Vm) -> tuple[str, str]:
    """Return the backup that the next one can go on from, or else the reason why there is none."""
    if series is None or not series.backups:
        return "", ""
    base = next((backup for backup in series.backups if backup.id == series.base), None)
    if base is None:
        return "", "the changes since the last backup are unknown"
    disks = vm.disks
    rewound = disks.rewound if disks.misleading is None else disks.misleading
    if rewound > series.base_change:
        return "", "the disk contents were replaced since the last backup"
    if base.verification is not None and base.verification.problem:
        return "", "the last backup is damaged"
    return base.id, ""


def retained_checkpoints(all_series: Iterable[BackupSeries], vm: Vm) -> tuple[str, ...]:
    """Return the checkpoints that the next backups of a VM go on from, in all its targets."""
    return tuple(
        sorted(checkpoint_name(series.base) for series in all_series if base_of(series, vm)[0])
    )


def claim_vm(transaction: Transaction, operation: Operation) -> Operation:
    """Claim the VM and a slot, and choose the base. Raises StateConflict while there is none."""
    journal, vm = journal_of(operation), transaction.vm(operation.target)
    ban = work_ban(transaction.find(Node, vm.status.node or ""))
    if why := backup_blocker(vm) or reason_to_wait(vm) or ban:
        raise StateConflict(f"cannot back up {vm.name!r} yet: {why}")
    assert vm.status.node is not None, "its node is settled"
    others = (
        each.saga
        for each in transaction.all_of(Operation)
        if isinstance(each.saga, BackupJournal) and each.id != operation.id and not each.undoing
    )

    def vault_of(target_id: str) -> str | None:
        target = transaction.find(BackupTarget, target_id)
        return None if target is None else target.vault

    vault = vault_of(journal.target)
    if vault is None:
        raise StateConflict("the backup's target was deleted")
    full = no_backup_slot(others, vm.status.node, vault, vault_of, backup_slots(transaction))
    if full:
        raise StateConflict(full)
    base, why_full = base_of(transaction.find(BackupSeries, series_id(vm.id, journal.target)), vm)
    claim = BackupClaim(operation=operation.id, node=vm.status.node)
    put_vm(transaction, replace(vm, status=replace(vm.status, backup=claim)))
    return replace(
        operation,
        saga=replace(
            journal,
            node=vm.status.node,
            base=base,
            why_full=why_full,
            change=vm.disks.change,
        ),
    )


def fall_back_to_full(why: str) -> Effect:
    """Go on without a base."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        return replace(operation, saga=replace(journal_of(operation), base="", why_full=why))

    return effect


def note_opened(opened: BackupJobState, firmware: EncryptedFirmware | None = None) -> Effect:
    """Record how the node has opened the disks, and the ``firmware`` that it read with them."""
    full = opened.full

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal = journal_of(operation)
        if journal.base and full:
            disks = {disk.name for disk in transaction.vm(operation.target).spec.disks}
            whys = sorted(set(full.values()))
            why = whys[0] if len(whys) == 1 else "; ".join(f"{n}: {w}" for n, w in full.items())
            is_full = disks <= full.keys()
            some = "" if is_full else f"disk {', '.join(sorted(full))} only: "
            journal = replace(
                journal, why_full=f"{some}{why}", base="" if is_full else journal.base
            )
        if has_level(transaction, TOPOLOGY_LEVEL):
            journal = replace(journal, missing_disks=opened.missing_disks)
        if firmware is not None:
            saved = save_for_snapshot(transaction, transaction.vm(operation.target), firmware)
            journal = replace(journal, firmware=saved)
        return replace(operation, saga=replace(journal, quiesced=opened.quiesced))

    return effect


def add_backup(made: Backup) -> Effect:
    """Put a backup that the vault has into the index: the next one goes on from it."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal, vm = journal_of(operation), transaction.vm(operation.target)
        missing, failure = _missing_disks(journal, vm), None
        if missing:
            failure = BackupFailure(at=transaction.now, code=INCOMPLETE, detail=lack_of(missing))
        backup = replace(
            made,
            missing_disks=missing if has_level(transaction, TOPOLOGY_LEVEL) else (),
            why_full=journal.why_full or made.why_full,
            quiesced=journal.quiesced,
            plan=journal.plan,
        )
        series = _series(transaction, vm, journal.target)
        others = tuple(each for each in series.backups if each.id != backup.id)
        series = replace(
            series,
            backups=tuple(sorted((*others, backup), key=lambda entry: entry.id)),
            base=backup.id,
            base_change=journal.change,
            failure=failure,
        )
        put_judged(transaction, series, transaction.now)
        transaction.event(
            "vm.backed_up",
            vm.id,
            Author(operation.by),
            tenant=vm.tenant,
            operation=operation.id,
            backup=backup.id,
            target=journal.target,
            mode=backup.mode.value,
        )
        return replace(operation, notes=() if failure is None else (failure.detail,))

    return effect


def _missing_disks(journal: BackupJournal, vm: Vm) -> tuple[str, ...]:
    """Return the disks that a backup lacks; by the VM's last drift report if the journal does not
    tell, as during an upgrade.
    """
    if journal.missing_disks is not None:
        return journal.missing_disks
    drift = condition(vm, AS_RECORDED)
    return ("a disk",) if drift is not None and drift.reason == "disk_added" else ()


def give_up(transaction: Transaction, operation: Operation) -> Operation:
    """End the claim of a backup that was undone, and count a failure that nobody wanted."""
    free_vm(transaction, operation)
    fault, vm = operation.error, transaction.find(Vm, operation.target)
    if vm is None or fault is None or operation.state is OperationState.CANCELLING:
        return replace(operation, notes=())
    target_id = journal_of(operation).target
    if transaction.find(BackupTarget, target_id) is not None:
        series = _series(transaction, vm, target_id)
        failure = counted_failure(series.failure, fault, transaction.now)
        transaction.put(replace(series, failure=failure))
    transaction.event(
        "vm.backup_failed",
        vm.id,
        Author(operation.by),
        tenant=vm.tenant,
        operation=operation.id,
        target=target_id,
        detail=fault.detail,
    )
    return replace(operation, notes=())


def journal_of(operation: Operation) -> BackupJournal:
    assert isinstance(operation.saga, BackupJournal), "a backup's journal"
    return operation.saga


def _series(transaction: Transaction, vm: Vm, target_id: str) -> BackupSeries:
    """Return the VM's series in a target, a new one if need be, with its present name."""
    known = transaction.find(BackupSeries, series_id(vm.id, target_id))
    if known is None:
        known = BackupSeries(
            id=series_id(vm.id, target_id), vm=vm.id, vm_name=vm.name, target=target_id
        )
    return replace(known, vm_name=vm.name, tenant=vm.tenant)
