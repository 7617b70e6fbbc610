"""Sets a VM's expiry, and keeps it consistent with each other change of the VM.

``features/expiry`` shuts down and deletes. docs/decisions/0071-expiry.md has the reasons.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, KnowsCluster, require_level
from shared.derived.states import vm_phase
from shared.derived.vm_properties import attempt_generation, is_job
from shared.errors import FieldError, ValidationFailed
from shared.messages.protocol import VmReport
from shared.model import ObservedPower, Power, Vm, VmPhase
from shared.parts.expiry import KEEP_DEFAULT_S, Expiry
from shared.parts.guest_requests import RequestKind

PRINCIPAL = "expiry"
# Anything shorter is a duration whose unit was forgotten, and anything longer a mistyped year.
DURATION_MIN = timedelta(minutes=1)
DURATION_MAX = timedelta(days=3650)


class ExpiryPatch(Struct, frozen=True, kw_only=True):
    """The VM is shut down at ``until``, or ``for_s`` seconds after this request.

    It is deleted once it has been stopped for ``keep_s`` seconds; by default seven days.
    """

    until: Annotated[datetime, Meta(tz=True)] | UnsetType = UNSET
    for_s: int | UnsetType = UNSET
    keep_s: int | UnsetType = UNSET


class ExpiryOrder(ExpiryPatch, frozen=True, kw_only=True):
    """The VM is shut down at ``until``, or ``for_s`` seconds after this request.

    It is deleted once it has been stopped for ``keep_s`` seconds; by default seven days. ``once``
    makes it a job, which also expires when its guest powers itself off.
    """

    once: bool = False


def check_expiry_level(records: KnowsCluster) -> None:
    """Raise UpgradeUnfinished while a leader of release 0.6 could silently drop an expiry."""
    require_level(records, TOPOLOGY_LEVEL, "the expiry of VMs")


def expiry_faults(wanted: ExpiryPatch, now: datetime, vm: Vm | None = None) -> Iterator[FieldError]:
    """Yield every error in the expiry of a new VM, or in a change to that of ``vm``."""
    if vm is not None and vm.member is not None:
        message = f"the VM is a member of VM group {vm.member.group_name}, which would replace it"
        yield FieldError("/expiry", "not_allowed", f"{message}: lower the group's count instead")
    if vm is not None and vm.adoption is not None:
        message = "the VM was adopted, and NovaCron never deletes other tools' disks by itself"
        yield FieldError("/expiry", "not_allowed", f"{message}: delete it with novacron vm rm")
    if wanted.until is not UNSET and wanted.for_s is not UNSET:
        yield FieldError("/expiry/for_s", "not_allowed", "give a date or a duration, not both")
    is_once = isinstance(wanted, ExpiryOrder) and wanted.once
    if wanted.until is UNSET and wanted.for_s is UNSET and not (is_once or (vm and vm.expiry)):
        message = "the VM would never expire: give a date or a duration"
        yield FieldError("/expiry/until", "missing", message)
    if wanted.until is not UNSET and wanted.until <= now:
        message = f"is in the past: choose a time after {now:%Y-%m-%d %H:%M} UTC"
        yield FieldError("/expiry/until", "too_small", message)
    if wanted.until is not UNSET and wanted.until > now + DURATION_MAX:
        message = "is more than ten years away: check the year"
        yield FieldError("/expiry/until", "too_large", message)
    for name, seconds in (("for_s", wanted.for_s), ("keep_s", wanted.keep_s)):
        if seconds is not UNSET and seconds < DURATION_MIN.total_seconds():
            message = f"is only {seconds} s: must be at least a minute"
            yield FieldError(f"/expiry/{name}", "too_small", message)
        if seconds is not UNSET and seconds > DURATION_MAX.total_seconds():
            yield FieldError(f"/expiry/{name}", "too_large", "must be at most ten years")


def new_expiry(transaction: Transaction, order: ExpiryOrder) -> Expiry:
    """Return the expiry of a new VM; ``order`` has no errors."""
    keep_s = order.keep_s or KEEP_DEFAULT_S
    return Expiry(until=_date_of(transaction, order), keep_s=keep_s, once=order.once)


def with_changed_expiry(transaction: Transaction, vm: Vm, patch: ExpiryPatch) -> Vm:
    """Return a VM with a patched expiry; a retention in progress starts over.

    Raises UpgradeUnfinished, ValidationFailed.
    """
    check_expiry_level(transaction)
    if faults := tuple(expiry_faults(patch, transaction.now, vm)):
        raise ValidationFailed(faults)
    expiry = vm.expiry or Expiry()
    expiry = replace(expiry, keep_s=patch.keep_s or expiry.keep_s, retention=None)
    if (until := _date_of(transaction, patch)) is not None:
        # The node keeps reporting an expired job's power-off, which would end it again at once.
        once = expiry.once and expiry.expired_at is None
        expiry = replace(expiry, until=until, expired_at=None, once=once, was_running=False)
    return replace(vm, expiry=expiry)


def _date_of(transaction: Transaction, wanted: ExpiryPatch) -> datetime | None:
    if wanted.for_s is UNSET:
        return None if wanted.until is UNSET else wanted.until.astimezone(UTC)
    cluster = transaction.cluster()
    doubt = None if cluster is None else cluster.clock_doubt
    # Otherwise the correction of a clock that is behind would use up the duration.
    behind_s = 0 if doubt is None else max(0, -doubt.ahead_s)
    return transaction.now + timedelta(seconds=behind_s + wanted.for_s)


def mark_expired(transaction: Transaction, vm: Vm, expiry: Expiry, by: Author) -> Vm:
    """Return a VM, which is stopped or stopping, as expired."""
    transaction.audit("vm.expire", vm.id, by, vm.tenant)
    transaction.event("vm.expired", vm.id, by, tenant=vm.tenant, detail=by.cause)
    return replace(vm, expiry=replace(expiry, expired_at=transaction.now))


def without_expiry(transaction: Transaction, vm: Vm, cause: str) -> Vm:
    """Return a VM without its expiry, if it has one."""
    if vm.expiry is None:
        return vm
    by = Author(PRINCIPAL, cause=cause)
    transaction.event("vm.expiry_cancelled", vm.id, by, tenant=vm.tenant, detail=cause)
    return replace(vm, expiry=None)


def with_valid_expiry(transaction: Transaction, vm: Vm) -> Vm:
    """Return a VM without the expiry or the retention that its new state voids.

    Every change of a VM comes here, so that no way to start a VM can be forgotten.
    """
    expiry = vm.expiry
    if expiry is None or expiry.expired_at is None:
        return vm
    if vm.spec.power is not Power.STOPPED:
        return without_expiry(transaction, vm, "it was started again")
    if expiry.retention is not None and not is_retained(vm):
        return replace(vm, expiry=replace(expiry, retention=None))
    return vm


def without_restart(vm: Vm) -> Vm:
    """Return a VM that stays as a power request leaves it, even if its expiry is undone."""
    if vm.expiry is None or not vm.expiry.was_running:
        return vm
    return replace(vm, expiry=replace(vm.expiry, was_running=False))


def is_retained(vm: Vm) -> bool:
    """Return whether an expired VM is in the state in which its retention runs."""
    return not vm.protected and vm.adoption is None and vm_phase(vm) is VmPhase.STOPPED


def with_finished_job(transaction: Transaction, vm: Vm, report: VmReport) -> Vm:
    """Return a VM, whose status already has a report, as expired if that proves a job finished.

    The proof may come in a later report than the guest's end.
    """
    expiry, generation = vm.expiry, attempt_generation(vm)
    if expiry is None or not is_job(vm) or expiry.expired_at is not None:
        return vm
    is_proven = report.powered_off and report.power is ObservedPower.SHUT_OFF
    if not is_proven or report.generation != generation or vm_phase(vm) is not VmPhase.STOPPED:
        return vm
    # An agent that has restarted since does not know that its predecessor pressed the button.
    request = vm.request
    shutdowns = (RequestKind.SHUTDOWN, RequestKind.SOFT_SHUTDOWN)
    if request and request.generation == generation and request.kind in shutdowns:
        return vm
    by = Author(PRINCIPAL, cause="the job has finished: its guest powered itself off")
    return mark_expired(transaction, vm, replace(expiry, until=None), by)
