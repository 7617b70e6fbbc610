"""The saga that cuts an imported VM over from its source hypervisor to this cluster.

The *old guest* is the original at the source. The saga places the new VM, shuts down and locks the
old guest, copies the final changes to a vault, and restores that copy with the steps of the restore
saga. The old guest's *stamp* changes when it runs, which reveals an outdated copy.

The two guests must never run together. One transaction, in the step ``use``, permits the new guest
to start, right after the source has confirmed that the old guest is off. For plain files or a dead
source, the user confirms that instead. A failure before this transaction restarts the old guest if
it was running; a later failure never does. See docs/decisions/0047-imports.md.
"""

from __future__ import annotations

from datetime import timedelta

from controlplane.commands.sagas import note_delay, unchanged
from controlplane.crypto.encryption import encrypt_tpm
from controlplane.features.backups.commands.restores import FETCH, FOLLOW, PLACE, journal_of
from controlplane.features.backups.sagas.restore import RESTORING, check_destination
from controlplane.features.imports.commands.starts import (
    discard_new_vm,
    hand_over,
    handover_of,
    note_initial_state,
    note_old_released,
    note_old_stopped,
    note_release_failed,
    note_shutdown_request,
)
from controlplane.features.imports.commands.status import START, why_unstoppable
from controlplane.features.imports.sagas.copy import await_copy, end_copy
from controlplane.features.imports.sagas.source_jobs import SourceCalls
from controlplane.sagas.context import (
    Done,
    Outcome,
    Saga,
    Step,
    StepContext,
    StepFailed,
    Waits,
    Writes,
)
from controlplane.sagas.vault_jobs import await_answer, is_waiting, poll_again
from shared.derived.problems import problem, problem_of
from shared.derived.source_commands import to_start
from shared.derived.vm_properties import PLACED, condition
from shared.errors import SourceUnreachable, Unavailable
from shared.firmware.tpm_state import is_valid_state
from shared.journals.imports import Handover
from shared.messages.source_calls import GuestsSeen, LockGuest, ShutDownGuest
from shared.messages.source_vms import FoundVm, OldGuest, OldPower, without_start_risks
from shared.model import Vm
from shared.parts.tpm import EncryptedFirmware
from shared.records.imports import Import, SourceKind

# Parameters.

# The plan has just found capacity. If the VM has no node by then, another VM has used it up.
PLACE_LIMIT = timedelta(minutes=2)
# How long to wait for an unreachable vault or source. Neither guest runs meanwhile, but failing
# sooner would not help: the undo needs vault and source too.
UNREACHABLE_LIMIT = timedelta(minutes=2)
# The shutdown request is repeated: a booting guest ignores the power button, and Windows only wakes
# its screen at the first press.
SHUTDOWN_RETRY = timedelta(seconds=20)
# How long a person has to shut down a guest that its source cannot.
BY_HAND_LIMIT = timedelta(hours=1)
# Once the disks are on the node, the user has this long to confirm that an unreachable source is
# off.
CONFIRM_LIMIT = timedelta(minutes=10)
# A guest may obey a shutdown request late. The undo watches for this long, to restart the guest.
WATCH_LIMIT = timedelta(minutes=10)
# How long the undo tries to unlock the old VM: long enough for the source to reboot.
RELEASE_LIMIT = timedelta(minutes=10)

# Actions and undos, in the order of the steps.


async def _place(context: StepContext) -> Outcome:
    """Wait until the VM is placed on a connected node."""
    vm = context.state.find(Vm, context.operation.target)
    if vm is None or (vm.status.node is not None and context.nodes.trusts(vm.status.node)):
        return await RESTORING.step(PLACE).action(context)
    if not context.is_over_limit(PLACE_LIMIT):
        return Waits("the VM has no connected node yet")
    placed = condition(vm, PLACED)
    why = (placed and placed.message) or "its node is not connected"
    raise StepFailed(problem("unschedulable", f"the source VM was not stopped, because {why}"))


async def _undo_place(context: StepContext) -> Outcome:
    return Done(discard_new_vm)


async def _stop(context: StepContext) -> Outcome:
    """Ask the old guest to shut down, and lock it once it is off."""
    handover = handover_of(context.operation)
    if handover.without_source:
        return Done(unchanged)
    calls = SourceCalls(context)
    check_destination(context, journal_of(context.operation))
    try:
        if not handover.touched:
            guest = await calls.poll_guest()
            _check_stoppable(calls, handover, guest)
            return Writes(note_initial_state(guest))
        if calls.record.was_running and handover.asked_at is None and not handover.by_hand:
            return await _ask_to_shut_down(calls, handover)
        return await _lock_when_off(context, calls, handover)
    except Unavailable as unavailable:
        if waits := await await_answer(context, unavailable, UNREACHABLE_LIMIT):
            return waits
        raise StepFailed(problem_of(unavailable)) from unavailable


