"""Loads the parts of reconciliation that only some VMs need, when the first VM does."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from msgspec.structs import replace

from agent.definition import concerns_live_changes
from agent.fence import Fence
from agent.hypervisor.port import DomainInfo, Hypervisor
from agent.vm.next_action import Action
from agent.workqueue import WorkQueue
from shared.derived.states import RUNNING_POWERS
from shared.messages.protocol import Desired, VmReport

if TYPE_CHECKING:
    from agent.containers.programs import Programs
    from agent.vm.firewalls import FirewallSync
    from agent.vm.live_changes import LiveChanges


class OptionalParts:
    """Security groups, the programs of containers, and changes of running guests."""

    def __init__(self, hypervisor: Hypervisor, fence: Fence, queue: WorkQueue) -> None:
        self._hypervisor = hypervisor
        self._fence = fence
        self._queue = queue
        self._firewalls: FirewallSync | None = None
        self._programs: Programs | None = None
        self._live_changes: LiveChanges | None = None
        self.is_recorded: Callable[[str], bool] = lambda vm_id: True

    def sync_firewalls(self, desired: Desired) -> None:
        firewalls = self._hypervisor.firewalls
        is_known = self._firewalls is not None and desired.vm_id in self._firewalls
        is_needed = desired.firewalls or any(p.reserved_ips or p.drops_tags for p in desired.ports)
        if not (is_needed or is_known or firewalls.has_filters(desired.vm_id)):
            return
        if self._firewalls is None:
            from agent.vm.firewalls import FirewallSync

            self._firewalls = FirewallSync(firewalls, self._queue, self.is_recorded)
        self._firewalls.request(desired)

    async def follow_program(
        self, desired: Desired, domain: DomainInfo | None, action: Action
    ) -> None:
        if desired.spec.container is None:
            return
        if self._programs is None:
            from agent.containers.programs import Programs

            self._programs = Programs(self._hypervisor, self._queue)
        if action is Action.START:
            await self._programs.before_start(desired)
        else:
            await self._programs.observe(desired, domain)

    async def change_guest(self, desired: Desired, domain: DomainInfo | None) -> None:
        runs = domain is not None and domain.power in RUNNING_POWERS and not domain.starting
        if domain is None or not runs or not concerns_live_changes(desired):
            if self._live_changes is not None:
                self._live_changes.forget(desired.vm_id)
            return
        if self._live_changes is None:
            from agent.vm.live_changes import LiveChanges

            self._live_changes = LiveChanges(
                self._hypervisor, self._fence, self._queue, self.is_recorded, self._filter_outcome
            )
        await self._live_changes.follow(desired, domain)

    def _filter_outcome(self, desired: Desired) -> str | None:
        return None if self._firewalls is None else self._firewalls.outcome(desired)

    def add_to(self, report: VmReport) -> VmReport:
        for optional in (self._programs, self._live_changes):
            if optional is not None:
                report = optional.add_to(report)
        if self._firewalls is None:
            return report
        return replace(report, firewall_fault=self._firewalls.fault(report.vm_id))

    def forget(self, vm_id: str) -> None:
        for optional in (self._firewalls, self._programs, self._live_changes):
            if optional is not None:
                optional.forget(vm_id)

    def close(self) -> None:
        if self._firewalls is not None:
            self._firewalls.close()
