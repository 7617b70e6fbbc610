"""Ends the week of rest of VMs that were too busy to move."""

from __future__ import annotations

from controlplane.commands.vm.balanced_guests import EndCooldown, is_cooldown_over
from controlplane.reconcilers.term_parts import TermParts


class EndCooldowns:
    """Runs on a timer only, and seldom: the balancer reads the condition's age by itself."""

    name = "cooldowns of busy guests"
    period_s = 600.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        now, vms = self._term.clock.now(), self._term.state.vms
        for vm_id in [
            vm_id for vm_id, stored in vms.items() if is_cooldown_over(stored.record, now)
        ]:
            await self._term.applier.submit(EndCooldown(vm_id=vm_id))
