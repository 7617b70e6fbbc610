"""Lists what automation may still do during a hold, and refuses every other effect."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct

from controlplane.commands.cluster.recovery import SettleVm
from controlplane.commands.forwardable import feature_of
from controlplane.commands.guard.effects import Effect, EffectKind, effects_since, failover_since
from controlplane.commands.guard.holds import Hold, HoldCause
from controlplane.commands.node.fencing import FENCE
from controlplane.commands.node.lost_nodes import ClearLostNode
from controlplane.commands.preconditions import Conditional
from controlplane.commands.transaction import Command, Savepoint, Transaction
from controlplane.commands.vm.attempts import PermitStart
from controlplane.commands.vm.reports import ObserveVm, ObserveVms
from shared.errors import AutomationOnHold
from shared.journals.standby_starts import StandbyJournal
from shared.model import Node, Vm
from shared.parts.attachments import VmSnapshot
from shared.records.backups import Backup, BackupSeries, BackupTarget
from shared.records.deleted import Deleted, PurgeCause
from shared.records.standbys import Standby, StandbySeries
from shared.records.vm_groups import VmGroup
from shared.runtime.codec import pack

_RECORDS_FACTS = (ObserveVms, ObserveVm, SettleVm, ClearLostNode)


class Case(Struct, frozen=True):
    """One effect of a command, whose changes the transaction already has."""

    effect: Effect
    hold: Hold
    command: Command[Any]
    transaction: Transaction
    savepoint: Savepoint

    @property
    def kind(self) -> EffectKind:
        return self.effect.kind


class Exemption(Struct, frozen=True):
    applies: Callable[[Case], bool]
    reason: str


def _is_fencing(case: Case) -> bool:
    begun = case.transaction.operations_begun_since(case.savepoint)
    return case.kind is EffectKind.POWER_OFF_NODE and {op.kind for op in begun} == {FENCE}


def _ends_duplicate(case: Case) -> bool:
    return case.kind is EffectKind.REMOVE_DOMAIN


def _starts_from_copy(case: Case) -> bool:
    saga = case.transaction.saga
    if saga is None or not isinstance(saga.saga, StandbyJournal):
        return False
    return case.kind not in (EffectKind.DELETE_VM, EffectKind.DELETE_BACKUP)


def _starts_next_image(case: Case) -> bool:
    vm = case.effect.record
    is_start = isinstance(case.command, PermitStart) and isinstance(vm, Vm) and vm.next_image
    return bool(is_start) and case.kind in (EffectKind.DELETE_DISK, EffectKind.DELETE_SNAPSHOT)


def _follows_report(case: Case) -> bool:
    return isinstance(case.command, ObserveVms | ObserveVm | SettleVm)


def _is_temporary(case: Case) -> bool:
    record, part, saga = case.effect.record, case.effect.part, case.transaction.saga
    if isinstance(part, VmSnapshot) and part.temporary:
        return True
    is_new = isinstance(record, Vm) and saga is not None and record.created_at >= saga.created_at
    return is_new and record.id.encode() in pack(saga)


def _rotates_copies(case: Case) -> bool:
    lost = case.effect.record
    if not isinstance(lost, StandbySeries):
        return False
    for before, after in case.transaction.changes_since(case.savepoint):
        if isinstance(after, StandbySeries) and after.vm == lost.vm and after.copies:
            known = before.copies if isinstance(before, StandbySeries) else ()
            if all(copy.id != after.copies[-1].id for copy in known):
                return True
    return False


def _prunes_new(case: Case) -> bool:
    part = case.effect.part
    return isinstance(part, Backup | VmSnapshot) and case.hold.may_prune(part)


def _completes_request(case: Case) -> bool:
    record, find = case.effect.record, case.transaction.find
    if isinstance(record, BackupSeries):
        return find(BackupTarget, record.target) is None
    if isinstance(record, StandbySeries) and record.foreign:
        vm = find(Vm, record.vm)
        return find(Node, record.node) is None or (vm is not None and vm.transit is None)
    if isinstance(record, StandbySeries) and not (
        find(Standby, record.standby) and find(Node, record.node)
    ):
        return True
    return isinstance(case.command, ClearLostNode)


def _is_confirmed_group(case: Case) -> bool:
    vm, cluster = case.effect.record, case.transaction.cluster()
    if feature_of(case.command) != "vm_groups":
        return False
    if isinstance(vm, StandbySeries):
        return True  # The copies of a member go with it.
    member = vm.member if isinstance(vm, Vm) else None
    group = None if member is None else case.transaction.find(VmGroup, member.group)
    if group is None or cluster is None or group.epoch != cluster.epoch:
        return False
    return case.hold.cause is HoldCause.RESTORE or group.deleting


def _purges_for_space(case: Case) -> bool:
    deleted = case.transaction.find(Deleted, case.effect.record.id)
    causes = (PurgeCause.SPACE, PurgeCause.EMPTY)
    return case.kind is EffectKind.PURGE and deleted is not None and deleted.purge in causes


def _is_maintenance(case: Case) -> bool:
    return case.kind is EffectKind.STOP_GUEST and feature_of(case.command) == "maintenance"


def _begins_run(case: Case) -> bool:
    return case.kind is EffectKind.BEGIN_RUN and case.hold.cause is HoldCause.RESTORE


EXEMPTIONS = (
    Exemption(_is_fencing, "Fencing acts on what it sees now, and HA restarts depend on it."),
    Exemption(
        _ends_duplicate,
        "A VM that has moved or restarted elsewhere must not run twice, so its old domain goes.",
    ),
    Exemption(_starts_from_copy, "An HA restart from a standby copy retains the old disks."),
    Exemption(
        _starts_next_image,
        "A container VM must start, and the root disk that its next image replaces holds no data.",
    ),
    Exemption(_follows_report, "A node's report records what has already happened there."),
    Exemption(
        _is_temporary,
        "A clone's snapshot, and a VM that the operation itself has created, hold nobody's data.",
    ),
    Exemption(
        _rotates_copies, "Old standby copies would fill a pool once a newer one is recorded."
    ),
    Exemption(
        _prunes_new,
        "Backups, scheduled snapshots and replaced disks from after the hold began would fill "
        "pools and targets, and the records know every decision about them.",
    ),
    Exemption(
        _completes_request,
        "A person has removed the node, standby or backup target, or has failed a standby VM over, "
        "and a loop only completes that.",
    ),
    Exemption(
        _is_confirmed_group,
        "A person has created or confirmed the VM group since the restore, or deletes it.",
    ),
    Exemption(
        _purges_for_space,
        "Deleted VMs must not fill a pool, and a node purges only what it knows as deleted, too.",
    ),
    Exemption(
        _is_maintenance,
        "A person has asked for the update or shutdown since the restore, and the guest returns.",
    ),
    Exemption(_begins_run, "Schedules still start VMs and take snapshots; each step is checked."),
)


def check_holds(
    holds: Sequence[Hold], command: Command[Any], transaction: Transaction, savepoint: Savepoint
) -> None:
    """Raise AutomationOnHold unless each effect of a decided command is exempt from each hold."""
    if isinstance(command, Conditional):
        command = command.command
    is_shut_down = any(hold.cause is HoldCause.SHUTDOWN for hold in holds)
    is_decision = is_shut_down and not isinstance(command, _RECORDS_FACTS)
    if is_decision and (what := failover_since(transaction, savepoint)):
        raise AutomationOnHold(f"automation must not {what} {HoldCause.SHUTDOWN.value}")
    for effect in effects_since(transaction, savepoint):
        for hold in holds:
            case = Case(effect, hold, command, transaction, savepoint)
            if not any(exemption.applies(case) for exemption in EXEMPTIONS):
                raise AutomationOnHold(
                    f"automation must not {effect.kind.value} {hold.cause.value}"
                )
