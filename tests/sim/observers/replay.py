"""Records events independently of the product: commits replayed, guests started and ended.

Owns the facts that the invariants compare. It decodes records with the product's model and uses
nothing else of it. Every event is first judged against all that came before, then taken in.
"""

from __future__ import annotations

from bisect import bisect_right

from shared.derived.disk_claims import incomplete_disks
from shared.derived.snapshot_memory import memory_to_write
from shared.derived.vm_properties import (
    attempt_generation,
    files_of,
    is_deleted,
    is_held_for_revert,
    is_told_to_stop,
)
from shared.journals.exports import ExportJournal
from shared.journals.migration import MigrationStage
from shared.journals.selftests import SelftestJournal
from shared.model import AttemptState, Node, Operation, Power, Record, Vm
from shared.parts.adoption import AdoptionStage
from shared.parts.guest_requests import RequestKind
from shared.records.coordination import LeaderKey
from shared.records.deleted import Deleted
from shared.records.history_entries import AuditRecord, FinishedOperation
from shared.records.idempotency import IdempotencyRecord
from shared.records.standbys import StandbySeries
from shared.records.volumes import Volume
from tests.sim.observers.decisions import DecisionEvent, DecisionReplay
from tests.sim.observers.deleted_replay import DeletedReplay
from tests.sim.observers.events import (
    Acknowledged,
    Arrived,
    BootEnded,
    Committed,
    DeleteAsked,
    Ended,
    Erased,
    Left,
    MemoryResumed,
    RecordsLost,
    Restarting,
    Resumed,
    SaidOff,
    SetOut,
    SimEvent,
    Started,
)
from tests.sim.observers.hardware_replay import HardwareReplay
from tests.sim.observers.holding_replay import HoldingReplay
from tests.sim.observers.rebalance_replay import RebalanceReplay
from tests.sim.observers.sign_on_replay import SignOnEvent
from tests.sim.observers.team_replay import TeamReplay

Attempts = tuple[str, int]
# What may be done ("end", "pause", "remove"), to which VM, and its generation or the node's id.
Right = tuple[str, str, int | str]


