"""Saves and replaces the encrypted state of a VM's TPM; see decision 62."""

from __future__ import annotations

import hashlib

from msgspec.structs import replace

from controlplane.commands.conditions import without_condition
from controlplane.commands.transaction import Author, Transaction
from controlplane.state.cluster_state import ClusterState
from shared.derived.disk_claims import incomplete_disks
from shared.derived.unpinned_vms import tie_by_tpm
from shared.derived.vm_properties import TPM_RUNNING, TPM_SAVED, UEFI_SAVED, condition, disks_change
from shared.errors import StateConflict, TpmStateMissing
from shared.model import Node, Vm
from shared.parts.tpm import EncryptedFirmware, FirmwareState
from shared.records.tpm import RetainedTpm, SavedFirmware, TpmState, TpmVersion
from shared.records.volumes import Volume

SAVED_PREFIX = "tpm-"
SAVED_DIGITS = 20
# Bounds what one VM takes of the store. Beyond it the oldest entry goes.
RETAINED_MAX = 32


def has_firmware_state(vm: Vm) -> bool:
    """Return whether copies of a VM's disks need the TPM state and UEFI variables of their time."""
    return vm.spec.hardware.tpm or vm.spec.boot.secure_boot


def tpm_of(records: Transaction | ClusterState, vm_id: str) -> TpmState:
    """Return the record of a VM's TPM; an empty one if no guest has had a TPM yet."""
    if (record := records.find(TpmState, vm_id)) is not None:
        return record
    vm = records.find(Vm, vm_id)
    return TpmState(id=vm_id, current=TpmVersion(used=vm is not None and vm.status.had_tpm))


def earlier_states(records: Transaction | ClusterState, vm: Vm) -> tuple[RetainedTpm, ...]:
    """Return what ``vm reset-tpm --to`` accepts: retained states, and those of salvaged disks."""
    states = {entry.id: entry for entry in tpm_of(records, vm.id).retained}
    for volume in (records.find(Volume, disk.volume) for disk in vm.spec.disks if disk.volume):
        if volume is None or volume.salvage is None:
            continue
        saved = records.find(SavedFirmware, volume.salvage.firmware)
        if saved is not None and saved.firmware.tpm is not None:
            states[saved.id] = RetainedTpm(
                id=saved.id,
                digest=saved.firmware.tpm.digest,
                reason=f"volume {volume.name}",
                replaced_at=volume.created_at,
            )
    return tuple(states.values())


def current_firmware(records: Transaction | ClusterState, vm: Vm) -> EncryptedFirmware:
    state = tpm_of(records, vm.id).current.state
    return EncryptedFirmware(tpm=state, uefi_variables=vm.uefi_variables)


def saved_firmware(records: Transaction | ClusterState, saved_id: str) -> EncryptedFirmware:
    """Return a saved state. Raises StateConflict."""
    saved = records.find(SavedFirmware, saved_id)
    if saved is None:
        raise StateConflict(f"the saved TPM state {saved_id} no longer exists")
    return saved.firmware


def save_firmware(transaction: Transaction, vm_id: str, firmware: EncryptedFirmware) -> str:
    """Store a state unless it is stored, and return its id; empty if there is nothing to save.

    It is kept while the VM, an open operation on it or one of its standby series has that id.
    """
    if firmware == EncryptedFirmware():
        return ""
    digest = "" if firmware.tpm is None else firmware.tpm.digest
    content = hashlib.sha256(f"{vm_id}/{digest}/".encode() + firmware.uefi_variables)
    saved_id = SAVED_PREFIX + content.hexdigest()[:SAVED_DIGITS]
    if transaction.find(SavedFirmware, saved_id) is None:
        transaction.put(SavedFirmware(id=saved_id, vm=vm_id, firmware=firmware))
    return saved_id


def save_for_snapshot(transaction: Transaction, vm: Vm, read: EncryptedFirmware) -> str:
    """Save what a node has read, or else what is recorded; return the id, if the VM needs one."""
    if not has_firmware_state(vm):
        return ""
    # Recorded variables are outdated while the guest's are too large.
    recorded = vm.uefi_variables if condition(vm, UEFI_SAVED) is None else b""
    firmware = EncryptedFirmware(
        tpm=read.tpm or tpm_of(transaction, vm.id).current.state,
        uefi_variables=read.uefi_variables or recorded,
    )
    return save_firmware(transaction, vm.id, firmware)


