"""Binds VMs to nodes, permits their starts, and applies agents' reports on them.

Only this module, a migration's claim and ``LocateVm`` give out generations, each for one attempt on
one node in one boot of it. The next one follows only after the attempt before it has provably
ended: by a report that says "not running, and never again under this permit", by a new boot of its
node, or by a proof that the node is off.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import (
    ignored_shutdown,
    note_kept_files,
    put_vm,
    request_failed,
    vm_gone_from_node,
    waits_for_people,
)
from controlplane.commands.restored import RECOVERED, check_recovered, is_of_before_restore
from controlplane.commands.standby_series import with_copy_hint
from controlplane.commands.stop_proof import at_end, starts_alone, with_failed_start
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from controlplane.commands.vm.adoption import observe_adopted
from controlplane.commands.vm.conditions import with_condition, without_condition
from controlplane.commands.vm.cpu import model_to_start, settle_model
from controlplane.commands.vm.disks import files_merged, with_disk_report
from controlplane.commands.vm.displaced import observe_displacement
from controlplane.commands.vm.next_size import (
    failed_by_size,
    sized_at_end,
    sized_for_start,
    with_size_of_guest,
    without_untried_size,
)
from controlplane.commands.vm.outside_changes import (
    finish_detaching,
    with_differences,
    with_reported_files,
)
from shared.derived.states import (
    ATTEMPT_TRANSITIONS,
    RUNNING_POWERS,
    AttemptEvent,
    advance,
)
from shared.derived.vm_properties import (
    CONNECTED,
    HELD_UP,
    PLACED,
    attempt_generation,
    condition,
    disks_change,
    import_hold,
    is_moving,
    is_watched,
    keeps_reservation,
    may_have_run,
    may_run_elsewhere,
    ovn_nics,
)
from shared.errors import Conflict, DiskLocked, StateConflict, SwitchUnavailable
from shared.messages.protocol import VmReport
from shared.model import (
    Attempt,
    AttemptState,
    Condition,
    ObservedPower,
    Power,
    Problem,
    Vm,
    VmStatus,
)
from shared.parts.attachments import bare_address
from shared.parts.guest_requests import RequestKind
from shared.parts.guests import outer_addresses
from shared.parts.ovn import NOT_CONNECTED_YET
from shared.runtime.retry import backoff_delay

# A VM that ran this long before it crashed starts a new row of back-off.
STABLE_AFTER = timedelta(minutes=5)
RESTART_FIRST = timedelta(seconds=1)
RESTART_CAP = timedelta(minutes=5)
# File servers keep the locks of a dead client for up to 90 s. A lock that lasts longer is held by
# something that a person has to end, and each start that it refuses writes events.
LOCKED_AGAIN = timedelta(seconds=5)
LOCKED_LONG = timedelta(minutes=3)
LOCKED_LONG_AGAIN = timedelta(minutes=1)
# By then the node's inventory says that its switch is down, which holds further starts back.
SWITCH_AGAIN = timedelta(seconds=3)

# Reports that are taken together leave room in their group, which holds twice as many writes.
TOGETHER_WRITES_MAX = 60

# A domain in one of these states was started under its permit, or may have been.
_AFTER_A_START = frozenset({ObservedPower.STOPPED, ObservedPower.SHUT_OFF, ObservedPower.CRASHED})

NodeCheck = Callable[[Transaction, Vm, str], None]


class BindVm(Struct, frozen=True, kw_only=True):
    """Binds a VM to a node. ``check`` verifies the fit again in the transaction, or raises."""

    vm_id: str
    node_id: str
    by: Author
    check: NodeCheck

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.vm(self.vm_id)
        if vm.status.node is not None or vm.deleting or vm.spec.power is Power.STOPPED:
            raise StateConflict(f"{vm.name!r} is no longer waiting for a node")
        if may_run_elsewhere(vm):
            raise StateConflict(f"{vm.name!r} may still run on another node")
        check_recovered(transaction, vm)
        self.check(transaction, vm, self.node_id)
        node = transaction.node(self.node_id)
        transaction.event(
            "vm.placed", vm.id, self.by, tenant=vm.tenant, node=node.id, node_name=node.name
        )
        placed = Condition(type=PLACED, status=True, since=transaction.now)
        status = with_condition(replace(vm.status, node=node.id, rests_on=node.id), placed)
        put_vm(transaction, replace(vm, status=status))


class PermitStart(Struct, frozen=True, kw_only=True):
    """Gives out the next generation for a bound VM. Returns it. Raises StateConflict.

    ``check`` verifies again that the node has room: a stopped VM held none. The VM gets its
    next size here.
    """

    vm_id: str
    by: Author
    check: NodeCheck

    def decide(self, transaction: Transaction) -> int:
        vm = transaction.vm(self.vm_id)
        attempt = vm.status.attempt
        if vm.status.node is None or vm.deleting or vm.spec.power is Power.STOPPED:
            raise StateConflict(f"{vm.name!r} is not waiting for a start")
        if vm.status.migration is not None or may_run_elsewhere(vm):
            raise StateConflict(f"{vm.name!r} may still run on another node")
        if is_watched(vm):
            raise StateConflict(f"{vm.name!r} is not managed by NovaCron")
        if attempt is not None and attempt.state is not AttemptState.ENDED:
            raise StateConflict(f"generation {attempt.generation} of {vm.name!r} has not ended yet")
        if vm.status.backup is not None and vm.status.backup.restores:
            raise StateConflict(f"the disks of {vm.name!r} are not whole yet")
        if why := import_hold(vm):
            raise StateConflict(f"{vm.name!r} must not start: {why}")
        check_recovered(transaction, vm)
        node = transaction.node(vm.status.node)
        vm = sized_for_start(transaction, vm, self.check, self.by)
        settle_model(transaction, self.by)
        generation = vm.status.generation + 1
        status = replace(
            vm.status,
            generation=generation,
            attempt=Attempt(
                generation=generation,
                node=node.id,
                boot_id=node.boot_id,
                state=AttemptState.PERMITTED,
                permitted_at=transaction.now,
                alone=starts_alone(transaction, vm, node),
            ),
            rests_on="",
            has_run=may_have_run(vm),
            # An earlier fault that held the start up is checked again.
            fault=None if waits_for_people(vm) else vm.status.fault,
            virtualization="",
            cpu=model_to_start(transaction, vm, node),
        )
        status = with_condition(status, Condition(type=PLACED, status=True, since=transaction.now))
        status = without_condition(status, RECOVERED)
        if ovn_nics(vm):
            status = with_condition(status, _not_connected_yet(transaction))
        transaction.event("vm.starting", vm.id, self.by, tenant=vm.tenant, generation=generation)
        put_vm(transaction, replace(vm, status=status))
        return generation


def _not_connected_yet(transaction: Transaction) -> Condition:
    """Return the condition of a guest that starts; the leader removes it once OVN says so."""
    return Condition(
        type=CONNECTED,
        status=False,
        reason="waiting",
        message=NOT_CONNECTED_YET,
        since=transaction.now,
    )


class ObserveVm(Struct, frozen=True, kw_only=True):
    """Applies an agent's report on a VM; one of another node can only put the VM on hold."""

    node_id: str
    report: VmReport
    by: Author

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.report.vm_id)
        if vm is not None:
            vm = observe_displacement(transaction, vm, self.node_id, self.report, self.by)
        if vm is None or vm.status.node != self.node_id:
            return
        if vm.status.unproven is not None or is_of_before_restore(transaction, self.report):
            return
        if is_watched(vm):
            managed = observe_adopted(transaction, vm, self.report, self.by)
            if managed is None:
                return
            vm = managed
        if is_moving(vm):
            # While two nodes may own the VM, neither report alone says what became of it: its saga
            # asks both. But its new node has to know which files its disks consist of.
            merged = files_merged(vm, self.report.merged_files)
            if merged != vm:
                put_vm(transaction, merged)
            return
        if vm.deleting and self.report.removed and _is_current(self.report, vm):
            if self.report.kept_files:
                note_kept_files(transaction, vm, self.report.kept_files, self.by)
            vm_gone_from_node(transaction, with_disk_report(transaction, vm, self.report), self.by)
            return
        if _is_lost(transaction, vm):
            # A report from a new boot says nothing about the guest of the boot before: that guest
            # did not crash.
            vm = _end_lost(transaction, vm, self.by)
        if self.report.request_fault is not None and not self.report.rebooted:
            number = self.report.answered_request
            request_failed(transaction, vm, number, self.report.request_fault, self.by)
        compared = with_differences(transaction, vm, self.report, self.by)
        followed = with_reported_files(transaction, compared, self.report, self.by)
        report = self.report
        if followed != compared:
            report = replace(report, fault=None)  # The start that waited for these files goes on.
        observed = with_copy_hint(transaction, _observe(transaction, followed, report, self.by))
        # A report with nothing new but its revision is not worth a write.
        if observed != replace(
            vm, status=replace(vm.status, observed_revision=observed.status.observed_revision)
        ):
            put_vm(transaction, observed)
        if self.report.let_go:
            finish_detaching(transaction, vm.id, self.report, self.by)


