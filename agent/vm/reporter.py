"""Decides which state and fault to report for a VM, and sends the report to the leader.

``vm_reports.py`` builds the messages. ``Restarts`` sees each report before the leader does: a guest
whose end was reported must not be restarted without a permit.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from msgspec.structs import replace

from agent.fence import Fence
from agent.hypervisor.port import DomainInfo, Hypervisor
from agent.storage.disk_changes import DiskChanges
from agent.vm.io_pauses import IoPauses
from agent.vm.next_action import Action
from agent.vm.outside_migrations import OutsideMigrations
from agent.vm.restarts import Restarts
from agent.vm.starts import Starts
from agent.vm.vm_reports import VmReports
from agent.workqueue import WorkQueue
from shared.derived.problems import problem_of
from shared.derived.states import RUNNING_POWERS
from shared.errors import (
    DiskElsewhere,
    GenerationMismatch,
    HypervisorError,
)
from shared.messages.protocol import Desired, Intent, VmReport
from shared.model import ObservedPower

log = logging.getLogger("agent.vm.reconciler")


class VmReporter:
    """``powers`` has the power state with which each VM's desired state was last answered."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        fence: Fence,
        changes: DiskChanges,
        starts: Starts,
        restarts: Restarts,
        io_pauses: IoPauses,
        reports: VmReports,
        send: Callable[[VmReport], None],
    ) -> None:
        self._hypervisor = hypervisor
        self._fence = fence
        self._changes = changes
        self._starts = starts
        self._restarts = restarts
        self._io_pauses = io_pauses
        self._reports = reports
        self._send = send
        self.powers: dict[str, ObservedPower] = {}

    def send(self, report: VmReport) -> None:
        if report.power is ObservedPower.PAUSED and (fault := self._io_pauses.fault(report.vm_id)):
            report = replace(report, fault=fault)
        self._restarts.note_report(report)
        self._send(report)

    def report_state(self, desired: Desired, domain: DomainInfo | None, action: Action) -> None:
        """Answer a desired state with the domain's state, and with the current fault if any."""
        if action is not Action.CONFLICT and domain and domain.power in RUNNING_POWERS:
            # The guest runs, even if libvirt reported an error for its start. A later stop must not
            # be reported as a failed start.
            self._starts.faults.pop(desired.vm_id, None)
            fault = self._changes.live_merges.fault(desired)
            fault = fault or self._changes.helper_merges.fault(desired)
        else:
            fault = self._starts.faults.get(desired.vm_id)
        generation = desired.generation
        if action is Action.CONFLICT and domain is not None:
            mismatch = GenerationMismatch(
                f"generation {domain.generation} runs on this node, but {desired.generation} is "
                "expected"
            )
            log.error("%s: %s", desired.name, mismatch)
            generation, fault = domain.generation, problem_of(mismatch)
        report = self._reports.answer(desired, generation, domain, fault)
        is_idle = desired.intent is Intent.STOP and not desired.disks_change
        if fault is None and is_idle and desired.may_merge:
            # Added last: any other fault of a stopped VM means that its start has failed.
            report = replace(report, fault=self._changes.stopped_merge_faults.get(desired.vm_id))
        if generation_id := self._starts.generation_ids.get(desired.vm_id):
            report = replace(report, generation_id=generation_id)
        self.powers[desired.vm_id] = report.power
        self.send(report)

    async def report_refusal(self, desired: Desired, error: HypervisorError) -> None:
        """Report why a running guest is not in its desired state; the action will be retried."""
        domain = await self._hypervisor.domain(desired.domain_name)
        if domain is None or domain.generation != desired.generation:
            return
        if domain.power in RUNNING_POWERS:
            report = self._reports.answer(desired, desired.generation, domain, problem_of(error))
            self.powers[desired.vm_id] = report.power
            self.send(report)

    async def report_wait(self, desired: Desired, error: HypervisorError | None) -> None:
        """Report why a VM has to wait, with revision 0: its desired state is not answered yet."""
        if isinstance(error, DiskElsewhere):
            self._changes.drift.record_blocked_start(desired.vm_id, error)
        domain = await self._hypervisor.domain(desired.domain_name)
        report = self._reports.describe(desired.vm_id, desired.generation, domain, 0)
        fault = None if error is None else problem_of(error)
        self.send(replace(report, epoch=desired.term.epoch, fault=fault))

    async def list_domains(
        self, queue: WorkQueue, outside: OutsideMigrations
    ) -> tuple[tuple[VmReport, ...], tuple[DomainInfo, ...]]:
        """Return reports on the managed domains, and the foreign domains.

        Three kinds of VM are omitted, and reported by their own reconciliation: a VM that was
        reconciled during the listing, and may have started since; a VM that may be restarted after
        its reboot; and a VM whose start has no result yet.
        """
        epoch = self._fence.term.epoch
        with queue.touched() as touched:
            domains = await self._hypervisor.domains()
            await outside.read_logs(domains, touched)
            for domain in domains:
                if domain.vm_id not in touched:
                    await outside.note(domain)
        listed = {domain.vm_id for domain in domains} | touched
        reports = [
            replace(self._reports.describe(facts.vm_id, facts.departed, None, 0), epoch=epoch)
            for facts in self._fence.vms()
            if facts.departed and facts.vm_id not in listed
        ]
        foreign: list[DomainInfo] = []
        for domain in domains:
            if domain.vm_id is None:
                foreign.append(domain)
            elif not (
                domain.vm_id in touched or domain.starting or self._restarts.is_withheld(domain)
            ):
                report = self._reports.describe(domain.vm_id, domain.generation, domain, 0)
                self._restarts.note_report(report)
                reports.append(replace(report, epoch=epoch))
        return tuple(reports), tuple(foreign)
