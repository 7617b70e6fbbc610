"""Planted bugs of TPM states and generation IDs."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from agent.guest.tpm_states import TpmStates
from agent.simulated.tpms import SimulatedTpms
from controlplane.commands import tpm_reports
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm import snapshots
from shared.messages.protocol import Desired
from shared.model import Vm
from shared.parts.tpm import EncryptedFirmware


def start_has_a_blank_tpm() -> AbstractContextManager[Any]:
    """A node without a good file lets swtpm create one, instead of writing the recorded state."""
    return patch.object(SimulatedTpms, "put", lambda self, uuid, _: self.delete(uuid))


def older_record_overwrites_the_file() -> AbstractContextManager[Any]:
    """A node starts a guest with the first state that it was sent, although its file is newer."""
    prepare, first = TpmStates.prepare, dict[str, bytes]()

    async def overwrite(self: TpmStates, desired: Desired, **options: bool) -> bool:
        is_ready = await prepare(self, desired, **options)
        if is_ready and desired.tpm and desired.tpm.state:
            state = first.setdefault(desired.vm_id, desired.tpm.state)
            await self._hypervisor.tpm.put(desired.domain_uuid, state)
        return is_ready

    return patch.object(TpmStates, "prepare", overwrite)


def older_file_overwrites_the_record() -> AbstractContextManager[Any]:
    """The state that a fenced node brings back always becomes the current one."""
    retain = vars(tpm_reports)["retain_firmware"]

    def overwrite(transaction: Transaction, vm: Vm, reason: str, found: EncryptedFirmware) -> Any:
        if found.tpm is not None and reason.startswith("found on"):
            tpm_reports._advance(transaction, vm, found.tpm, vm.status.generation)
        return retain(transaction, vm, reason, found)

    return patch.object(tpm_reports, "retain_firmware", overwrite)


def revert_keeps_the_tpm() -> AbstractContextManager[Any]:
    """A revert brings back a snapshot's disks without its TPM state."""
    return patch.object(snapshots, "firmware_of", lambda *_: EncryptedFirmware())


def revert_keeps_the_generation_id() -> AbstractContextManager[Any]:
    """A guest cannot notice that it was reverted."""
    return patch.object(snapshots, "with_new_generation_id", lambda _, vm: vm)