class TakenReports(Struct, frozen=True):
    """The number of reports taken, and (VM id, reason) of each refused one among them."""

    count: int
    refused: tuple[tuple[str, str], ...]


class ObserveVms(Struct, frozen=True, kw_only=True):
    """Applies an agent's reports in order, as many as one group has room for.

    A node that reconnects reports all its VMs, and mostly nothing new: fifty reports take 0.3 ms as
    one command and 0.8 ms as fifty, and no client's change waits behind them one by one. A refused
    report does not affect the others.
    """

    node_id: str
    reports: tuple[VmReport, ...]
    by: Author

    def decide(self, transaction: Transaction) -> TakenReports:
        began_with, refused = transaction.size(), list[tuple[str, str]]()
        for count, report in enumerate(self.reports):
            if transaction.size() - began_with >= TOGETHER_WRITES_MAX:
                return TakenReports(count, tuple(refused))
            savepoint = transaction.savepoint()
            try:
                ObserveVm(node_id=self.node_id, report=report, by=self.by).decide(transaction)
            except Conflict as problem:
                transaction.rollback(savepoint)
                refused.append((report.vm_id, str(problem)))
        return TakenReports(len(self.reports), tuple(refused))


class NotePlacement(Struct, frozen=True, kw_only=True):
    """Sets the condition ``Placed=False`` with the reason; writes nothing if unchanged."""

    vm_id: str
    message: str
    reason: str = "unschedulable"

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is None or vm.deleting or vm.spec.power is Power.STOPPED:
            return
        known = condition(vm, PLACED)
        if known is not None and not known.status and known.message == self.message:
            return
        noted = Condition(
            type=PLACED,
            status=False,
            reason=HELD_UP if keeps_reservation(vm) else self.reason,
            message=self.message,
            since=transaction.now if known is None or known.status else known.since,
        )
        put_vm(transaction, replace(vm, status=with_condition(vm.status, noted)))