class Replay:
    """The replayed cluster. ``nodes`` and ``vms`` are as etcd has them, by id."""

    def __init__(self) -> None:
        self.revision = 0
        self.leader: LeaderKey | None = None
        self.vms: dict[str, Vm] = {}
        self.series: dict[str, StandbySeries] = {}
        self.volumes: dict[str, Volume] = {}
        # Node and volume of each first attach that was given up while the node was off.
        self.abandoned_attaches: set[tuple[str, str]] = set()
        self.decisions = DecisionReplay()
        self.kept = DeletedReplay()
        self.teams = TeamReplay()
        self.holdings = HoldingReplay()
        self.hardware = HardwareReplay()
        self.rebalances = RebalanceReplay()
        self.nodes: dict[str, Node] = {}
        # The name of every node there ever was, by id: it outlives a loss of its record.
        self.names: dict[str, str] = {}
        self.operations: dict[str, Operation] = {}
        self.finished: dict[str, Operation] = {}
        self.last_seq = 0
        self.last_audit: AuditRecord | None = None
        self.permits: dict[Attempts, tuple[str, str]] = {}
        self.stoppable: dict[Attempts, None] = {}
        # A VM, and the node's id on which something of it may go; empty: on every node.
        self.removable: dict[tuple[str, str], None] = {}
        self.started: dict[Attempts, str] = {}
        self.sizes: dict[Attempts, tuple[int, int] | None] = {}
        self.rebooted: set[Attempts] = set()
        # Where a generation's guest has been, whether it ran or only stood still there.
        self.seen: dict[Attempts, str] = {}
        self.ran: dict[Attempts, None] = {}
        self.set_out: dict[Attempts, str] = {}
        self.running: dict[tuple[str, str], int] = {}
        self.acknowledged: dict[str, str] = {}
        self.delete_asked: dict[str, None] = {}
        # VMs that the restore of a backup makes, and takes back if it fails.
        self.on_trial: dict[str, None] = {}
        self.deleted: dict[str, None] = {}
        # VMs that count as having run only because a recovery has found their domains.
        self.presumed_run: set[str] = set()
        # By node and name: deleted files whose data is in another file.
        self.merged: set[tuple[str, str]] = set()
        # On which nodes the state that a VM's guest has come to is whole: where it ran last, and
        # where it stands still on arrival. Empty for one that has never run.
        self.seats: dict[str, dict[str, None]] = {}
        # Attempts that a user or a pivot has paused; and those on the move, which libvirt pauses.
        self.pausable: dict[Attempts, None] = {}
        self.movable: dict[Attempts, None] = {}
        # By VM: the last revert after which a guest has run.
        self.used_reverts: dict[str, int] = {}
        # The numbers of the requests to restart a guest, and how often agents have done so.
        self.restarts_asked: dict[Attempts, dict[int, None]] = {}
        self.restarts_made: dict[Attempts, int] = {}
        # At which revisions a VM was written, and after which of them users do not see it: its
        # record may stay longer, for the files on a node that is off.
        self.written: dict[str, list[int]] = {}
        self.unseen: dict[tuple[str, int], None] = {}
        # What a request under an idempotency key became: by the key's record, by the client's key.
        self.keys: dict[str, str] = {}
        self.answers: dict[str, str] = {}
        # The boots that were said to be over, and the attempts that a lie has left running.
        self.proofs: dict[tuple[str, str], None] = {}
        self.disowned: dict[Attempts, None] = {}
        self.ended_boots: set[tuple[str, str]] = set()
        # The files that a change of disks has given up.
        self.discarded: set[str] = set()
        # From a loss of etcd's data until a restore has let go of the leader key.
        self.restoring = False
        self._earlier: dict[Right, None] = {}

    def take(self, event: SimEvent) -> None:
        self._note_used_revert(event)
        self.hardware.take(event)
        if isinstance(event, Committed):
            self._commit(event)
        elif isinstance(event, Started | Resumed | Left | Ended):
            self._guest(event)
        elif isinstance(event, Arrived):
            self.seen[event.vm_id, event.generation] = event.node
            self.seats.setdefault(event.vm_id, {})[event.node] = None
        elif isinstance(event, SetOut):
            self.set_out[event.vm_id, event.generation] = event.node
        elif isinstance(event, Erased):
            self.decisions.erased.add(event.volume)
            if event.merged:
                self.merged.add((event.node, event.volume))
            elif event.volume and self._holds_guest(event):
                self.seats.get(event.vm_id, {}).pop(event.node, None)
        elif isinstance(event, Restarting):
            attempt = (event.vm_id, event.generation)
            self.restarts_made[attempt] = self.restarts_made.get(attempt, 0) + 1
        elif isinstance(event, DeleteAsked):
            self.delete_asked[event.vm_id] = None
            self.decisions.ask_deletion(event.vm_id)
        elif isinstance(event, Acknowledged):
            self.acknowledged[event.operation_id] = event.vm_id
            if event.key:
                self.answers[event.key] = event.operation_id
        elif isinstance(event, SaidOff):
            self._hear_of_end(event)
        elif isinstance(event, BootEnded):
            self.ended_boots.add((event.node, event.boot_id))
        elif isinstance(event, RecordsLost):
            self._lose()
            self.holdings.lose(event.date_s)
        elif isinstance(event, SignOnEvent):
            self.teams.sign_ons.take(event)
        elif isinstance(event, DecisionEvent):
            self.decisions.take(event)

    def _note_used_revert(self, event: SimEvent) -> None:
        """Note a guest that runs; one that libvirt starts late has the disks from before."""
        if not isinstance(event, Started | MemoryResumed) or event.vm_id not in self.vms:
            return
        vm = self.vms[event.vm_id]
        attempt = vm.status.attempt
        if isinstance(event, Started):
            is_awaited = attempt is not None and attempt.state is AttemptState.PERMITTED
            if event.paused or not is_awaited or event.generation != attempt_generation(vm):
                return
        self.used_reverts[vm.id] = vm.disks.rewound

    def _hear_of_end(self, event: SaidOff) -> None:
        self.proofs[event.node, event.boot_id] = None
        for node in self.nodes.values():
            if node.name == event.node:  # An earlier boot, if the last one has never connected.
                self.proofs[event.node, node.boot_id] = None
        if event.is_lie:
            boot = (event.node, event.boot_id)
            for attempt, (node_id, boot_id) in self.permits.items():
                if (self.names.get(node_id), boot_id) == boot:
                    self.disowned[attempt] = None

    def _holds_guest(self, event: Erased) -> bool:
        """Return whether the erased file holds a guest's present state."""
        vm = self.vms.get(event.vm_id)
        if vm is None:
            return True
        now = files_of(vm.id, vm.spec, vm.disks)
        return any(event.volume in each.files for each in now)

    def _lose(self) -> None:
        """Forget the records; keep events on nodes, and the orders that nodes got."""
        self.decisions.lose(self.vms)
        for records in (self.vms, self.nodes, self.operations, self.finished, self.acknowledged):
            records.clear()
        for facts in (self.deleted, self.written, self.unseen, self.keys, self.answers):
            facts.clear()
        self.kept.lose()
        self.series.clear()
        self.volumes.clear()
        self.rebalances = RebalanceReplay()
        self.leader = None
        self.restoring = True

    def _begin_anew(self) -> None:
        """From the end of a restore on, what its records say entitles, and nothing of before."""
        self.restoring = False
        self._earlier = {
            **{("end", *attempt): None for attempt in self.stoppable},
            **{("pause", *attempt): None for attempt in (*self.pausable, *self.movable)},
            **{("remove", *part): None for part in self.removable},
        }
        for rights in (self.stoppable, self.pausable, self.movable, self.removable):
            rights.clear()
        for vm in self.vms.values():
            self._note_rights(vm)
        for deleted in self.kept.records.values():
            self._note_purge(deleted)

    @property
    def ends_wanted_earlier(self) -> set[Attempts]:
        """Return the attempts that were meant to end when the records were lost."""
        return {(vm, int(which)) for right, vm, which in self._earlier if right == "end"}

    def has_earlier(self, node_name: str, *rights: Right) -> bool:
        """Tell whether records of before a restore gave a node one of these rights.

        They hold for one that has not told since: its agent may not have heard of the restore.
        """
        return not self._has_reported(node_name) and any(right in self._earlier for right in rights)

    def lost_record(self, node_name: str, vm_id: str) -> Vm | None:
        """Return a VM's record from before a restore, while a node may still follow that."""
        return None if self._has_reported(node_name) else self.decisions.lost.get(vm_id)

    def has_started(self, vm_id: str) -> bool:
        """Return whether a guest of a VM has ever started, whatever its record says."""
        return any(started == vm_id for started, _ in self.started)

    def _has_reported(self, node_name: str) -> bool:
        return any(n.name == node_name and n.recovery.told for n in self.nodes.values())

    def _guest(self, event: Started | Resumed | Left | Ended) -> None:
        attempt = (event.vm_id, event.generation)
        if isinstance(event, Started | Resumed):
            self.running[event.node, event.vm_id] = event.generation
        else:
            self.running.pop((event.node, event.vm_id), None)
        if isinstance(event, Ended) and not event.by_agent:
            self.decisions.powered_off.add(event.vm_id)
        if isinstance(event, Started):
            self.started[attempt], self.sizes[attempt] = event.node, event.size
            self.rebooted.discard(attempt)
        elif isinstance(event, Ended) and event.rebooted:
            self.rebooted.add(attempt)
        if isinstance(event, Started | Left | Ended):
            self.seen[attempt] = event.node
        if isinstance(event, Started) and not event.paused:
            self.ran[attempt] = None
        stands = isinstance(event, Left) or (isinstance(event, Started) and event.paused)
        # What libvirt lets go on beside another is held again: it is neither newer nor older.
        returned = isinstance(event, Resumed) and event.by_libvirt
        if stands:
            self.seats.setdefault(event.vm_id, {})[event.node] = None
        elif not isinstance(event, Ended) and not returned:
            self.seats[event.vm_id] = {event.node: None}

    def _commit(self, commit: Committed) -> None:
        self.revision = commit.revision
        if not isinstance(commit.leader, str):
            self.leader = commit.leader
        for item in self.kept.returning(commit):
            self._revoke_deletion(item.id)
        self.kept.take(commit, restoring=self.restoring)
        for kind, record_id, record in commit.records:
            self._record(kind, record_id, record)
            if kind is Vm:
                self.written.setdefault(record_id, []).append(commit.revision)
                if not isinstance(record, Vm) or is_deleted(record):
                    self.unseen[record_id, commit.revision] = None
        self.decisions.commit(commit.records, restoring=self.restoring)
        self.teams.take(commit.records, commit.time_s)
        self.rebalances.take(commit.records, commit.time_s)
        is_noted = any(getattr(entry, "ledger", b"") for entry in commit.history)
        self.holdings.take(commit.records, commit.date_s, is_noted=is_noted)
        for entry in commit.history:
            self.last_seq = max(self.last_seq, entry.seq)
            if isinstance(entry, AuditRecord):
                self.last_audit = entry
            if isinstance(entry, FinishedOperation):
                self.finished.setdefault(entry.operation.id, entry.operation)
        if self.restoring and commit.leader is None:
            self._begin_anew()

    def _revoke_deletion(self, vm_id: str) -> None:
        self.deleted.pop(vm_id, None)
        self.removable.pop((vm_id, ""), None)
        self.decisions.given_up.discard(vm_id)

    def _note_purge(self, deleted: Deleted) -> None:
        if deleted.purge is not None:
            self.removable[deleted.id, ""] = None

    def _record(self, kind: type[Record], record_id: str, record: Record | None) -> None:
        for vm_id in filter(None, _temporary_vms(record)):
            self.delete_asked[vm_id] = None
            self.decisions.given_up.add(vm_id)
        if isinstance(record, Vm):
            if record.status.backup is not None and record_id not in self.vms:
                self.on_trial[record_id] = None
            elif record.status.backup is None and not record.deleting:
                self.on_trial.pop(record_id, None)
            last = self.vms.get(record_id)
            if last and last.status.unproven and record.status.has_run and not last.status.has_run:
                self.presumed_run.add(record_id)
            self.vms[record_id] = record
            self._note_rights(record)
        elif isinstance(record, Node):
            self.nodes[record_id] = record
            self.names[record_id] = record.name
        elif isinstance(record, Operation):
            self.operations[record_id] = record
        elif isinstance(record, StandbySeries):
            self.series[record_id] = record
        elif isinstance(record, Volume):
            self._note_volume(record)
        elif isinstance(record, IdempotencyRecord):
            self.keys[record_id] = record.result
        elif isinstance(record, Deleted):
            self._note_purge(record)
        elif record is None and kind in (Vm, Node, Operation, StandbySeries, Volume):
            # A restored record that an undelete or a copy has overtaken goes, and its VM stays.
            last = self.vms.get(record_id)
            arrival = last and last.transit and last.transit.arrival
            is_doubtful = last and (last.status.unproven or incomplete_disks(last))
            is_given_up = is_doubtful or (arrival and arrival.is_doubtful)
            if kind is Vm and not is_given_up:
                self.removable[record_id, ""] = None
                self.deleted[record_id] = None
            for table in (self.vms, self.nodes, self.operations, self.series, self.volumes):
                table.pop(record_id, None)

    def _note_volume(self, volume: Volume) -> None:
        vm = self.vms.get(self.volumes.get(volume.id, volume).vm or "")
        node = vm and self.nodes.get(vm.status.node or "")
        if node and node.is_off and volume.vm is None and not volume.files:
            self.abandoned_attaches.add((node.name, volume.id))
        self.volumes[volume.id] = volume

    def vms_at(self, revision: int, tenant: str) -> dict[str, int]:
        """Return a tenant's VMs as of a revision, and when each was written last by then."""
        found: dict[str, int] = {}
        for vm_id, revisions in self.written.items():
            if self.teams.owners.get(vm_id) != tenant:
                continue
            position = bisect_right(revisions, revision)
            if position and (vm_id, revisions[position - 1]) not in self.unseen:
                found[vm_id] = revisions[position - 1]
        return found

    def _note_rights(self, vm: Vm) -> None:
        """Remember what this record entitles its node to do, now or later."""
        self.discarded.update(file.name for file in vm.disks.discarded)
        attempt = vm.status.attempt
        if attempt is not None:
            self.permits.setdefault((vm.id, attempt.generation), (attempt.node, attempt.boot_id))
        if vm.adoption is not None and vm.adoption.stage is AdoptionStage.MARKING:
            # Its guest may run already, and is the VM's from the mark on.
            node = self.nodes[vm.status.node or ""]
            self.permits[vm.id, vm.status.generation] = (node.id, node.boot_id)
        if vm.adoption is not None and vm.adoption.stage is AdoptionStage.RELEASING:
            # Its guest goes on, and is the VM's no more.
            self.stoppable[vm.id, attempt_generation(vm)] = None
        if vm.deleting:
            self.removable[vm.id, ""] = None
        if vm.spec.power is Power.PAUSED or memory_to_write(vm.disks) or vm.disks.pivot:
            self.pausable[vm.id, attempt_generation(vm)] = None
        request = vm.request
        if request is not None and request.kind in (RequestKind.REBOOT, RequestKind.RESET):
            asked = self.restarts_asked.setdefault((vm.id, request.generation), {})
            asked[request.number] = None
        self._note_moves(vm)
        is_held = is_held_for_revert(vm) or is_told_to_stop(vm)
        if vm.deleting or vm.spec.power is Power.STOPPED or is_held:
            self.stoppable[vm.id, attempt_generation(vm)] = None

    def _note_moves(self, vm: Vm) -> None:
        """Remember what an open migration, or what is left of one, entitles its nodes to."""
        for left in vm.status.leftovers:
            self.stoppable[vm.id, left.generation] = None
            # libvirt may have carried out an earlier start there after it was taken to have failed.
            for (vm_id, generation), (node, _) in self.permits.items():
                if (vm_id, node) == (vm.id, left.node) and generation < left.generation:
                    self.stoppable[vm.id, generation] = None
            self.removable[vm.id, left.node] = None
            is_stopped = vm.status.attempt is None and vm.status.node in self.names
            if left.disks and not left.arrival and is_stopped and vm.status.node is not None:
                # It has left that node at rest, with copies of its files.
                self.seats.setdefault(vm.id, {})[self.names[vm.status.node]] = None
            elif not left.arrival and is_stopped and vm.status.node and self.seats.get(vm.id):
                # Its disks are shared, and may move into a pool of its new node.
                self.seats[vm.id] = {self.names[vm.status.node]: None}
        claim = vm.status.migration
        if claim is not None:
            self.movable[vm.id, claim.source_generation] = None
            self.movable[vm.id, claim.generation] = None
        if claim is None or claim.destination is None or not claim.generation:
            return
        self.permits.setdefault((vm.id, claim.generation), (claim.destination, claim.boot_id))
        if claim.stage in (MigrationStage.PREPARE, MigrationStage.CLEAN):
            self.removable[vm.id, claim.destination] = None
        if claim.stage is MigrationStage.CLEAN:
            self.stoppable[vm.id, claim.generation] = None
        if claim.stage is MigrationStage.FINALIZE:
            self.stoppable[vm.id, claim.source_generation] = None
            self.removable[vm.id, claim.source] = None


def _temporary_vms(record: Record | None) -> list[str]:
    """Return the VMs that an operation creates for itself; its request asks for their deletion."""
    journal = record.saga if isinstance(record, Operation) else None
    if isinstance(journal, SelftestJournal):
        return [vm_id for case in journal.cases for vm_id in (case.vm, case.restored_vm)]
    if isinstance(journal, ExportJournal) and journal.cleaning is not None:
        return [journal.cleaning.clone]
    return []


def attempt_is_open(vm: Vm) -> bool:
    attempt = vm.status.attempt
    return attempt is not None and attempt.state is not AttemptState.ENDED
