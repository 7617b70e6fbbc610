"""Stores the TPM states that nodes report, and tracks whether a node may have a newer one."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.tpm import retain_firmware, save_for_snapshot, tpm_of
from controlplane.commands.transaction import Author, Transaction
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import TPM_RUNNING, TPM_SAVED, condition
from shared.messages.protocol import VmReport
from shared.model import Condition, Vm
from shared.parts.restores import NUMBERS_PER_S
from shared.parts.tpm import EncryptedFirmware, EncryptedTpm, TpmReport
from shared.records.tpm import SavedFirmware, TpmState, TpmVersion
from shared.records.volumes import Volume

_DEAD = "its TPM emulator (swtpm) has exited, so the guest cannot use its TPM"


class TpmUpload(Struct, frozen=True, kw_only=True):
    """The encrypted states of one report: the current one, and that of a new snapshot."""

    state: EncryptedTpm | None = None
    snapshot: EncryptedFirmware = EncryptedFirmware()


def tpm_bytes(transaction: Transaction, vm: Vm, upload: TpmUpload) -> int:
    """Return about how many bytes of states a report can add to a commit."""
    recorded = tpm_of(transaction, vm.id).current.state if vm.spec.hardware.tpm else None
    states = filter(None, (recorded, upload.state, upload.snapshot.tpm))
    return sum(len(state.secret) for state in states) + len(upload.snapshot.uefi_variables)


def store_state(
    transaction: Transaction, vm: Vm, report: TpmReport, state: EncryptedTpm | None
) -> bool:
    """Apply a report of the VM's node; return whether that node has nothing newer afterwards."""
    record = tpm_of(transaction, vm.id)
    current = record.current
    if report.superseded:
        return _is_known(record, report.digest)
    if report.digest in ("", report.rejected) or report.generation < current.generation:
        return True
    if report.digest == current.digest:
        if report.generation > current.generation:
            # The files that earlier guests left on other nodes stop counting.
            transaction.put(replace(record, current=replace(current, generation=report.generation)))
        return True
    if state is None or report.number != record.number:
        return False
    if _has_started_since_backup(transaction, current, report):
        # The TPM may have been reset or reverted since, and the lost records retained this state.
        retain_firmware(transaction, vm, "in the cluster backup")
    _advance(transaction, vm, state, report.generation)
    return True


def _has_started_since_backup(
    transaction: Transaction, current: TpmVersion, report: TpmReport
) -> bool:
    """Return whether a guest was started between the restored backup and its restore."""
    cluster = transaction.cluster()
    if cluster is None or cluster.restored is None or current.state is None:
        return False
    return current.generation < report.generation < cluster.epoch * NUMBERS_PER_S


def _fall_back(transaction: Transaction, vm: Vm, rejected: str, by: Author) -> None:
    """Replace a state that swtpm rejects by the one before it, once.

    If that is rejected too, the node is the likely cause, and the newer state is current again.
    """
    current = tpm_of(transaction, vm.id).current
    newer = transaction.find(SavedFirmware, current.instead_of)
    state = current.fallback if newer is None else newer.firmware.tpm
    if rejected != current.digest or state is None:
        return
    firmware = EncryptedFirmware(tpm=current.state)
    saved_id = retain_firmware(transaction, vm, "rejected by swtpm", firmware)
    current = replace(current, state=state, fallback=None, instead_of="" if newer else saved_id)
    record = tpm_of(transaction, vm.id)
    transaction.put(replace(record, number=record.number + 1, current=current))
    uses = "newer" if newer else "earlier"
    transaction.event("vm.tpm_rejected", vm.id, by, tenant=vm.tenant, retained=saved_id, uses=uses)


def _keep_fallback(transaction: Transaction, vm: Vm) -> None:
    record = tpm_of(transaction, vm.id)
    if record.current.instead_of:
        transaction.put(replace(record, current=replace(record.current, instead_of="")))


def _is_known(record: TpmState, digest: str) -> bool:
    return digest in (record.current.digest, *(entry.digest for entry in record.retained))