class EndAttempt(Struct, frozen=True, kw_only=True):
    """Ends an attempt from an earlier boot of its node: no guest outlives the boot it ran in."""

    vm_id: str
    by: Author

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.vm(self.vm_id)
        attempt = vm.status.attempt
        if attempt is None or attempt.state is AttemptState.ENDED:
            return
        if is_moving(vm) or vm.status.unproven is not None:
            raise StateConflict(f"{vm.name!r} may have moved before its node rebooted")
        if not _is_lost(transaction, vm):
            node = transaction.node(attempt.node)
            raise StateConflict(
                f"{node.name!r} has not rebooted since {vm.name!r} was permitted to start"
            )
        _end_lost(transaction, vm, self.by)


def _is_lost(transaction: Transaction, vm: Vm) -> bool:
    """Return whether a VM's node has rebooted since its open attempt was permitted."""
    attempt = vm.status.attempt
    if attempt is None or attempt.state is AttemptState.ENDED:
        return False
    return transaction.node(attempt.node).boot_id != attempt.boot_id


def _end_lost(transaction: Transaction, vm: Vm, by: Author) -> Vm:
    """End an attempt that a reboot of its node has ended, and return the VM."""
    vm = without_untried_size(vm)
    assert vm.status.attempt is not None, "what was lost was attempted"
    ended = _advance(vm.status, AttemptEvent.NODE_REBOOTED)
    node_id = vm.status.attempt.node
    transaction.event("vm.lost_with_node", vm.id, by, tenant=vm.tenant, node=node_id)
    put_vm(transaction, replace(vm, status=replace(ended, power_seen=ObservedPower.STOPPED)))
    return transaction.vm(vm.id)


def _is_current(report: VmReport, vm: Vm) -> bool:
    """Return whether a removal is for the present attempt, not for a permit still in flight."""
    return report.generation == attempt_generation(vm)