def require_tpm_state(state: ClusterState, vm: Vm, read: FirmwareState) -> None:
    """Raise TpmStateMissing if neither a node's read nor the record has a used TPM's state."""
    if vm.spec.hardware.tpm and not read.tpm and tpm_of(state, vm.id).current.is_missing:
        raise TpmStateMissing(
            f"the TPM state of {vm.name!r} is missing, so a copy of its disks would lack their "
            f"keys: restore a backup, or accept an empty TPM (novacron vm reset-tpm {vm.name})"
        )


def retain_firmware(
    transaction: Transaction, vm: Vm, reason: str, firmware: EncryptedFirmware | None = None
) -> str:
    """Save a state, by default the current one, for ``vm reset-tpm --to``, and return its id."""
    firmware = firmware or current_firmware(transaction, vm)
    if firmware.tpm is None and not has_firmware_state(vm):
        return ""
    saved_id = save_firmware(transaction, vm.id, firmware)
    if firmware.tpm is not None:
        record = tpm_of(transaction, vm.id)
        entry = RetainedTpm(
            id=saved_id, digest=firmware.tpm.digest, reason=reason, replaced_at=transaction.now
        )
        others = [other for other in record.retained if other.id != saved_id]
        transaction.put(replace(record, retained=(*others, entry)[-RETAINED_MAX:]))
    return saved_id


def replace_firmware(transaction: Transaction, vm: Vm, firmware: EncryptedFirmware) -> Vm:
    """Give a VM this state from its next permit on, and return the VM for the caller to write.

    A part that ``firmware`` lacks stays as it is, so that this never empties a TPM.
    """
    if firmware.tpm is not None:
        # If swtpm rejects the saved state, the replaced one may be the only copy of the keys.
        old = tpm_of(transaction, vm.id).current
        fallback = old.fallback if old.digest == firmware.tpm.digest else old.state
        version = TpmVersion(state=firmware.tpm, saved_at=transaction.now, fallback=fallback)
        replace_tpm(transaction, vm, version)
    if not firmware.uefi_variables:
        return vm
    return replace(vm, uefi_variables=firmware.uefi_variables, uefi_restored=True)


def replace_tpm(transaction: Transaction, vm: Vm, version: TpmVersion) -> None:
    """Replace the current state; no file or report of an earlier guest counts any more."""
    record = tpm_of(transaction, vm.id)
    current = replace(version, generation=vm.status.generation + 1)
    transaction.put(
        replace(record, number=record.number + 1, current=current, previous=record.current)
    )


def undo_replacement(transaction: Transaction, vm_id: str) -> None:
    """Return to the state from before the last replacement; a second call repeats that one."""
    record = tpm_of(transaction, vm_id)
    if record.previous is not None:
        swapped = replace(record, current=record.previous, previous=record.current)
        transaction.put(replace(swapped, number=record.number + 1))


def clear_tpm(transaction: Transaction, vm: Vm, reason: str) -> Vm:
    """Retain a stopped VM's TPM state, and empty the TPM. Raises StateConflict."""
    refusal = f"the TPM of {vm.name!r} cannot be changed"
    if why := incomplete_disks(vm):
        raise StateConflict(f"{refusal}: {why}")
    if vm.status.backup is not None or disks_change(vm):
        raise StateConflict(f"{refusal} while its disks are being copied or changed: try later")
    node = transaction.find(Node, vm.status.node or "")
    has_state = tpm_of(transaction, vm.id).current.state is not None
    if has_state and node and tie_by_tpm(vm, node) and condition(vm, TPM_SAVED) is None:
        raise StateConflict(
            f"{refusal} until its node has reported the last state: try again in a few seconds, "
            "once the node is online"
        )
    if has_state:
        retain_firmware(transaction, vm, reason)
    replace_tpm(transaction, vm, TpmVersion())
    # A snapshot's memory would bring its TPM back.
    return _without_node_state(replace(vm, status=replace(vm.status, resume=None)))


def switch_tpm(transaction: Transaction, vm: Vm, changed: Vm, by: Author) -> Vm:
    """Return the ``changed`` VM, which gets or loses its TPM. Raises StateConflict."""
    if changed.spec.hardware.tpm:
        return _without_node_state(changed)
    transaction.audit("vm.remove_tpm", vm.id, by, vm.tenant)
    return replace(changed, status=clear_tpm(transaction, vm, "TPM removed").status)


def _without_node_state(vm: Vm) -> Vm:
    """Return a stopped VM whose node has no TPM state that counts."""
    status = without_condition(without_condition(vm.status, TPM_SAVED), TPM_RUNNING)
    attempt = None if status.attempt is None else replace(status.attempt, tpm_saved=True)
    return replace(vm, status=replace(status, attempt=attempt))
