"""Resets a stopped VM's TPM, or gives it a retained state."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.operations import put_vm
from controlplane.commands.tpm import (
    clear_tpm,
    earlier_states,
    replace_firmware,
    saved_firmware,
)
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.commands.vm.vm_patch import check_redefinable
from shared.errors import NotFound, StateConflict
from shared.parts.tpm import EncryptedFirmware


class ResetTpm(Struct, frozen=True, kw_only=True, tag="reset_tpm"):
    """``to`` is the id of a retained state; without it the TPM is empty at the next start.

    Returns the VM's id. Raises NotFound, StateConflict, UpgradeUnfinished.
    """

    vm_id: str
    to: str = ""
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "a TPM")
        vm = transaction.vm(self.vm_id)
        if not vm.spec.hardware.tpm:
            raise StateConflict(
                f"{vm.name!r} has no TPM: add one first (novacron vm set {vm.name} --tpm)"
            )
        check_redefinable(transaction, vm, "TPM")
        if self.to and all(entry.id != self.to for entry in earlier_states(transaction, vm)):
            raise NotFound(
                f"{vm.name!r} has no earlier TPM state {self.to!r}: see novacron vm show {vm.name}"
            )
        vm = clear_tpm(transaction, vm, "reset")
        if self.to:
            # The disks stay, and so do the boot entries and keys that start them.
            state = saved_firmware(transaction, self.to).tpm
            vm = replace_firmware(transaction, vm, EncryptedFirmware(tpm=state))
        transaction.audit("vm.reset_tpm", vm.id, self.by, vm.tenant)
        transaction.event("vm.tpm_reset", vm.id, self.by, tenant=vm.tenant, to=self.to)
        put_vm(transaction, vm)
        return vm.id