def _observe(transaction: Transaction, vm: Vm, report: VmReport, by: Author) -> Vm:
    if report.kept_files and disks_change(vm) and report.disk_change == vm.disks.change:
        note_kept_files(transaction, vm, report.kept_files, by)
    vm = files_merged(with_disk_report(transaction, vm, report), report.merged_files)
    if vm.uefi_restored:
        # Its node may still tell those from before; the guest has the restored ones once it runs.
        runs = report.power is ObservedPower.RUNNING and _is_current(report, vm)
        vm = replace(vm, uefi_restored=not runs)
    elif report.uefi_variables is not None and has_level(transaction, HARDWARE_LEVEL):
        vm = replace(vm, uefi_variables=report.uefi_variables)
    status = replace(
        vm.status,
        observed_revision=max(vm.status.observed_revision, report.revision),
        answered_request=max(vm.status.answered_request, report.answered_request),
        fault=report.disk_fault or report.fault,
        kept_gib=vm.status.kept_gib if report.kept_gib is None else report.kept_gib,
    )
    status = _resume_earlier_attempt(status, report)
    attempt = status.attempt
    if attempt is None or report.generation != attempt.generation:
        return replace(vm, status=status)
    status = _with_run(status, report)
    if report.power in RUNNING_POWERS:
        vm = with_size_of_guest(transaction, replace(vm, status=status), by)
        return _observe_running(transaction, vm, report, by)
    # UNKNOWN says nothing: libvirt could not tell, or a newer agent sent a state unknown here.
    if report.power is ObservedPower.UNKNOWN:
        status = replace(status, rests_on="")
    if report.permit_used and report.power is not ObservedPower.UNKNOWN:
        return _observe_ended(transaction, replace(vm, status=status), report, by)
    return replace(vm, status=status)


def _with_run(status: VmStatus, report: VmReport) -> VmStatus:
    """Record permanently that a guest may have written to the VM's disks.

    This includes a domain that was never seen running: its node may have lost power before it could
    report. Its disks were created before the start, so a disk that is missing later is lost.
    """
    ran = report.power in RUNNING_POWERS or (report.permit_used and report.power in _AFTER_A_START)
    return replace(status, has_run=True) if ran and not status.has_run else status


def _resume_earlier_attempt(status: VmStatus, report: VmReport) -> VmStatus:
    """Return to an earlier attempt that runs after all, when the present one can never start.

    libvirt may carry out a start that was reported as over. Both attempts are of the same node and
    boot, and the agent has revoked the present one before it reported.
    """
    attempt = status.attempt
    if (
        attempt is None
        or attempt.state is AttemptState.RUNNING
        or report.power not in RUNNING_POWERS
        or not report.generation < attempt.generation <= report.highest_used
    ):
        return status
    earlier = replace(attempt, generation=report.generation, state=AttemptState.ENDED)
    return replace(status, attempt=earlier, fault=None)


def _observe_running(transaction: Transaction, vm: Vm, report: VmReport, by: Author) -> Vm:
    before = vm.status
    assert before.attempt is not None, "only an attempt is seen running"
    changed = (
        before.attempt.state is not AttemptState.RUNNING or before.power_seen is not report.power
    )
    if changed:
        transaction.event(
            f"vm.{report.power.value}",
            vm.id,
            by,
            tenant=vm.tenant,
            node=vm.status.node,
            generation=report.generation,
        )
    status = _advance(before, AttemptEvent.SEEN_RUNNING)
    placed = condition(vm, PLACED)
    if placed is None or not placed.status:  # it had waited for room, and runs after all
        status = with_condition(status, Condition(type=PLACED, status=True, since=transaction.now))
    addresses = (
        before.addresses if report.addresses is None else _extra_addresses(vm, report.addresses)
    )
    status = replace(
        status,
        power_seen=report.power,
        addresses=addresses,
        virtualization=report.virtualization or before.virtualization,
        locked_since=None,
        rests_on="",
        failed_on=(),
    )
    return replace(vm, status=status)


def _extra_addresses(vm: Vm, reported: tuple[str, ...]) -> tuple[str, ...]:
    """Return a guest's reported addresses without those that NovaCron assigned."""
    given = {bare_address(port.address) for port in vm.ports if port.address is not None}
    return tuple(address for address in outer_addresses(reported) if address not in given)


