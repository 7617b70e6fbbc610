"""Takes the steps of a VM's expiry. Each one is decided again in its transaction."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.expiry import PRINCIPAL, is_retained, mark_expired
from controlplane.commands.operations import put_vm
from controlplane.commands.restored import RECOVERING, is_recovering
from controlplane.commands.schedule_marks import EARLY_MAX
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.commands.vm.vms import ActOnVm, DeleteVm
from shared.derived.disk_claims import backup_tie
from shared.derived.states import VmAction, vm_phase
from shared.derived.vm_properties import undeletable_data
from shared.errors import StateConflict
from shared.model import Node, Power, Vm, VmPhase
from shared.parts.expiry import Expiry, Retention
from shared.records.cluster import Cluster

# Time for a guest that installs updates as it shuts down; below the deadline of the operation.
SHUTDOWN_DEADLINE_S = 600.0


def is_due(vm: Vm, now: datetime) -> bool:
    """Return whether a VM has reached its date, and has not been shut down for it.

    It waits for a restore over it, whose start of an expired VM would cancel the expiry.
    """
    expiry, claim = vm.expiry, vm.status.backup
    if expiry is None or expiry.expired_at is not None or vm.deleting or vm.adoption is not None:
        return False
    if claim is not None and claim.restores:
        return False
    return expiry.until is not None and expiry.until <= now


def has_expired_early(vm: Vm, now: datetime) -> bool:
    """Return whether a VM was shut down before its date, by a clock that has been corrected.

    A date before the VM's creation is no correction: a machine may boot with such a clock.
    """
    expiry = vm.expiry
    if expiry is None or expiry.expired_at is None or expiry.until is None or vm.deleting:
        return False
    return vm.created_at <= now < expiry.until - EARLY_MAX


def retention_runs(vm: Vm, now: datetime) -> bool:
    """Return whether time counts towards a VM's deletion.

    It does not for a VM that was shut down before its date, by a clock that has been corrected.
    """
    expiry = vm.expiry
    if expiry is None or expiry.expired_at is None:
        return False
    return (expiry.until is None or expiry.until <= now) and is_retained(vm)


def deletion_obstacle(vm: Vm, node: Node | None) -> str:
    """Return why an expired VM is not deleted now; empty if nothing prevents that."""
    if node is not None and node.unreachable_since is not None:
        return "its node is unreachable, so the VM is not known to be off"
    if vm.status.migration is not None:
        return f"{vm.status.migration.operation} is moving it"
    return backup_tie(vm) or "; ".join(undeletable_data(vm))


def _recovered_cluster(transaction: Transaction) -> Cluster:
    cluster = transaction.cluster()
    if cluster is None or is_recovering(cluster):
        raise StateConflict(RECOVERING)
    return cluster


def _unchanged(transaction: Transaction, vm_id: str, seen: Expiry) -> Vm:
    vm = transaction.vm(vm_id)
    if vm.expiry != seen:
        raise StateConflict(f"the expiry of {vm.name!r} has changed")
    return vm


class ExpireVm(Struct, frozen=True, kw_only=True):
    """Shuts down a VM that has reached its date. Raises NotFound, StateConflict."""

    vm_id: str
    seen: Expiry

    def decide(self, transaction: Transaction) -> None:
        _recovered_cluster(transaction)
        vm = _unchanged(transaction, self.vm_id, self.seen)
        if not is_due(vm, transaction.now):
            raise StateConflict(f"{vm.name!r} does not expire now")
        by = Author(PRINCIPAL, cause=f"the VM's expiry date was {_minute(self.seen.until)}")
        expiry = self.seen
        if vm.spec.power is not Power.STOPPED:
            was_running = vm.spec.power is Power.RUNNING and has_level(transaction, REVIEW_LEVEL)
            expiry = replace(expiry, was_running=was_running)
            # Only a running guest can follow its power button.
            action = VmAction.SHUTDOWN if vm_phase(vm) is VmPhase.RUNNING else VmAction.STOP
            end = ActOnVm(vm_id=vm.id, action=action, by=by, deadline_s=SHUTDOWN_DEADLINE_S)
            end.decide(transaction)
        put_vm(transaction, mark_expired(transaction, transaction.vm(vm.id), expiry, by))


class UndoExpiry(Struct, frozen=True, kw_only=True):
    """Lets a VM that has expired early wait for its date again, and starts it if it was running.

    Raises NotFound, StateConflict.
    """

    vm_id: str
    seen: Expiry

    def decide(self, transaction: Transaction) -> None:
        _recovered_cluster(transaction)
        vm = _unchanged(transaction, self.vm_id, self.seen)
        if not has_expired_early(vm, transaction.now):
            raise StateConflict(f"{vm.name!r} has not expired early")
        by = Author(PRINCIPAL, cause="the VM had expired by a wrong clock, which is corrected now")
        waiting = replace(self.seen, expired_at=None, retention=None, was_running=False)
        transaction.event("vm.changed", vm.id, by, tenant=vm.tenant, changed=["expiry"])
        put_vm(transaction, replace(vm, expiry=waiting))
        if self.seen.was_running:
            ActOnVm(vm_id=vm.id, action=VmAction.START, by=by).decide(transaction)


class CountRetention(Struct, frozen=True, kw_only=True):
    """Begins, continues or voids a VM's retention, and deletes the VM at its end.

    The leader has watched the VM with the expiry ``seen`` for ``watched_s``. Raises NotFound,
    StateConflict.
    """

    vm_id: str
    seen: Expiry
    watched_s: int = 0

    def decide(self, transaction: Transaction) -> None:
        epoch, now = _recovered_cluster(transaction).epoch, transaction.now
        vm, before = _unchanged(transaction, self.vm_id, self.seen), self.seen.retention
        retention = None
        if retention_runs(vm, now):
            # After a restore it starts over: somebody may have postponed it since the backup.
            kept_s = before.kept_s + self.watched_s if before and before.epoch == epoch else 0
            retention = Retention(kept_s=kept_s, at=now, epoch=epoch)
        if retention is not None and retention.kept_s >= self.seen.keep_s:
            self._delete(transaction, vm)
        else:
            put_vm(transaction, replace(vm, expiry=replace(self.seen, retention=retention)))

    def _delete(self, transaction: Transaction, vm: Vm) -> None:
        obstacle = deletion_obstacle(vm, transaction.find(Node, vm.status.node or ""))
        if obstacle or transaction.operations_on(vm.id):
            raise StateConflict(obstacle or f"an operation on {vm.name!r} is in progress")
        cause = f"the VM expired at {_minute(self.seen.expired_at)}, and its retention is over"
        by = Author(PRINCIPAL, cause=cause)
        DeleteVm(vm_id=vm.id, by=by, purge=not self.seen.keep_s).decide(transaction)


def _minute(at: datetime | None) -> str:
    return f"{at:%Y-%m-%d %H:%M} UTC"
