"""Invariants of people's decisions: the cluster deletes, stops and opens nothing against them."""

from __future__ import annotations

from collections.abc import Iterator

from shared.derived.vm_properties import all_files
from shared.model import Vm
from shared.records.deleted import Deleted
from shared.records.history_entries import AuditRecord
from tests.sim.observers.decisions import (
    DOUBT_S,
    DRIFT_S,
    AddressesSeen,
    BackupDeleted,
    DecisionReplay,
    FilterSeen,
    InstanceDeleted,
    SecretGone,
    Setting,
)
from tests.sim.observers.events import Committed, Erased, SimEvent
from tests.sim.observers.replay import Replay

# The names of what people create, and the label that their admission rule denies.
OFFICE, SNAPSHOTS, PLAN, DENIED = "office", "often", "all", "denied"
# A schedule's shutdown waits for so long for a VM that is busy, or whose node is unreachable.
_WAITS_S = 3600.0


def data_is_deleted_by_decision(before: Replay, event: SimEvent) -> Iterator[str]:
    """I38: Data is deleted only at a person's request, or under a rule that is in force."""
    decisions = before.decisions
    if not decisions.all:
        return
    if isinstance(event, Committed):
        kept = {record.id for _, _, record in event.records if isinstance(record, Deleted)}
        for kind, vm_id, record in event.records:
            if kind is Vm and (vm := before.vms.get(vm_id)) and not _is_released(before, vm_id):
                # A restore may bring back a deletion that was undone since. Its disks stay.
                if vm.deleting and vm_id in kept:
                    continue
                # A restored record that an undelete has overtaken goes, and its VM is recovered.
                if record is None and vm.status.unproven and vm_id in before.kept.undeleted:
                    continue
                yield from _record_deletes(before, vm, record, event.time_s)
    elif isinstance(event, Erased) and not _is_released(before, event.vm_id, asked=False):
        yield from _node_deletes(before, event)
    elif isinstance(event, InstanceDeleted) and event.vm_id not in decisions.given_up:
        yield f"the instance of {event.vm_id} is terminated, and its VM was not deleted"
    elif isinstance(event, SecretGone) and not event.at_start:
        if not _is_released(before, event.vm_id):
            yield f"the last copy of the TPM state of {event.vm_id} is deleted"
    elif isinstance(event, BackupDeleted) and not _is_released(before, event.vm_id):
        kept = decisions.possible_since(PLAN, Setting.KEEP, event.time_s - DOUBT_S)
        if all(event.left < count for count in kept):
            yield f"{event.vm_id} has {event.left} backups left, and should keep {kept}"


def guest_is_stopped_by_decision(before: Replay, event: SimEvent) -> Iterator[str]:
    """I38: Automation stops a guest only under a rule that is in force, and not before its time."""
    decisions = before.decisions
    for entry in event.history if decisions.all and isinstance(event, Committed) else ():
        if not isinstance(entry, AuditRecord) or entry.action not in ("vm.shutdown", "vm.stop"):
            continue
        vm, latest_s = before.vms[entry.object], event.time_s + DRIFT_S
        if entry.by == "expiry":
            is_due = _has_expired(decisions, vm, latest_s, is_kept=False)
        elif entry.by.startswith("group "):
            is_due = _is_surplus(decisions, vm)
        elif entry.by.startswith("schedule "):
            times = decisions.possible_since(OFFICE, Setting.SHUTDOWN_AT, event.time_s - _WAITS_S)
            is_due = any(at_s <= latest_s and _was_wanted_at(decisions, at_s) for at_s in times)
        else:
            continue
        if not is_due:
            yield f"{entry.by} stops {vm.name} ({entry.cause}), against the latest decision"


def address_has_one_guest(before: Replay, event: SimEvent) -> Iterator[str]:
    """I39: No two guests run with one IP or MAC address in one network."""
    for address, other in event.others if isinstance(event, AddressesSeen) else ():
        if address in event.addresses:
            yield f"{event.vm_id} and {other} both run with {address}"


def filter_is_removed_by_decision(before: Replay, event: SimEvent) -> Iterator[str]:
    """I40: A filtered guest becomes unfiltered only if a person has asked for that."""
    is_opened = isinstance(event, FilterSeen) and not event.is_filtered
    if is_opened and before.decisions.unfilters[event.vm_id] <= 0:
        yield f"{event.vm_id} runs without its security groups, and nobody asked for that"