def _observe_ended(transaction: Transaction, vm: Vm, report: VmReport, by: Author) -> Vm:
    falls_back = failed_by_size(vm, report)
    vm = sized_at_end(transaction, vm, report, by)
    before = vm.status
    assert before.attempt is not None, "only an attempt is seen to be over"
    already_over = before.attempt.state is AttemptState.ENDED
    status = replace(
        _advance(before, AttemptEvent.SEEN_NOT_RUNNING), power_seen=report.power, addresses=()
    )
    if already_over:
        return replace(vm, status=status)
    status = with_failed_start(
        transaction, at_end(transaction, before, status, report.power), report
    )
    vm = replace(vm, status=status)
    transaction.event(
        _over_event(vm, report),
        vm.id,
        by,
        tenant=vm.tenant,
        node=vm.status.node,
        generation=report.generation,
        detail=_over_detail(vm, report),
    )
    if vm.spec.power is Power.STOPPED or vm.deleting or falls_back:
        return vm
    if report.rebooted:
        return _rebooted(vm)
    if report.power is ObservedPower.SHUT_OFF:
        # The guest shut itself down: that becomes its desired state.
        return replace(vm, spec=replace(vm.spec, power=Power.STOPPED))
    return _crashed(transaction, vm, report.fault)


def _rebooted(vm: Vm) -> Vm:
    """Leave a VM to its next start, which also answers a request to reboot or reset its guest."""
    request = vm.request
    if request is None or request.kind not in (RequestKind.REBOOT, RequestKind.RESET):
        return vm
    answered = max(vm.status.answered_request, request.number)
    return replace(vm, status=replace(vm.status, answered_request=answered))


def _crashed(transaction: Transaction, vm: Vm, fault: Problem | None) -> Vm:
    """Count a crash and hold the next attempt back, or stop where the user wants no restart."""
    assert vm.status.attempt is not None, "what crashed was an attempt"
    if fault is not None and fault.code == SwitchUnavailable.code:
        again = transaction.now + SWITCH_AGAIN
        return replace(vm, status=replace(vm.status, not_before=again, fault=fault))
    if fault is not None and fault.code == DiskLocked.code:
        # The guest has not run. Another node, which is off, may have held the disk until now.
        since = vm.status.locked_since
        if since is None and has_level(transaction, HARDWARE_LEVEL):
            since = transaction.now
        is_long = since is not None and transaction.now - since > LOCKED_LONG
        again = transaction.now + (LOCKED_LONG_AGAIN if is_long else LOCKED_AGAIN)
        status = replace(vm.status, not_before=again, fault=fault, locked_since=since)
        return replace(vm, status=status)
    started_ago = transaction.now - vm.status.attempt.permitted_at
    crashes = 1 if started_ago >= STABLE_AFTER else vm.status.crashes + 1
    status = replace(
        vm.status,
        crashes=crashes,
        not_before=transaction.now + _restart_delay(crashes),
        fault=fault,
        locked_since=None,
    )
    if not vm.spec.ha.restart:
        return replace(vm, status=status, spec=replace(vm.spec, power=Power.STOPPED))
    return replace(vm, status=status)


def _restart_delay(crashes: int) -> timedelta:
    return backoff_delay(crashes, RESTART_FIRST, RESTART_CAP)


def crashed_at(status: VmStatus) -> datetime | None:
    """Return when a VM has crashed for the last time; None if it has not since its last start."""
    if not status.crashes or status.not_before is None:
        return None
    return status.not_before - _restart_delay(status.crashes)


def _advance(status: VmStatus, event: AttemptEvent) -> VmStatus:
    assert status.attempt is not None, "only an attempt advances"
    state = advance(ATTEMPT_TRANSITIONS, status.attempt.state, event)
    status = replace(status, attempt=replace(status.attempt, state=state))
    return without_condition(status, CONNECTED) if state is AttemptState.ENDED else status


def _over_detail(vm: Vm, report: VmReport) -> str:
    if report.fault is not None:
        return report.fault.detail
    return (
        "the guest did not shut down before the deadline, so the VM was stopped"
        if ignored_shutdown(vm)
        else ""
    )


def _over_event(vm: Vm, report: VmReport) -> str:
    if report.power is ObservedPower.FAILED:
        return "vm.start_failed"
    if report.power is ObservedPower.SHUT_OFF:
        return "vm.shut_off"
    expected = vm.spec.power is Power.STOPPED or vm.deleting
    if report.rebooted and not expected:
        return "vm.restarting"
    return "vm.stopped" if expected else "vm.crashed"
