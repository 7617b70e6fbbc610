"""Applies agents' reports to the status of their VMs.

A report changes an attempt (``attempts.py``) only if it comes from the VM's node and names the
attempt's generation. It ends the attempt only if the guest does not run and the permit is used up;
an unknown power state proves nothing.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import with_condition
from controlplane.commands.deleted.keeping import with_late_variables
from controlplane.commands.expiry import with_finished_job
from controlplane.commands.live.changes import with_live_report
from controlplane.commands.member_health import with_reported_health
from controlplane.commands.memory.resuming import observe_resume
from controlplane.commands.operations import (
    accept_earlier_start,
    ignored_shutdown,
    note_retained_files,
    put_vm,
    request_failed,
    vm_gone_from_node,
)
from controlplane.commands.resources.disk_keys import with_seen_keys
from controlplane.commands.restored import is_of_before_restore
from controlplane.commands.standby_series import with_copy_hint
from controlplane.commands.start_order.queue import queued, with_reported_answer
from controlplane.commands.stop_proof import at_end, with_failed_start
from controlplane.commands.tpm import has_firmware_state
from controlplane.commands.tpm_reports import TpmUpload, observe_tpm, store_superseded, tpm_bytes
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.uefi import with_uefi_status
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from controlplane.commands.vm.adoption import observe_adopted
from controlplane.commands.vm.attempts import advance_attempt, end_lost_attempt, is_lost
from controlplane.commands.vm.crash_backoff import after_crash
from controlplane.commands.vm.disks import files_merged, with_disk_report
from controlplane.commands.vm.displaced import observe_displacement
from controlplane.commands.vm.firewall_reports import observe_firewall, observe_taps
from controlplane.commands.vm.moved_disks import with_granted_pivot, with_pivot_result
from controlplane.commands.vm.next_size import (
    failed_by_size,
    sized_at_end,
    with_size_of_guest,
)
from controlplane.commands.vm.outside_changes import (
    finish_detaching,
    with_differences,
    with_reported_files,
)
from shared.derived.live_changes import has_open_attempt
from shared.derived.maintenance import is_shut_down
from shared.derived.states import (
    IO_FAULTS,
    RUNNING_POWERS,
    AttemptEvent,
)
from shared.derived.vm_properties import (
    PLACED,
    attempt_generation,
    condition,
    disks_change,
    is_held_for_maintenance,
    is_held_for_revert,
    is_job,
    is_moving,
    is_watched,
    nodes_of,
)
from shared.errors import Conflict, DiskElsewhere, DiskMissing
from shared.messages.protocol import VmReport
from shared.model import (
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
from shared.text.units import KIB

# A batch of reports uses at most about half of the writes of a group commit.
TOGETHER_WRITES_MAX = 60
# Its VMs' UEFI variables use at most about a third of etcd's largest request.
TOGETHER_UEFI_BYTES_MAX = 512 * KIB

# A domain in one of these states was started under its permit, or may have been.
_AFTER_A_START = frozenset({ObservedPower.STOPPED, ObservedPower.SHUT_OFF, ObservedPower.CRASHED})


class ObserveVm(Struct, frozen=True, kw_only=True):
    """Applies an agent's report on a VM; one of another node can only put the VM on hold."""

    node_id: str
    report: VmReport
    by: Author
    upload: TpmUpload = TpmUpload()

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.report.vm_id)
        if vm is not None:
            tpm, state = self.report.tpm, self.upload.state
            if tpm and tpm.superseded and state and self.node_id in nodes_of(vm):
                store_superseded(transaction, vm, self.node_id, tpm, state)
            vm = with_late_variables(transaction, vm, self.node_id, self.report)
            vm = observe_displacement(transaction, vm, self.node_id, self.report, self.by)
        if vm is None or vm.status.node != self.node_id:
            return
        if vm.status.unproven is not None or is_of_before_restore(transaction, self.report):
            return
        if self.report.departure is not None:
            from controlplane.commands.peers.transit import with_reported_departure

            if (departed := with_reported_departure(transaction, vm, self.report)) != vm:
                put_vm(transaction, departed)
                vm = transaction.vm(vm.id)
        if (pivoted := with_pivot_result(vm, self.report)) is not vm:
            put_vm(transaction, vm := pivoted)
        vm = observe_taps(transaction, vm, self.report)
        if is_watched(vm):
            managed = observe_adopted(transaction, vm, self.report, self.by)
            if managed is None:
                return
            vm = managed
        if has_firmware_state(vm):
            before, vm = vm, observe_tpm(transaction, vm, self.report, self.upload, self.by)
            if vm != before:
                transaction.put(vm)
        vm = observe_firewall(transaction, vm, self.report)
        if is_moving(vm):
            # While two nodes may own the VM, neither report alone says what became of it: its saga
            # asks both. But its new node has to know which files its disks consist of.
            merged = files_merged(vm, self.report.merged_files)
            if merged != vm:
                put_vm(transaction, merged)
            return
        if vm.deleting and self.report.removed and _is_current(self.report, vm):
            _observe_removal(transaction, vm, self.report, self.by)
            return
        if is_lost(transaction, vm):
            # A report from a new boot says nothing about the guest of the boot before: that guest
            # did not crash.
            vm = end_lost_attempt(transaction, vm, self.by)
        if self.report.request_fault is not None and not self.report.rebooted:
            number = self.report.answered_request
            request_failed(transaction, vm, number, self.report.request_fault, self.by)
        compared = with_differences(transaction, vm, self.report, self.by)
        followed = with_reported_files(transaction, compared, self.report, self.by)
        report = self.report
        if followed != compared:
            report = replace(report, fault=None)  # The start that waited for these files goes on.
        observed = with_copy_hint(transaction, _observe(transaction, followed, report, self.by))
        observed = with_reported_health(transaction, observed, report, self.by)
        observed = observe_resume(with_finished_job(transaction, observed, report), report)
        observed = with_reported_answer(with_granted_pivot(transaction, observed, report), report)
        observed = with_live_report(transaction, observed, report, self.by)
        observed = with_seen_keys(transaction, observed, report.disk_keys)
        # A report with nothing new but its revision is not worth a write.
        if observed != replace(
            vm, status=replace(vm.status, observed_revision=observed.status.observed_revision)
        ):
            put_vm(transaction, observed)
        if self.report.let_go:
            finish_detaching(transaction, vm.id, self.report, self.by)


