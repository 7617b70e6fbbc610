"""Compares the old guests of imports with the records and with the guests on the nodes."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.features.backups.simulated_sources import Question
from shared.derived.vm_properties import is_deleted
from shared.journals.backups import RestoreJournal
from shared.journals.imports import Hold
from shared.model import Operation, Vm
from shared.records.cluster import Cluster
from shared.records.history_entries import FinishedOperation
from shared.records.imports import Import, Runs
from tests.sim.cluster import SimCluster
from tests.sim.components.import_sources import Disks, OldHosts, OldMachine
from tests.sim.observers.events import Committed, RecordsLost, SimEvent, Started
from tests.sim.observers.import_events import BothGuests, NeedlessOrder, UnprovenOff, WrongImport
from tests.sim.observers.replay import Replay
from tests.sim.workloads.backups import ADDRESS


class ImportWitness:
    """Gives a cluster's vault its ``hosts``. ``imports`` are the records, by the old VM's key."""

    def __init__(self, cluster: SimCluster, replay: Replay) -> None:
        self._cluster = cluster
        self._replay = replay
        self.hosts = cluster.vaults.reached(ADDRESS).sources = OldHosts(self._take_effect)
        self.imports: dict[str, Import] = {}
        self._epoch = 0
        self._was_restored = False
        # By VM here: its old one, the phase of its start, and the data that it may start with.
        self._origins: dict[str, OldMachine] = {}
        self._phases: dict[str, str] = {}
        self._expected: dict[str, list[Disks]] = {}
        # By key: old VMs that a person was told to look after, until their next start or lock.
        self._left: dict[str, None] = {}

    def take(self, event: SimEvent) -> None:
        """Follow an event, which the replay has taken already."""
        if isinstance(event, Committed):
            self._take_commit(event)
        elif isinstance(event, Started) and event.vm_id in self._origins:
            self._check_start(event)
        elif isinstance(event, RecordsLost):
            self.imports.clear()
            self._epoch, self._was_restored = -1, True
            # The backup may be older than a start, whose shutdown and lock no record knows then.
            self._left = dict.fromkeys(self.hosts.machines)

    def vm_of(self, machine: OldMachine) -> Vm | None:
        record = self.imports.get(machine.found.key)
        vm = None if record is None else self._replay.vms.get(record.vm)
        return None if vm is None or is_deleted(vm) else vm

    def operation_of(self, machine: OldMachine) -> Operation | None:
        record = self.imports.get(machine.found.key)
        return None if record is None else self._replay.operations.get(record.operation)

    def new_guests(self, machine: OldMachine) -> list[str]:
        """Return the nodes that have a guest of an old VM, unless a person's lie has left it."""
        return [
            node.name
            for node in self._cluster.nodes.values()
            for vm_id, generation in node.found().running.items()
            if self._origins.get(vm_id) is machine
            and (vm_id, generation) not in self._replay.disowned
        ]

    def complaints(self) -> Iterator[str]:
        """I29, at rest: One guest runs if one ran, or a person is told; and nothing is left."""
        for vm in self._replay.vms.values():
            if _hold(vm) is Hold.ARRIVING and not is_deleted(vm):
                yield f"a start has left {vm.name} behind"
        for key, record in self.imports.items():
            machine = self.hosts.machines[key]
            if self.operation_of(machine) is None:
                yield from self._unsettled(record, machine, self.vm_of(machine))

    def _unsettled(self, record: Import, old: OldMachine, vm: Vm | None) -> Iterator[str]:
        is_held = vm is not None and _hold(vm) is Hold.RESTORED and _is_whole(vm)
        is_alert = old.runs and (record.runs is Runs.NEW or is_held)
        if is_alert != (record.old_runs_since is not None):
            yield f"{old.name} has {'no' if is_alert else 'a false'} alert that its old guest runs"
        if record.runs is Runs.NEITHER and old.runs and not is_held:
            yield f"{old.name} counts as stranded, and its old guest runs"
        if is_held and not old.runs and old.locked and not old.source.has_files:
            yield f"{old.name} is still held, and its source can say that the old guest is off"
        if record.runs is not Runs.OLD or old.found.key in self._left:
            return
        if old.is_wanted and not old.runs:
            yield f"no guest of {old.name} runs, and nobody was told"
        # Only the records know that it had autostart, and a restore may have lost them.
        if old.locked or (old.autostart != old.had_autostart and not self._was_restored):
            yield f"the old VM {old.name} has kept something of its lock"

    def _take_commit(self, commit: Committed) -> None:
        for kind, record_id, record in commit.records:
            if isinstance(record, Cluster):
                self._epoch = record.epoch
            elif isinstance(record, Import):
                self.imports[record.key] = record
                if record.vm:
                    self._origins[record.vm] = self.hosts.machines[record.key]
            elif kind is Import:
                self.imports = {key: r for key, r in self.imports.items() if r.id != record_id}
        for _, _, record in commit.records:
            if isinstance(record, Operation) and not self._replay.restoring:
                self._follow_start(record)
        for entry in commit.history:
            if isinstance(entry, FinishedOperation):
                self._note_end(entry.operation)

    def _follow_start(self, operation: Operation) -> None:
        """Check the hand-over, which ends the step ``use``."""
        journal, vm_id = operation.saga, operation.target
        if not isinstance(journal, RestoreJournal) or journal.handover is None:
            return
        old, before = self._origins[vm_id], self._phases.get(vm_id)
        self._phases[vm_id] = operation.phase
        if operation.phase == "use" and before != "use":
            old.told_off = None
        elif before == "use" and _hold(self._replay.vms.get(vm_id)) is Hold.NONE:
            if old.told_off is None and not journal.handover.confirmed:
                self._cluster.observe(UnprovenOff(f"nobody has said that {old.name} is off"))
            # On a person's word, the last copy counts, whatever a dead machine has had since.
            self._expected[vm_id] = [*old.at_rest] if old.told_off is None else [old.told_off]

    def _note_end(self, operation: Operation) -> None:
        detail = "" if operation.error is None else operation.error.detail
        for key, machine in self.hosts.machines.items():
            if f"on {machine.name}, run: " in detail:
                self._left[key] = None

    def _check_start(self, started: Started) -> None:
        old = self._origins[started.vm_id]
        if old.runs and not old.by_person:
            self._cluster.observe(BothGuests(f"{old.name} starts here, and its old guest runs"))
        if (expected := self._expected.pop(started.vm_id, None)) is None:
            return
        state = self._cluster.nodes[started.node].state
        domain = next(each for each in state.domains.values() if each.vm_id == started.vm_id)
        found = [state.storage.read(file) for file in domain.disks.values()]
        if all(found != [*disks.values()] for disks in expected):
            complaint = f"{old.name} starts with {found}, and had {expected[-1]}"
            self._cluster.observe(WrongImport(complaint))

    def _take_effect(self, old: OldMachine, effect: str, order: Question) -> None:
        self._cluster.trace.note(f"source {old.name}: {effect}")
        record, vm = self.imports.get(old.found.key), self.vm_of(old)
        is_of_now = getattr(order, "decided", (0, 0))[0] == self._epoch
        if effect == "start":
            if nodes := self.new_guests(old):
                self._cluster.observe(BothGuests(f"{old.name} is started, and runs on {nodes}"))
            elif vm is not None and _hold(vm) is Hold.NONE and not vm.deleting:
                self._cluster.observe(BothGuests(f"{old.name} is started, and may start here"))
        elif is_of_now and record is not None and record.runs is Runs.OLD:
            # A person may have overtaken a late order, and a restored record knows too little.
            if old.found.key not in self._left:
                self._cluster.observe(NeedlessOrder(f"{effect} of {old.name}, which may run"))
        elif is_of_now and self.operation_of(old) is not None and not old.source.has_files:
            self._left.pop(old.found.key, None)


def _is_whole(vm: Vm) -> bool:
    return not vm.deleting and not (vm.status.backup is not None and vm.status.backup.restores)


def _hold(vm: Vm | None) -> Hold | None:
    """Return the hold of a VM; None without a VM. One whose import has ended has none."""
    if vm is None:
        return None
    return Hold.NONE if vm.old_self is None else vm.old_self.hold