def store_superseded(
    transaction: Transaction, vm: Vm, node_id: str, report: TpmReport, state: EncryptedTpm
) -> None:
    """Retain a state that arrives late; it also becomes current if it is the newest."""
    record = tpm_of(transaction, vm.id)
    if any(entry.digest == state.digest for entry in record.retained):
        return
    if _is_newest(vm, record.current, report):
        _advance(transaction, vm, state, report.generation)
    reason = f"found on {transaction.node(node_id).name}"
    saved_id = retain_firmware(transaction, vm, reason, EncryptedFirmware(tpm=state))
    # The disks that the VM has left on that node belong to this state, and keep it.
    for entry in vm.status.salvaged:
        volume = transaction.find(Volume, entry.volume)
        if entry.node == node_id and volume is not None and volume.salvage is not None:
            transaction.put(replace(volume, salvage=replace(volume.salvage, firmware=saved_id)))


def _is_newest(vm: Vm, current: TpmVersion, report: TpmReport) -> bool:
    """Return whether a late state is the only one, or that of the VM's last permitted guest."""
    # A power failure can take a file back to the state before the recorded one.
    known = (state.digest for state in (current.state, current.fallback) if state is not None)
    if report.generation < current.generation or report.digest in known:
        return False
    is_last = vm.status.attempt is None and report.generation == vm.status.generation
    return current.is_missing or is_last


def _advance(transaction: Transaction, vm: Vm, state: EncryptedTpm, generation: int) -> None:
    record = tpm_of(transaction, vm.id)
    current = TpmVersion(
        state=state,
        generation=generation,
        used=True,
        saved_at=transaction.now,
        fallback=record.current.state,
    )
    previous = None if vm.disks_before is None else record.previous
    transaction.put(replace(record, number=record.number + 1, current=current, previous=previous))


def observe_tpm(
    transaction: Transaction, vm: Vm, report: VmReport, upload: TpmUpload, by: Author
) -> Vm:
    """Store the states in a report of the VM's node, and return the VM for the caller to write."""
    if vm.spec.hardware.tpm:
        tpm, runs = report.tpm, report.power in RUNNING_POWERS
        if runs:
            _keep_fallback(transaction, vm)
        elif tpm is not None and tpm.rejected:
            _fall_back(transaction, vm, tpm.rejected, by)
        is_stored = tpm is not None and store_state(transaction, vm, tpm, upload.state)
        attempt = vm.status.attempt
        if attempt is not None and report.generation == attempt.generation and (runs or tpm):
            is_final = tpm is not None and tpm.final and not runs
            attempt = replace(attempt, tpm_saved=is_stored and is_final)
            vm = replace(vm, status=replace(vm.status, attempt=attempt))
        if runs:
            vm = with_tpm_used(transaction, vm, report.generation)
        if tpm is not None:
            fault = tpm.fault and f"its TPM state is not being saved: {tpm.fault}"
            vm = _with_fault(transaction, vm, TPM_SAVED, fault)
            vm = _with_fault(transaction, vm, TPM_RUNNING, _DEAD if tpm.emulator_dead else "")
    return _with_snapshot(transaction, vm, report, upload.snapshot)


def with_tpm_used(transaction: Transaction, vm: Vm, generation: int) -> Vm:
    """Record that a guest may have keys in its TPM, even if no state has arrived yet."""
    record = tpm_of(transaction, vm.id)
    if record.current.is_new and generation >= record.current.generation:
        transaction.put(replace(record, current=TpmVersion(generation=generation, used=True)))
    return replace(vm, status=replace(vm.status, had_tpm=True))


def _with_fault(transaction: Transaction, vm: Vm, kind: str, message: str) -> Vm:
    noted = condition(vm, kind)
    if message == ("" if noted is None else noted.message):
        return vm
    if not message:
        return replace(vm, status=without_condition(vm.status, kind))
    failed = Condition(type=kind, status=False, message=message, since=transaction.now)
    return replace(vm, status=with_condition(vm.status, failed))


def _with_snapshot(
    transaction: Transaction, vm: Vm, report: VmReport, read: EncryptedFirmware
) -> Vm:
    """Give the snapshot that a report confirms the state that its node read at that moment."""
    before, snapshots = vm.disks_before, vm.disks.snapshots
    is_confirmed = report.disk_change == vm.disks.change and report.disk_fault is None
    if before is None or not snapshots or not is_confirmed:
        return vm
    newest = snapshots[-1]
    if newest.replaced or any(older.id == newest.id for older in before.state.snapshots):
        return vm
    newest = replace(newest, firmware=save_for_snapshot(transaction, vm, read))
    return replace(vm, disks=replace(vm.disks, snapshots=(*snapshots[:-1], newest)))