async def _start_old(context: StepContext) -> Outcome:
    """Unlock the old VM and restart its guest if it was running, even if it shuts down late."""
    handover, calls = handover_of(context.operation), SourceCalls(context)
    record, source = calls.record, calls.source
    if not handover.touched:
        return Done(note_delay(""))
    if source.kind is SourceKind.FILES:
        # The final copy stays valid, unless the failure shows that the files were in use.
        fault = context.operation.error
        has_run = fault is not None and fault.code == "old_guest_runs"
        return Done(
            note_old_released(
                f"the imported VM is not running: {to_start(source, record)}", has_run=has_run
            )
        )
    try:
        guest = await calls.release(start=record.was_running)
    except (Unavailable, StepFailed) as error:
        advice = f"to start the source VM manually, {to_start(source, record)}"
        # Do not wait for a source that the user has confirmed to be off.
        limit = timedelta() if handover.confirmed else RELEASE_LIMIT
        return await await_answer(context, error, limit, advice) or Done(
            note_release_failed(str(error))
        )
    if not record.was_running:
        return Done(note_old_released("", has_run=guest.stamp != handover.stamp))
    if handover.is_off or guest.stamp != handover.stamp:
        return Done(note_old_released("the source VM was started again"))
    if handover.by_hand or context.is_over_limit(WATCH_LIMIT):
        return Done(note_old_released("the source VM was never stopped"))
    watching = "the source VM is still running; if it stops within 10 minutes, it will be restarted"
    if watching not in context.operation.notes:
        return Writes(note_delay(watching))
    return await poll_again(watching)


async def _final_copy(context: StepContext) -> Outcome:
    """Copy what has changed since the last copy, now that the old guest is off."""
    if handover_of(context.operation).without_source:
        return Done(unchanged)
    journal = journal_of(context.operation)
    check_destination(context, journal)
    return await await_copy(context, journal.backup, UNREACHABLE_LIMIT, at_rest=True)


async def _end_final_copy(context: StepContext) -> Outcome:
    return await end_copy(context, journal_of(context.operation).backup)


async def _use(context: StepContext) -> Outcome:
    """Permit the new guest to start, if the old guest is off and has not run since the copy."""
    handover, calls = handover_of(context.operation), SourceCalls(context)
    check_destination(context, journal_of(context.operation))
    if (cloud := calls.cloud) and (why := cloud.why_start_may_arrive(calls.record.key)):
        return await poll_again(why) if why in context.operation.notes else Writes(note_delay(why))
    try:
        guest = await calls.poll_guest()
    except Unavailable as unavailable:
        if handover.confirmed and unavailable.code == SourceUnreachable.code:
            return Done(hand_over)
        advice = (
            "if that machine is permanently off, confirm this: novacron import start "
            f"{calls.record.name} --confirm-off"
        )
        if waits := await await_answer(context, unavailable, CONFIRM_LIMIT, advice):
            return waits
        raise StepFailed(problem_of(unavailable)) from unavailable
    if handover.without_source:
        why = f"{calls.source.name!r} is reachable again: start without --confirm-off"
        raise StepFailed(problem("source_answers", why))
    if not _is_off(calls, handover, guest) or guest.stamp != handover.stamp:
        why = "the source VM was started or unlocked after it was stopped"
        if guest.power is OldPower.UNKNOWN and guest.stamp == handover.stamp:
            why = f"{calls.source.name!r} can no longer confirm that the source VM is off"
        raise StepFailed(problem("old_guest_runs", why))
    return Done(hand_over)


async def _undo_use(context: StepContext) -> Outcome:
    return Done(note_delay(""))


# The workflow.

STARTING = Saga(
    kind=START,
    steps=(
        # Guards against needless downtime: name, addresses and capacity are reserved before the old
        # guest is stopped.
        Step(name=PLACE, action=_place, undo=_undo_place),
        # Guards against someone at the source restarting the old guest: the step locks the old VM.
        Step(name="stop", action=_stop, undo=_start_old),
        # Guards against stale or damaged earlier copies: every part is compared with the disk.
        Step(name="rest", action=_final_copy, undo=_end_final_copy),
        RESTORING.step(FETCH),
        # Guards against both guests running: the check at the source and the commit are one step,
        # so a new leader checks again instead of acting on a stale answer.
        Step(name="use", action=_use, undo=_undo_use, no_return=True),
        RESTORING.step("run"),
        RESTORING.step(FOLLOW),
    ),
)

