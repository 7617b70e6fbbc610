"""Finds the saved TPM states of deleted snapshots, standby copies and VMs, and deletes them."""

from __future__ import annotations

import asyncio

from controlplane.commands.restored import is_recovering
from controlplane.commands.tpm_pruning import DeleteSavedFirmware, needed_ids
from controlplane.reconcilers.term_parts import TermParts
from shared.records.tpm import SavedFirmware


class PruneSavedFirmware:
    name = "saved TPM states"
    period_s = 30.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        state, by_vm = self._term.state, dict[str, set[str]]()
        if is_recovering(state.cluster()):
            return
        for stored in state.all_of(SavedFirmware):
            by_vm.setdefault(stored.record.vm, set()).add(stored.record.id)
        for vm_id, saved_ids in by_vm.items():
            for saved_id in sorted(saved_ids - needed_ids(state, vm_id, self._term.clock.now())):
                await self._term.applier.submit(DeleteSavedFirmware(saved_id=saved_id))
            await asyncio.sleep(0)  # Thousands of VMs must not delay requests.
