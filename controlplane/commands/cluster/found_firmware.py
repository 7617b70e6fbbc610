"""Updates a restored VM's TPM and UEFI variables from what its node has.

A guest that has started since the backup may have keys in a TPM that the backup does not know.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.tpm import retain_firmware, tpm_of
from controlplane.commands.tpm_reports import with_tpm_used
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, has_level
from shared.derived.vm_properties import attempt_generation
from shared.messages.queries import Sighting
from shared.model import AttemptState, Vm
from shared.parts.tpm import EncryptedFirmware


def retain_copied_tpm(
    transaction: Transaction, vm: Vm, copy: RecordCopy, found: Iterable[Sighting]
) -> None:
    """Retain the TPM state in a record copy if no node has it, as amid a stopped VM's move."""
    if copy.tpm is None or (state := copy.tpm.current.state) is None:
        return
    record = tpm_of(transaction, vm.id)
    known = (record.current.digest, *(entry.digest for entry in record.retained))
    generation = max(1, copy.tpm.current.generation)
    is_on_a_node = any(sighting.tpm_generation >= generation for sighting in found)
    if state.digest not in known and not is_on_a_node:
        retain_firmware(transaction, vm, "from before the restore", EncryptedFirmware(tpm=state))


def with_found_firmware(
    transaction: Transaction, vm: Vm, found: Sighting, copy: RecordCopy | None
) -> Vm:
    """Return a VM that keeps its node's TPM and variables; call it before the attempt is set."""
    attempt = vm.status.attempt
    is_open = attempt is not None and attempt.state is not AttemptState.ENDED
    if is_open or found.generation > attempt_generation(vm):
        # The variables that awaited a start have had it, and the node's are newer.
        vm = replace(vm, uefi_restored=False)
    if copy is not None and attempt_generation(copy.vm) > attempt_generation(vm):
        vm = _with_secure_boot_of(copy.vm, vm, found)
    # The file of a TPM that was removed or reset before the backup has an earlier generation.
    is_current = found.tpm_generation >= max(1, tpm_of(transaction, vm.id).current.generation)
    if not is_current or not has_level(transaction, TOPOLOGY_LEVEL):
        return vm
    spec = replace(vm.spec, hardware=replace(vm.spec.hardware, tpm=True))
    return with_tpm_used(transaction, replace(vm, spec=spec), found.tpm_generation)


def with_copied_firmware(transaction: Transaction, vm: Vm, found: Sighting, copy: RecordCopy) -> Vm:
    """Return a VM that has got its copy's rewound disks with their TPM state and variables."""
    newer, current = copy.vm, None if copy.tpm is None else copy.tpm.current
    if newer.spec.boot.secure_boot == vm.spec.boot.secure_boot:
        vm = _with_awaiting_variables(newer, vm, found)
    if current is None or current.state is None or found.tpm_generation >= current.generation:
        return vm
    if not (newer.spec.hardware.tpm and has_level(transaction, TOPOLOGY_LEVEL)):
        return vm
    replaced = tpm_of(transaction, vm.id).current
    if replaced.state is not None and replaced.digest != current.digest:
        firmware = EncryptedFirmware(tpm=replaced.state)
        retain_firmware(transaction, vm, "in the cluster backup", firmware)
    record = tpm_of(transaction, vm.id)
    transaction.put(replace(record, number=record.number + 1, current=current, previous=None))
    return replace(vm, spec=replace(vm.spec, hardware=replace(vm.spec.hardware, tpm=True)))


def _with_secure_boot_of(newer: Vm, vm: Vm, found: Sighting) -> Vm:
    """Return a VM with the Secure Boot of its newer copy: a TPM's keys may depend on that."""
    boot = replace(vm.spec.boot, secure_boot=newer.spec.boot.secure_boot)
    if boot == vm.spec.boot or boot.firmware is not newer.spec.boot.firmware:
        return vm
    vm = replace(vm, spec=replace(vm.spec, boot=boot))
    return _with_awaiting_variables(newer, vm, found)


def _with_awaiting_variables(newer: Vm, vm: Vm, found: Sighting) -> Vm:
    """Return a VM with the variables that its copy got after the last start, unlike its node."""
    has_ended = newer.status.attempt and newer.status.attempt.state is AttemptState.ENDED
    if newer.uefi_restored and has_ended and found.generation == attempt_generation(newer):
        return replace(vm, uefi_variables=newer.uefi_variables, uefi_restored=True)
    return vm
