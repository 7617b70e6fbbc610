"""Finds what a command would stop, delete or rent, from the records that it changes. Pure."""

from __future__ import annotations

import enum
from collections.abc import Iterator

from msgspec import Struct

from controlplane.commands.node.fencing import FENCE
from controlplane.commands.node.power_trial import POWER_TEST, WATCHDOG_TEST
from controlplane.commands.operations import CREATE, REVERT_RESTART, SOFT_SHUTDOWN
from controlplane.commands.transaction import Savepoint, Transaction
from shared.derived.states import VmAction
from shared.derived.vm_properties import is_watched
from shared.journals.fencing import PoolFenceJournal
from shared.model import AttemptState, Node, ObservedPower, Operation, Power, Record, Vm
from shared.parts.attachments import VmSnapshot
from shared.records.backups import Backup, BackupSeries
from shared.records.deleted import Deleted, PurgeCause
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.standbys import StandbyCopy, StandbySeries
from shared.records.tpm import SavedFirmware, TpmState
from shared.records.vm_schedules import VmSchedule
from shared.records.volumes import Volume

_STOPPING_ACTIONS = (VmAction.STOP, VmAction.SHUTDOWN, VmAction.PAUSE, VmAction.REBOOT)
_STOPS = frozenset(
    {
        SOFT_SHUTDOWN,
        REVERT_RESTART,
        *(f"vm.{verb}" for verb in (*_STOPPING_ACTIONS, VmAction.RESET)),
    }
)
_RENTS = frozenset({CREATE, f"vm.{VmAction.START}"})


class EffectKind(enum.Enum):
    """Each value completes the sentence "automation must not …"."""

    STOP_GUEST = "stop a guest"
    POWER_OFF_NODE = "power off a node"
    REMOVE_DOMAIN = "remove a domain from another node"
    EXPIRE_VM = "expire a VM"
    BEGIN_RUN = "run a schedule"
    DELETE_VM = "delete a VM"
    DELETE_DISK = "delete or overwrite a disk"
    DELETE_VOLUME = "delete a volume"
    PURGE = "purge a deleted VM or volume"
    DELETE_SNAPSHOT = "delete a snapshot"
    DELETE_BACKUP = "delete a backup"
    DELETE_COPY = "delete a standby copy"
    DELETE_TPM_STATE = "delete a TPM state"
    DESTROY_KEY = "destroy a tenant's key"
    RENT_INSTANCE = "rent an instance"


class Effect(Struct, frozen=True):
    """``record`` is the affected one as it was before, and ``part`` what it loses."""

    kind: EffectKind
    record: Record
    part: VmSnapshot | Backup | StandbyCopy | None = None


def effects_since(transaction: Transaction, savepoint: Savepoint) -> Iterator[Effect]:
    """Yield the effects of all that a transaction has written after a savepoint."""
    for before, after in transaction.changes_since(savepoint):
        if before is not None:
            yield from _of_change(transaction, before, after)
        elif isinstance(after, Vm) and after.cloud is not None:
            yield Effect(EffectKind.RENT_INSTANCE, after)
    for operation in transaction.operations_begun_since(savepoint):
        yield from _of_operation(transaction, operation)


def failover_since(transaction: Transaction, savepoint: Savepoint) -> str:
    """Return what a command does that a shutdown forbids besides the effects; empty if nothing."""
    for operation in transaction.operations_begun_since(savepoint):
        if operation.saga is not None:
            return f"begin {operation.kind}"
    for before, after in transaction.changes_since(savepoint) if transaction.saga is None else ():
        if before is None and isinstance(after, Vm) and after.member is not None:
            return "add a member to a VM group"
        if isinstance(before, Vm) and isinstance(after, Vm) and not after.deleting:
            is_placed = before.status.node is not None and not is_watched(before)
            if is_placed and before.status.node != after.status.node:
                return "move a VM to another node"
    return ""