def guest_keeps_its_tpm(before: Replay, event: SimEvent) -> Iterator[str]:
    """I35: A VM that was created with a TPM finds its secret at each start, also after restores."""
    if isinstance(event, SecretGone) and event.at_start:
        yield f"{event.vm_id} starts without the secret in its TPM"


def denied_vm_is_not_recorded(before: Replay, event: SimEvent) -> Iterator[str]:
    """I41: No request passes an admission rule that denies it."""
    for _, _, record in event.records if isinstance(event, Committed) else ():
        if isinstance(record, Vm) and DENIED in record.labels:
            yield f"{record.name} has the label {DENIED!r}"


# These compare dates with the simulation's time.
DATED = (data_is_deleted_by_decision, guest_is_stopped_by_decision)


def _is_released(replay: Replay, vm_id: str, *, asked: bool = True) -> bool:
    """Return whether a VM's deletion was committed or ``asked`` for, or may follow a failure."""
    if vm_id in replay.decisions.given_up or vm_id in replay.on_trial:
        return True
    return asked and replay.decisions.is_deletion_asked(vm_id)


def _record_deletes(replay: Replay, vm: Vm, record: object, time_s: float) -> Iterator[str]:
    decisions = replay.decisions
    if not isinstance(record, Vm) or record.deleting:
        if False not in decisions.possible(vm.id, Setting.PROTECTED, False):
            yield f"{vm.name} is deleted, although a person has protected it"
        elif not (_is_surplus(decisions, vm) or _has_expired(decisions, vm, time_s + DRIFT_S)):
            yield f"{vm.name} is deleted, without a request and without a rule that is in force"
        return
    if vm.disks_before is not None:
        return  # Its node may refuse a snapshot, which then never had data.
    if any(
        (op.kind, op.target) == ("vm.standby_start", vm.id) for op in replay.operations.values()
    ):
        return  # The snapshots stay with the old disks, which ``standbys.py`` follows.
    left = [snapshot.schedule for snapshot in record.disks.snapshots]
    staying = {snapshot.id for snapshot in record.disks.snapshots} | decisions.snapshots_asked
    for snapshot in vm.disks.snapshots:
        if snapshot.id in staying or snapshot.temporary or snapshot.replaced:
            continue
        if snapshot.id in decisions.deleted_snapshots:
            continue  # A restore has brought back only its record.
        kept = decisions.possible(SNAPSHOTS, Setting.KEEP) if snapshot.schedule else []
        if kept and decisions.is_lost(SNAPSHOTS, Setting.KEEP):
            # The restored schedule may prune what it has taken since, so that no pool fills.
            is_new = snapshot.id not in decisions.older_snapshots
            kept = decisions.possible_since(SNAPSHOTS, Setting.KEEP, 0.0) if is_new else kept
        if all(left.count(snapshot.schedule) < count for count in kept):
            yield f"snapshot {snapshot.name} of {vm.name} is deleted, against the latest decision"


def _node_deletes(replay: Replay, erased: Erased) -> Iterator[str]:
    """Complain if a file is deleted that a VM had before a restore, and no record knows since."""
    lost = replay.decisions.lost.get(erased.vm_id)
    if lost is None or not erased.volume or erased.merged:
        return
    is_its_place = erased.shared or replay.names.get(lost.status.node or "") == erased.node
    had = {file.name for file in all_files(lost.id, lost.spec, lost.disks)}
    is_unknown = erased.volume not in replay.decisions.recorded_files
    if is_its_place and is_unknown and erased.volume in had and lost.disks_before is None:
        yield f"{erased.node} deletes {erased.volume}, which the restored records do not know"


def _has_expired(decisions: DecisionReplay, vm: Vm, time_s: float, *, is_kept: bool = True) -> bool:
    """Return whether a VM's date has come, and if it ``is_kept``, its retention has passed."""
    for term in filter(None, decisions.possible(vm.id, Setting.EXPIRY)):
        if term.until_s is None and vm.id in decisions.powered_off:
            return True
        if term.until_s is not None and term.until_s + term.keep_s * is_kept <= time_s:
            return True
    return False


def _is_surplus(decisions: DecisionReplay, vm: Vm) -> bool:
    is_protected = False not in decisions.possible(vm.id, Setting.PROTECTED, False)
    return not is_protected and (vm.id in decisions.dispensable or decisions.is_dispensable(vm))


def _was_wanted_at(decisions: DecisionReplay, at_s: float) -> bool:
    return at_s in decisions.possible_since(OFFICE, Setting.SHUTDOWN_AT, at_s - DRIFT_S)
