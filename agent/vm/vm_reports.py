"""Builds the reports on single VMs, from their domains and the agent's own facts."""

from __future__ import annotations

from msgspec.structs import replace

from agent.fence import Fence
from agent.hypervisor.port import DomainInfo
from agent.storage.disks import Disks
from agent.vm.power_requests import PowerRequests
from shared.derived.states import RUNNING_POWERS
from shared.messages.protocol import Desired, VmReport
from shared.model import ObservedPower, Problem

_NOT_STARTED = {
    ObservedPower.STOPPED: ObservedPower.CRASHED,
    ObservedPower.FAILED: ObservedPower.FAILED,
}


class VmReports:
    def __init__(self, fence: Fence, disks: Disks, requests: PowerRequests) -> None:
        self._fence = fence
        self._changes = disks.changes
        self._moves = disks.moves
        self._requests = requests

    def answer(
        self,
        desired: Desired,
        generation: int,
        domain: DomainInfo | None,
        fault: Problem | None = None,
    ) -> VmReport:
        """Return a report that answers a desired state."""
        report = self.describe(desired.vm_id, generation, domain, desired.revision, fault)
        if desired.resume is not None and generation == desired.generation:
            from agent.vm.memory_loads import is_memory_unused

            is_unused = is_memory_unused(desired, self._fence.facts(desired.vm_id), domain)
            report = replace(report, memory_unused=is_unused)
        # A start defines the domain for its generation only after it has put the variables.
        is_put = desired.uefi_restored and domain is not None and domain.generation == generation
        return replace(report, epoch=desired.term.epoch, uefi_put=is_put)

    def describe(
        self,
        vm_id: str,
        generation: int,
        domain: DomainInfo | None,
        revision: int,
        fault: Problem | None = None,
    ) -> VmReport:
        facts, outcome = self._fence.facts(vm_id), self._changes.outcome(vm_id)
        power = ObservedPower.ABSENT if domain is None else domain.power
        if fault is not None and power not in (*RUNNING_POWERS, ObservedPower.UNKNOWN):
            power = ObservedPower.FAILED
        rebooted = domain is not None and domain.rebooted and domain.generation == generation
        if facts.restarting == generation > 0 and power in _NOT_STARTED:
            # STOPPED would prove that libvirt cannot carry the restart out late.
            rebooted, power = True, _NOT_STARTED[power]
        departed = facts.departed == generation > 0
        has_helper = domain is not None and domain.has_helper
        if has_helper or (departed and power not in RUNNING_POWERS):
            power = ObservedPower.UNKNOWN  # No leader takes this for the end of the attempt.
        return VmReport(
            vm_id=vm_id,
            generation=generation,
            power=power,
            permit_used=facts.used_generation >= generation,
            highest_used=facts.used_generation,
            revision=revision,
            answered_request=self._requests.answered(vm_id, facts.answered_request),
            request_fault=self._requests.fault(vm_id, facts.answered_request),
            fault=fault,
            disk_change=outcome.change,
            disk_fault=outcome.fault,
            disks_went_on=outcome.irreversible,
            memory_mib=outcome.memory_mib,
            missed_freeze=outcome.missed_freeze,
            merged_files=outcome.merged,
            pivot_request=self._changes.pivots.request(vm_id),
            pivot_result=self._changes.pivots.result(vm_id),
            kept_gib=outcome.retained_gib,
            virtualization="" if domain is None else domain.virtualization,
            differences=self._changes.drift.differences(vm_id),
            let_go=self._changes.drift.late_detached(vm_id),
            disk_files=self._changes.drift.files(vm_id),
            kept_files=outcome.retained_files,
            missed_moves=self._moves.missed(vm_id),
            rebooted=rebooted,
            powered_off=domain is not None
            and domain.powered_off
            and domain.generation == generation,
            departed=departed,
            departure=facts.left_for,
            disk_keys=self._changes.headers.seen(vm_id),
        )

    def removed(self, desired: Desired, retained_files: tuple[str, ...]) -> VmReport:
        """Return the last report on a VM that has nothing left on this node."""
        outcome = self._changes.outcome(desired.vm_id)
        return VmReport(
            vm_id=desired.vm_id,
            generation=desired.generation,
            power=ObservedPower.ABSENT,
            permit_used=True,
            revision=desired.revision,
            epoch=desired.term.epoch,
            removed=True,
            disk_change=outcome.change,
            disk_fault=outcome.fault,
            pivot_result=self._changes.pivots.result(desired.vm_id),
            merged_files=outcome.merged,
            kept_files=retained_files,
            keeps_disks=desired.keeps_disks,
            differences=self._changes.drift.differences(desired.vm_id),
        )