# Parts of the actions.


def _is_off(calls: SourceCalls, handover: Handover, guest: OldGuest) -> bool:
    """Return whether the old guest is off and locked. For files, the user must confirm it."""
    if calls.source.kind is SourceKind.FILES:
        return handover.confirmed and guest.power in (OldPower.OFF, OldPower.UNKNOWN)
    return guest.power is OldPower.OFF and (guest.locked or guest.lockless)


def _check_stoppable(calls: SourceCalls, handover: Handover, guest: OldGuest) -> None:
    """Raise StepFailed if the saga must not stop the old guest."""
    if why := why_unstoppable(calls.source, calls.record, guest, confirmed=handover.confirmed):
        raise StepFailed(problem("old_guest_runs", why))


async def _ask_to_shut_down(calls: SourceCalls, handover: Handover) -> Outcome:
    request = ShutDownGuest(
        place=calls.place,
        key=calls.record.key,
        decided=calls.decided,
        no_rollback=handover.no_rollback,
    )
    return Writes(note_shutdown_request(calls.guest_in(await calls.ask(request, GuestsSeen))))


async def _lock_when_off(context: StepContext, calls: SourceCalls, handover: Handover) -> Outcome:
    """Try to lock the old VM; until its guest is off, repeat the shutdown request and poll."""
    request = LockGuest(place=calls.place, key=calls.record.key, decided=calls.decided)
    found = without_start_risks(await calls.vm(request))
    if _is_off(calls, handover, found.guest):
        _check_unchanged(calls.record, found)
        return Done(note_old_stopped(found.guest, _final_firmware(context, calls.record, found)))
    if found.guest.power is OldPower.OFF and found.obstacles:
        # The guest is off, but the source refuses the lock: fail with the reported obstacles.
        _check_unchanged(calls.record, found)
    if handover.by_hand:
        return await _await_person(context, handover)
    if is_waiting(context):
        return Writes(note_delay(""))
    if handover.asked_at is None:
        raise StepFailed(problem("old_guest_runs", "the source VM is no longer off"))
    if context.is_over_limit(timedelta(seconds=handover.shutdown_s)):
        why = (
            f"the source VM did not shut down within {handover.shutdown_s} s, and is never forced "
            "off: give it more time (--shutdown-timeout), or shut it down yourself first"
        )
        raise StepFailed(problem("old_guest_runs", why))
    if context.parts.clock.now() - handover.asked_at > SHUTDOWN_RETRY:
        return await _ask_to_shut_down(calls, handover)
    return await poll_again("the source VM is shutting down")


async def _await_person(context: StepContext, handover: Handover) -> Outcome:
    note = f"shut the source VM down yourself, because {handover.by_hand}"
    if context.is_over_limit(max(BY_HAND_LIMIT, timedelta(seconds=handover.shutdown_s))):
        raise StepFailed(problem("old_guest_runs", f"nobody has shut the source VM down: {note}"))
    return await poll_again(note) if note in context.operation.notes else Writes(note_delay(note))


def _final_firmware(context: StepContext, record: Import, found: FoundVm) -> EncryptedFirmware:
    """Return what the stopped guest has left. Raises StepFailed rather than use older keys."""
    has_tpm = record.blueprint.spec.hardware.tpm
    lacks_keys = record.blueprint.spec.boot.secure_boot and not found.uefi_variables
    if lacks_keys or (has_tpm and not is_valid_state(found.tpm_state)):
        what = "UEFI variables" if lacks_keys else "TPM state"
        why = f"cannot read the {what} of the stopped source VM: --dry-run shows the cause"
        raise StepFailed(problem("source_failed", why))
    tpm = encrypt_tpm(context.parts.encryptor, found.tpm_state) if has_tpm else None
    return EncryptedFirmware(tpm=tpm, uefi_variables=found.uefi_variables)


def _check_unchanged(record: Import, found: FoundVm) -> None:
    """Raise StepFailed if the stopped VM has obstacles, or other or larger disks than planned."""
    if found.obstacles:
        raise StepFailed(problem("source_failed", "; ".join(o.message for o in found.obstacles)))
    sizes = {disk.ref: disk.size_bytes for disk in record.blueprint.disks}
    is_same = sizes.keys() == {disk.ref for disk in found.disks}
    if not is_same or any(disk.size_bytes > sizes[disk.ref] for disk in found.disks):
        why = "the disks of the source VM have changed since the start was planned: retry the start"
        raise StepFailed(problem("source_failed", why))