class AppliedReports(Struct, frozen=True):
    """The number of reports processed, and (VM id, reason) of each refused one among them."""

    count: int
    refused: tuple[tuple[str, str], ...]


class ObserveVms(Struct, frozen=True, kw_only=True):
    """Applies an agent's reports in order, as many as fit into one group commit.

    A node that reconnects reports all its VMs, and mostly nothing new: fifty reports take 0.3 ms as
    one command and 0.8 ms as fifty, and no client's change waits behind them one by one. A refused
    report does not affect the others.
    """

    node_id: str
    reports: tuple[VmReport, ...]
    by: Author
    # One for each report, or none at all.
    uploads: tuple[TpmUpload, ...] = ()

    def decide(self, transaction: Transaction) -> AppliedReports:
        began_with, refused = transaction.size(), list[tuple[str, str]]()
        firmware_bytes = 0
        for count, report in enumerate(self.reports):
            if firmware_bytes >= TOGETHER_UEFI_BYTES_MAX:
                return AppliedReports(count, tuple(refused))
            upload = self.uploads[count] if self.uploads else TpmUpload()
            if (vm := transaction.find(Vm, report.vm_id)) is not None:
                firmware_bytes += tpm_bytes(transaction, vm, upload)
                firmware_bytes += len(report.uefi_variables or vm.uefi_variables)
            if transaction.size() - began_with >= TOGETHER_WRITES_MAX:
                return AppliedReports(count, tuple(refused))
            savepoint = transaction.savepoint()
            try:
                observe = ObserveVm(node_id=self.node_id, report=report, by=self.by, upload=upload)
                observe.decide(transaction)
            except Conflict as problem:
                transaction.rollback(savepoint)
                refused.append((report.vm_id, str(problem)))
        return AppliedReports(len(self.reports), tuple(refused))


def _is_current(report: VmReport, vm: Vm) -> bool:
    """Return whether a removal is for the present attempt, not for a permit still in flight."""
    return report.generation == attempt_generation(vm)


def _observe_removal(transaction: Transaction, vm: Vm, report: VmReport, by: Author) -> None:
    if report.keeps_disks and vm.deletion is None:
        return  # The deletion has become final, so the node is told to delete the disks, too.
    if report.kept_files:
        note_retained_files(transaction, vm, report.kept_files, by)
    vm = with_disk_report(transaction, vm, report)
    if vm.deletion is not None:
        vm = with_differences(transaction, files_merged(vm, report.merged_files), report, by)
    vm_gone_from_node(transaction, vm, by)


def _main_fault(report: VmReport, *, ends_change: bool) -> Problem | None:
    """Return the fault that a VM shows, of the guest's and that of a change of its disks.

    A node keeps refusing a change while a pool is full, which must not hide the paused guest. But
    the change's operation ends with its own fault, and guards look for a disk that is not there.
    """
    of_disks, of_guest = report.disk_fault, report.fault
    if of_disks is None or of_guest is None:
        return of_disks or of_guest
    is_needed = ends_change or of_disks.code in (DiskMissing.code, DiskElsewhere.code)
    return of_guest if of_guest.code in IO_FAULTS and not is_needed else of_disks


