"""Handles restores into a VM that differs from its backup in having a TPM or Secure Boot."""

from __future__ import annotations

from shared.errors import FieldError, StateConflict, ValidationFailed
from shared.firmware.secure_boot_keys import with_secure_boot
from shared.firmware.variable_store import InvalidStore
from shared.model import Vm, VmSpec


def variables_for(spec: VmSpec, archived: Vm) -> bytes:
    """Return a new VM's UEFI variables; only a request changes keys. Raises ValidationFailed."""
    if spec.boot.secure_boot == archived.spec.boot.secure_boot:
        return archived.uefi_variables
    try:
        return with_secure_boot(archived.uefi_variables, spec.boot.secure_boot)
    except InvalidStore as error:
        message = f"cannot be changed in the backup's UEFI variables, because {error}: omit it"
        fault = FieldError("/spec/boot/secure_boot", "not_allowed", message)
        raise ValidationFailed((fault,)) from None


def new_vm_notes(spec: VmSpec, *, has_state: bool) -> tuple[str, ...]:
    if spec.hardware.tpm == has_state:
        return ()
    if has_state:
        return ("the VM gets no TPM, unlike in the backup: BitLocker needs its recovery key",)
    return ("the backup has no TPM state, so the VM gets an empty TPM",)


def check_same_firmware(vm: Vm, archived: Vm, *, has_state: bool) -> tuple[str, ...]:
    """Return notes for a restore over a VM. Raises StateConflict if it lacks what the guest had."""
    lacking = {}
    if has_state and not vm.spec.hardware.tpm:
        lacking["a TPM"] = "--tpm"
    if archived.spec.boot.secure_boot and not vm.spec.boot.secure_boot:
        lacking["Secure Boot"] = "--secure-boot"
    if lacking:
        raise StateConflict(
            f"the backup was made with {' and '.join(lacking)}, which {vm.name!r} no longer has, "
            f"so the guest may not unlock its disks: run novacron vm set {vm.name} "
            f"{' '.join(lacking.values())} first, or restore the backup as a new VM (--name NAME)"
        )
    notes = []
    if vm.spec.hardware.tpm and not has_state:
        notes.append("the backup has no TPM state, so the VM keeps its current one")
    if vm.spec.boot.secure_boot and not archived.spec.boot.secure_boot and archived.uefi_variables:
        notes.append(
            "Secure Boot is off, as in the backup: to enable it, stop the VM and run novacron vm "
            f"set {vm.name} --secure-boot"
        )
    return tuple(notes)
