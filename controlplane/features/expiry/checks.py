"""Announces each shutdown and deletion, as a finding and among the VM's upcoming actions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from functools import partial

from controlplane.commands.expiry import PRINCIPAL
from controlplane.commands.guard.holds import restore_hold
from controlplane.commands.standby_series import ONLY_DATA, purge_by_administrator, why_copies_stay
from controlplane.features.expiry.commands import deletion_obstacle
from controlplane.ports.stored_disks import unseen_files
from controlplane.services.context import Context, Principal
from controlplane.services.issue import NAME, Issue, minute
from controlplane.services.schemas.finding_views import FindingCode
from controlplane.services.schemas.restore_review import PendingAction, pending
from controlplane.services.schemas.upcoming import UpcomingAction
from shared.derived.states import vm_phase
from shared.model import Node, Vm, VmPhase
from shared.records.standbys import StandbySeries

# A shutdown, and the deletion of a finished job, are announced this early.
NOTICE = timedelta(days=1)

_POSTPONE = f"novacron vm set {NAME} --for DURATION, or --no-expiry"


def upcoming_of(context: Context, vm: Vm) -> Iterator[UpcomingAction]:
    expiry = vm.expiry
    if expiry is None or vm.deleting or vm.adoption is not None:
        return
    if expiry.expired_at is None and expiry.until is not None:
        action = "expire" if vm_phase(vm) is VmPhase.STOPPED else "shut down"
        yield UpcomingAction(at=expiry.until, action=action, by=PRINCIPAL)
    if not vm.protected and (at := expiry.earliest_deletion(context.clock.now())):
        yield UpcomingAction(at=at, action="delete", by=PRINCIPAL)
    if expiry.expired_at is None and expiry.once:
        yield UpcomingAction(at=None, action="expire when the guest powers off", by=PRINCIPAL)


def pending_actions(context: Context, now: datetime) -> Iterator[PendingAction]:
    state = context.state
    for vm in [state.vms[vm_id].record for vm_id in state.expiring_vm_ids()]:
        remedy = _POSTPONE.replace(NAME, vm.name)
        for due in upcoming_of(context, vm):
            if due.at is not None:
                yield pending(vm, due.action, due.by, remedy, due.at)
            elif vm.expiry is not None and vm.expiry.until is None and not vm.protected:
                end = now + timedelta(seconds=vm.expiry.keep_s)
                yield pending(vm, "delete, if the job has finished", due.by, remedy, end)
        # Its owner may have cancelled the expiry and then the protection, and repeat only that.
        if vm.protected and vm.expiry is not None and not vm.deleting:
            at = vm.expiry.earliest_deletion(now) or now + timedelta(seconds=vm.expiry.keep_s)
            yield pending(vm, "delete, if it is unprotected", PRINCIPAL, remedy, at)


async def check_expiries(context: Context, principal: Principal, sees_nodes: bool) -> list[Issue]:
    state, now = context.state, context.clock.now()
    vms = (state.vms[vm_id].record for vm_id in state.expiring_vm_ids())
    shown = [
        (vm, state.find(Node, vm.status.node or ""), state.standby_series_of(vm.id))
        for vm in vms
        if principal.scope.shows(vm.tenant) and vm.adoption is None
    ]
    if not shown:
        return []
    if restore_hold(state.cluster()) is not None:
        return [_on_hold(vm) for vm, *_ in shown if not vm.deleting]
    return await context.offload(
        lambda: [issue for vm, node, series in shown for issue in _issues(vm, node, series, now)]
    )


def _on_hold(vm: Vm) -> Issue:
    return Issue(
        code=FindingCode.VM_EXPIRY_ON_HOLD,
        kind="vm",
        id=vm.id,
        name=vm.name,
        detail=(
            "has an expiry that may be outdated, because the control plane was restored; it "
            "applies once an administrator confirms the restore"
        ),
        remedy=f"to keep it: {_POSTPONE}",
    )


def _issues(
    vm: Vm, node: Node | None, series: Iterable[StandbySeries], now: datetime
) -> Iterator[Issue]:
    expiry, issue = vm.expiry, partial(Issue, kind="vm", id=vm.id, name=vm.name)
    assert expiry is not None, "the index has only VMs with an expiry"
    if expiry.expired_at is None:
        if expiry.until is not None and expiry.until - now <= NOTICE:
            yield issue(
                code=FindingCode.VM_EXPIRING,
                detail="expires within a day, and will be shut down",
                own=f" at {minute(expiry.until)}",
                remedy=f"to keep it running: {_POSTPONE}",
            )
        if expiry.once and vm.status.has_run and vm_phase(vm) is VmPhase.STOPPED:
            yield issue(
                code=FindingCode.VM_JOB_UNFINISHED,
                detail="the job is off, but its guest was not seen to power itself off",
                remedy=f"check its output (novacron vm logs {NAME}), then start or delete it",
            )
        return
    at = expiry.earliest_deletion(now)
    if vm.protected or at is None or (expiry.until is None and at - now > NOTICE):
        return
    obstacle = _obstacle(vm, node, list(series)) if at <= now else ""
    yield issue(
        code=FindingCode.VM_EXPIRED,
        detail="has expired, and will be deleted with its disks",
        own=f"; the deletion waits: {obstacle}" if obstacle else f" at {minute(max(at, now))}",
        remedy=f"to keep it: start it, or {_POSTPONE}",
        since=expiry.expired_at,
    )


def _obstacle(vm: Vm, node: Node | None, series: list[StandbySeries]) -> str:
    """Return why a VM still exists after its retention."""
    why = deletion_obstacle(vm, node) or why_copies_stay(vm, series)
    is_unreachable = node is not None and node.unreachable_since is not None
    if (why and not is_unreachable) or not unseen_files(vm, series):
        return why
    # Only the leader knows the node's answer, and deletes the VM as soon as that has its disks.
    why = why or f"its node has not found its disks, {ONLY_DATA}"
    return f"{why}. Repair its node or pool, or {purge_by_administrator(vm)}"
