"""Ends run attempts on nodes that have rebooted or are proven off: no guest outlives its boot."""

from __future__ import annotations

from controlplane.commands.transaction import Author
from controlplane.commands.vm.attempts import EndAttempt
from controlplane.reconcilers.batching import submit_together
from controlplane.reconcilers.term_parts import TermParts
from shared.derived.vm_properties import is_moving


class EndLostAttempts:
    name = "boots"
    period_s = 10.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        vms = (self._term.state.vms.get(vm_id) for vm_id in self._term.state.lost_attempts())
        # A migration finds out whether its VM had moved before the reboot.
        lost = [vm.record.id for vm in vms if vm is not None and not is_moving(vm.record)]
        by = Author("leader")
        await submit_together(
            self._term.applier, [EndAttempt(vm_id=vm_id, by=by) for vm_id in lost]
        )