def _of_change(transaction: Transaction, before: Record, after: Record | None) -> Iterator[Effect]:
    match before, after:
        case Vm(deleting=False), Vm(deleting=False) as changed:
            yield from _of_vm(before, changed)
        case Vm(deleting=False), _ if not is_watched(before):
            yield Effect(EffectKind.DELETE_VM, before)
        case Volume(deleting=False), None | Volume(deleting=True):
            yield Effect(EffectKind.DELETE_VOLUME, before)
        case Deleted(purge=None), Deleted(purge=PurgeCause()):
            yield Effect(EffectKind.PURGE, before)
        case BackupSeries(), _:
            left = {b.id for b in after.backups} if isinstance(after, BackupSeries) else set()
            lost_backups = (backup for backup in before.backups if backup.id not in left)
            yield from (Effect(EffectKind.DELETE_BACKUP, before, backup) for backup in lost_backups)
        case StandbySeries(), _:
            stays = isinstance(after, StandbySeries) and not after.deleting
            left = {c.id for c in after.copies} if isinstance(after, StandbySeries) else set()
            lost = (copy for copy in before.copies if not (stays and copy.id in left))
            yield from (Effect(EffectKind.DELETE_COPY, before, copy) for copy in lost)
        case TenantKey(destroyed_at=None), TenantKey(secret=b""):
            yield Effect(EffectKind.DESTROY_KEY, before)
        case SavedFirmware(), None:
            yield Effect(EffectKind.DELETE_TPM_STATE, before)
        # It goes with its VM, whose deletion is an effect of its own.
        case TpmState(), None if transaction.find(Vm, before.id) is not None:
            yield Effect(EffectKind.DELETE_TPM_STATE, before)
        case (
            Operation(saga=PoolFenceJournal() as old),
            Operation(saga=PoolFenceJournal() as new),
        ) if new.resets > old.resets:
            yield Effect(EffectKind.POWER_OFF_NODE, transaction.node(before.target))
        case VmSchedule(), VmSchedule() as schedule if schedule.after != before.after:
            yield Effect(EffectKind.BEGIN_RUN, before)


def _of_vm(before: Vm, after: Vm) -> Iterator[Effect]:
    if is_watched(after):
        return  # Its record only follows a domain that NovaCron does not change.
    if _interrupts_guest(before, after):
        yield Effect(EffectKind.STOP_GUEST, before)
    if _has_expired(after) and not _has_expired(before):
        yield Effect(EffectKind.EXPIRE_VM, before)
    if {left.node for left in after.status.leftovers} - {x.node for x in before.status.leftovers}:
        yield Effect(EffectKind.REMOVE_DOMAIN, before)
    is_replaced = (
        _own_disks(before) - _own_disks(after) or after.disks.rewound > before.disks.rewound
    )
    # A VM that arrives from another cluster has no disks yet.
    if is_replaced and not (before.transit and before.transit.arrival):
        yield Effect(EffectKind.DELETE_DISK, before)
    left = {snapshot.id for snapshot in after.disks.snapshots}
    for snapshot in before.disks.snapshots:
        if snapshot.id not in left:
            yield Effect(EffectKind.DELETE_SNAPSHOT, before, snapshot)


def _interrupts_guest(before: Vm, after: Vm) -> bool:
    """Return whether a node is told to end or pause a guest that may be running."""
    attempt, power = after.status.attempt, after.spec.power
    if attempt is None or attempt.state is AttemptState.ENDED:
        return False
    if after.request is not None and after.request_number > before.request_number:
        return True
    if power is Power.PAUSED and after.status.power_seen is ObservedPower.PAUSED:
        return False
    return power is not before.spec.power and power is not Power.RUNNING


def _has_expired(vm: Vm) -> bool:
    return vm.expiry is not None and vm.expiry.expired_at is not None


def _own_disks(vm: Vm) -> set[str]:
    return {disk.name for disk in vm.spec.disks if disk.volume is None}


def _of_operation(transaction: Transaction, operation: Operation) -> Iterator[Effect]:
    """Nodes, instances and VMs that wait for an HA restart change by their operations alone."""
    if operation.kind in (FENCE, POWER_TEST, WATCHDOG_TEST):
        if (node := transaction.find(Node, operation.target)) is not None:
            yield Effect(EffectKind.POWER_OFF_NODE, node)
    elif (vm := transaction.find(Vm, operation.target)) is not None:
        if operation.kind in _STOPS:
            yield Effect(EffectKind.STOP_GUEST, vm)
        elif operation.kind in _RENTS and vm.cloud is not None:
            yield Effect(EffectKind.RENT_INSTANCE, vm)