def _observe(transaction: Transaction, vm: Vm, report: VmReport, by: Author) -> Vm:
    change = vm.disks.change
    if report.kept_files and disks_change(vm) and report.disk_change == vm.disks.change:
        note_retained_files(transaction, vm, report.kept_files, by)
    vm = files_merged(with_disk_report(transaction, vm, report), report.merged_files)
    if vm.uefi_restored:
        # A node may still report the old variables; the guest has the restored ones once it runs.
        # It may also have run and ended unseen. After its attempt, the restore is a later one.
        ran = report.uefi_put and report.power in _AFTER_A_START and has_open_attempt(vm)
        has_them = (ran or report.power is ObservedPower.RUNNING) and _is_current(report, vm)
        vm = replace(vm, uefi_restored=not has_them)
    elif report.uefi_variables is not None and has_level(transaction, HARDWARE_LEVEL):
        vm = replace(vm, uefi_variables=report.uefi_variables)
    vm = with_uefi_status(transaction, vm, report)
    fault = _main_fault(report, ends_change=vm.disks.change != change)
    if fault is not None and fault.code in IO_FAULTS and fault != vm.status.fault:
        transaction.event(
            "vm.io_failed", vm.id, by, tenant=vm.tenant, node=vm.status.node, detail=fault.detail
        )
    status = replace(
        vm.status,
        observed_revision=max(vm.status.observed_revision, report.revision),
        answered_request=max(vm.status.answered_request, report.answered_request),
        fault=fault,
        kept_gib=vm.status.kept_gib if report.kept_gib is None else report.kept_gib,
    )
    status = _resume_earlier_attempt(status, report)
    attempt = status.attempt
    if attempt is None or report.generation != attempt.generation:
        return replace(vm, status=status)
    status = _with_run(status, report)
    if (program := report.program) is not None and program.generation == attempt.generation:
        # Until a restarted program has lasted, the end of the last one is what users need.
        status = replace(status, program=program) if program.started or program.end else status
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
    if before.attempt.state is AttemptState.ENDED:
        accept_earlier_start(transaction, vm, report.generation)
    status = advance_attempt(before, AttemptEvent.SEEN_RUNNING)
    placed = condition(vm, PLACED)
    if placed is None or not placed.status:  # it had been pending, and runs after all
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
    already_ended = before.attempt.state is AttemptState.ENDED
    status = replace(
        advance_attempt(before, AttemptEvent.SEEN_NOT_RUNNING),
        power_seen=report.power,
        addresses=(),
    )
    if already_ended:
        return replace(vm, status=status)
    status = with_failed_start(
        transaction, at_end(transaction, before, status, report.power), report
    )
    vm = replace(vm, status=status)
    transaction.event(
        _end_event(vm, report),
        vm.id,
        by,
        tenant=vm.tenant,
        node=vm.status.node,
        generation=report.generation,
        detail=_end_detail(vm, report),
    )
    if _is_asked_softly(vm):  # It may have ignored a shutdown for maintenance before.
        vm = replace(vm, status=replace(vm.status, held_generation=0))
    elif _ends_with_cluster(transaction, vm):
        vm = replace(vm, status=replace(vm.status, held_generation=report.generation))
    if is_held_for_maintenance(vm):
        return queued(transaction, vm)
    if _is_end_wanted(vm) or falls_back:
        return vm
    if report.rebooted:
        return _after_reboot(vm)
    if report.power is ObservedPower.SHUT_OFF:
        # The guest shut itself down: that becomes its desired state.
        return replace(vm, spec=replace(vm.spec, power=Power.STOPPED))
    return after_crash(transaction, vm, report.fault)


def _is_asked_softly(vm: Vm) -> bool:
    if (request := vm.request) is None or request.generation != attempt_generation(vm):
        return False
    return request.kind is RequestKind.SOFT_SHUTDOWN


def _ends_with_cluster(transaction: Transaction, vm: Vm) -> bool:
    """Return whether a guest has ended before its turn in a shutdown, as by its own UPS client."""
    return is_shut_down(transaction.cluster()) and not (is_job(vm) or _is_end_wanted(vm))


def _is_end_wanted(vm: Vm) -> bool:
    is_held = is_held_for_revert(vm) or is_held_for_maintenance(vm)
    return vm.spec.power is Power.STOPPED or vm.deleting or is_held


def _after_reboot(vm: Vm) -> Vm:
    """Leave a VM to its next start, which also answers a request to reboot or reset its guest."""
    request = vm.request
    if request is None or request.kind not in (RequestKind.REBOOT, RequestKind.RESET):
        return vm
    answered = max(vm.status.answered_request, request.number)
    return replace(vm, status=replace(vm.status, answered_request=answered))


def _end_detail(vm: Vm, report: VmReport) -> str:
    if report.fault is not None:
        return report.fault.detail
    return (
        "the guest did not shut down before the deadline, so the VM was stopped"
        if ignored_shutdown(vm)
        else ""
    )


def _end_event(vm: Vm, report: VmReport) -> str:
    if report.power is ObservedPower.FAILED:
        return "vm.start_failed"
    if report.power is ObservedPower.SHUT_OFF:
        return "vm.shut_off"
    expected = _is_end_wanted(vm)
    if report.rebooted and not expected:
        return "vm.restarting"
    return "vm.stopped" if expected else "vm.crashed"
