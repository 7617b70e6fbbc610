"""Restarts a guest that its reboot has ended, if no leader could start it with its next size.

That start has no permit: it continues the same attempt. It is safe because the leader does not know
that the guest has stopped, so it cannot have permitted a start elsewhere. Only an agent that has
seen the guest run, and has reported nothing else since, knows that; an agent that is new, or in a
new boot, does not (docs/decisions/0052-own-reboots.md).
"""

from __future__ import annotations

from agent.fence import Fence
from agent.hypervisor.port import DomainInfo
from agent.vm.leader_probe import LeaderProbe
from shared.derived.states import RUNNING_POWERS
from shared.messages.protocol import Desired, Intent, VmReport


class Restarts:
    def __init__(self, fence: Fence, leader: LeaderProbe) -> None:
        self._fence = fence
        self._leader = leader
        # The generation of each VM whose last report says that it runs.
        self._reported_running: dict[str, int] = {}
        self._unanswered: set[str] = set()

    def note_report(self, report: VmReport) -> None:
        if report.power in RUNNING_POWERS:
            self._reported_running[report.vm_id] = report.generation
        else:
            self.forget(report.vm_id)

    def forget(self, vm_id: str) -> None:
        self._reported_running.pop(vm_id, None)
        self._unanswered.discard(vm_id)

    def forget_all(self) -> None:
        """Restart no guest: the leader gets a list of all domains."""
        self._reported_running.clear()

    def is_withheld(self, domain: DomainInfo | None) -> bool:
        """Return whether a reboot has ended a guest, and the leader has not been told."""
        if domain is None or domain.vm_id is None or not domain.rebooted:
            return False
        return self._reported_running.get(domain.vm_id) == domain.generation

    async def is_due(self, desired: Desired, domain: DomainInfo | None) -> bool:
        """Return whether to restart a guest instead of reporting its end; asks the leader first."""
        if domain is None or not self.is_withheld(domain):
            return False
        if (desired.intent, desired.generation) != (Intent.RUN, domain.generation):
            return False
        if desired.vm_id not in self._unanswered and await self._leader.can_commit():
            return False
        self._unanswered.add(desired.vm_id)
        return self.is_withheld(domain)

    async def begin(self, desired: Desired) -> None:
        """Record a restart before libvirt is asked, which may carry it out late."""
        self.forget(desired.vm_id)
        await self._fence.record_restart(desired.vm_id, desired.generation)

    async def end(self, desired: Desired, domain: DomainInfo | None) -> None:
        """Record that a restarted guest runs."""
        runs = domain is not None and domain.power in RUNNING_POWERS
        if runs and self._fence.facts(desired.vm_id).restarting:
            await self._fence.record_restart(desired.vm_id, 0)
