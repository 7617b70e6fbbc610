"""Ends deletions of VMs that wait only for nodes that are off."""

from __future__ import annotations

from controlplane.commands.transaction import Author
from controlplane.commands.vm.lost_deletions import FinishDeletion
from controlplane.reconcilers.batching import submit_together
from controlplane.reconcilers.term_parts import TermParts
from shared.derived.vm_properties import is_deleted


class FinishLostDeletions:
    name = "deletions on lost nodes"
    # A user may wait for the deletion.
    period_s = 2.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        off = [n.record.id for n in self._term.state.nodes.values() if n.record.is_off]
        vm_ids = {vm_id for node_id in off for vm_id in self._term.state.vm_ids_on(node_id)}
        vms = (self._term.state.vms[vm_id].record for vm_id in sorted(vm_ids))
        waiting = [vm.id for vm in vms if vm.deleting and not is_deleted(vm)]
        by = Author("leader")
        await submit_together(self._term.applier, [FinishDeletion(vm_id=i, by=by) for i in waiting])
