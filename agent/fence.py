"""Persists the facts that keep an agent from obeying stale orders, or repeating an action.

The fence applies fencing tokens; it has no part in powering off nodes. It stores:

- the highest *term* seen, so that a deposed leader's orders are refused;
- each VM's highest accepted *revision*, so that a delayed desired state is refused;
- each VM's highest used *generation*, so that a start permit is used at most once;
- each VM's last resumed revert, so that a snapshot's memory is loaded at most once after it;
- the progress of migrations, disk moves and file fetches, for recovery after a crash;
- deletions and undeletes, so that only the disks of what is still deleted are purged;
- the marks of all replicated VMs, in case their own nodes are lost with the control plane;
- the last boots with their hardware, so that a copy of this state is recognized as one.

Invariant: a fact is on disk before the agent acts on it. Facts are appended to a log, which is
replayed at startup and compacted now and then. A restore of etcd begins a new *epoch*, in which
revisions may be lower, so a revision is always compared together with its epoch.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable

from msgspec import Struct, field
from msgspec.structs import replace

from agent.append_log import AppendLog
from agent.hypervisor.definitions import ForeignFile
from agent.state_dir import writing_state
from shared.derived.vm_properties import disk_of_file
from shared.errors import StaleRevision, StaleTerm
from shared.journals.peers import Departed
from shared.messages.queries import ClusterMarks
from shared.model import Term
from shared.parts.deletion import DeletionMark, MarkState
from shared.parts.disk_moves import DiskMove, DiskPivot, MovedFile
from shared.parts.machines import MachineIdentity
from shared.runtime.codec import pack, unpack
from shared.runtime.executor import Offload

log = logging.getLogger(__name__)

# The log is compacted at about four records for each VM: it stays short, and rewrites are rare.
REWRITE_FACTOR = 4
REWRITE_RECORDS_MIN = 256
# A restored record may name files from before several moves of a disk with all its snapshots.
MOVED_FILES_MAX = 128
# The leader asks about the last boot that it has recorded, or that a restored backup has.
BOOTS_MAX = 16
# Marks of undeletes and purges, for a restored leader. It purges nothing that has no mark.
PAST_DELETIONS_MAX = 1000


class Boot(Struct, frozen=True, kw_only=True):
    id: str
    identity: MachineIdentity
    had_session: bool = False


class TermSeen(Struct, frozen=True, tag="term"):
    """The other fields replace the known values. 0.7 would refuse a new kind of record."""

    term: Term
    boots: tuple[Boot, ...] = ()
    updating_boot: str | None = None


class OutgoingMigration(Struct, frozen=True, kw_only=True):
    """A migration that this node has begun as the source, and must not begin again.

    ``generation`` is the destination's. Until the migration is over, the agent pauses the guest if
    libvirt resumes it here: the guest may also run on the destination.
    """

    generation: int
    source_generation: int
    domain_name: str


class TpmFacts(Struct, frozen=True, kw_only=True):
    """What is known about a VM's TPM state file; states are named by their digests."""

    # The last generation for whose guest the file was prepared.
    generation: int = 0
    # The last state that the agent took from the record, that the leader confirmed, and that swtpm
    # could not load.
    written: str = ""
    confirmed: str = ""
    rejected: str = ""
    # Of the TPM that the guest was given. swtpm creates another one when it finds no file.
    identity: str = ""
    # The running guest's last states, oldest first. swtpm does not flush its file, so a power loss
    # can bring an earlier one back.
    history: tuple[str, ...] = ()
    # The record's number when ``written`` was copied for a VM that came here stopped; else 0.
    copied_number: int = 0
    # The record's number at any write of ``written``.
    written_number: int = 0
    # The epochs whose leaders knew these two states. The records of another epoch may lack them.
    written_in: int = 0
    confirmed_in: int = 0

    def known_in(self, epoch: int) -> tuple[str, ...]:
        """Return the states that a leader of this epoch has sent or confirmed."""
        states = ((self.written, self.written_in), (self.confirmed, self.confirmed_in))
        return tuple(digest for digest, known_in in states if known_in == epoch)


class RunningGuest(Struct, frozen=True, kw_only=True):
    """A guest that is to run, by the desired state of this epoch and revision."""

    domain_name: str
    generation: int
    epoch: int
    revision: int


class PivotFacts(Struct, frozen=True, kw_only=True):
    """A pivot that was begun here or has to be concluded (``agent/storage/pivots.py``).

    ``is_made`` is None until that is known. ``is_clean``: the file that is not needed is deleted.
    ``guest`` ran before the pivot, which may have paused it.
    """

    pivot: DiskPivot
    is_made: bool | None = None
    is_clean: bool = False
    guest: RunningGuest | None = None


class VmFacts(Struct, frozen=True, kw_only=True, tag="vm"):
    """The durable facts about one VM. The field names are part of the log's format."""

    vm_id: str
    # The epoch of ``revision``; 0 in logs of older agents (see ``Fence._apply``).
    epoch: int = 0
    revision: int = 0
    # The highest generation that was started, revoked, or assigned to an incoming migration.
    used_generation: int = 0
    answered_request: int = 0
    outgoing: OutgoingMigration | None = field(name="departure", default=None)
    # The generation of the last incoming migration that may have created disks here. Other
    # migrations do not own the files here, and must not delete them.
    arrival: int = 0
    # Disks that the guest was asked to detach, and may still release.
    asked_for: tuple[str, ...] = ()
    # Files of other tools that held disks at the last comparison.
    foreign_files: tuple[ForeignFile, ...] = field(name="covers", default=())
    # The number of the last disk change with which the guest ran here.
    ran_change: int = -1
    # The name of an adopted domain whose guest ran here; it names libvirt's log.
    ran_as: str = ""
    # Copies that have all of a disk's data (see ``agent/storage/disk_following.py``).
    complete_files: tuple[str, ...] = ()
    # Started disk moves: they may have copies here to which no guest has written.
    begun_moves: tuple[DiskMove, ...] = ()
    # Each disk's last completed move, with the files of its earlier moves.
    made_moves: tuple[DiskMove, ...] = ()
    pivot: PivotFacts | None = None
    # The generation under which the VM was moved here while it was stopped.
    rests: int = 0
    # The deadline, on the monotonic clock, of a requested reboot that may still be in progress.
    reboot_until_s: float = 0.0
    # A generation that was restarted after its guest's reboot, until the guest is seen to run.
    restarting: int = 0
    # A generation that another tool has migrated away, until the guest is back or the VM has a
    # later generation.
    departed: int = 0
    # The last generation whose migration away is accounted for, until a guest is seen to run here.
    sent: int = 0
    tpm: TpmFacts = TpmFacts()
    # The last generation that was defined in order to load a snapshot's memory.
    loading_generation: int = 0
    # The disk change of the last revert whose memory a guest may have run with.
    resumed_revert: int = 0
    # The last live change of this epoch that was refused; the record has followed, or will.
    refused_change: int = 0
    # The last generation that was asked for a live change.
    changed_generation: int = 0
    # The VM may run in another cluster. ``left_as`` is its UUID here, by which its TPM file goes.
    left_for: Departed | None = None
    left_as: str = ""
    # A recovery plan of that cluster replicates the VM.
    marked: Departed | None = None


class VmForgotten(Struct, frozen=True, tag="forgotten"):
    """A tombstone: this node has nothing left of the VM, and drops its facts."""

    vm_id: str


class FetchFact(Struct, frozen=True, tag="fetch"):
    """While ``begun``, the fetch job with the id ``work`` owns the files at its target names."""

    work: str
    begun: bool


FenceRecord = TermSeen | VmFacts | VmForgotten | FetchFact | DeletionMark | ClusterMarks


class Fence:
    def __init__(self, log: AppendLog, offload: Offload) -> None:
        """Replay the log. Raises RecordUnreadable if it is damaged: partial facts are unsafe."""
        self._log = log
        self._offload = offload
        self._vms: dict[str, VmFacts] = {}
        self._fetches: dict[str, FetchFact] = {}
        self._records = 0
        self._marks = 0  # of deletions, in the last rewrite
        self._writing = asyncio.Lock()
        self.term = Term(0, 0)
        self.earlier_epoch = 0  # the one before that of the term
        self.boots: tuple[Boot, ...] = ()
        self.updating_boot = ""
        self.cluster_marks: ClusterMarks | None = None
        # By id, the least recently changed first.
        self.deletions: dict[str, DeletionMark] = {}
        for data in log.read():
            self._apply(unpack(data, FenceRecord))  # type: ignore[arg-type]

    def facts(self, vm_id: str) -> VmFacts:
        return self._vms.get(vm_id) or VmFacts(vm_id=vm_id)

    async def accept_term(self, term: Term) -> None:
        """Persist a term. Raises StaleTerm for one below the highest seen."""
        async with self._writing:
            self.check_term(term)
            if term > self.term:
                await self._write(TermSeen(term))

    async def record_boot(self, boot: Boot) -> None:
        """Persist the present boot; the last one with a session outlasts any number without."""
        async with self._writing:
            if self.boots[-1:] == (boot,):
                return
            boots = [other for other in self.boots if other.id != boot.id]
            if len(boots) >= BOOTS_MAX:
                boots.remove(next((other for other in boots if not other.had_session), boots[0]))
            await self._write(TermSeen(self.term, (*boots, boot)))

    async def record_update(self, boot_id: str) -> None:
        """Persist that an update may run until this boot ends; empty once the node is returned."""
        async with self._writing:
            if boot_id != self.updating_boot:
                await self._write(TermSeen(self.term, updating_boot=boot_id))

    async def accept_revision(self, term: Term, vm_id: str, revision: int) -> None:
        """Persist a VM's revision before it is acted on. Raises StaleTerm, StaleRevision."""

        def accepted(facts: VmFacts) -> VmFacts:
            self.check(term, vm_id, revision)
            # After a restore, the cluster reuses the numbers of changes.
            if term.epoch != facts.epoch:
                facts = replace(facts, ran_change=-1, refused_change=0)
            return replace(facts, epoch=term.epoch, revision=revision)

        await self._change(vm_id, accepted)

    async def use_generation(self, vm_id: str, generation: int) -> None:
        """Persist that a generation is used: the agent never starts it again."""

        def used(facts: VmFacts) -> VmFacts:
            return replace(facts, used_generation=max(generation, facts.used_generation))

        await self._change(vm_id, used)

    async def expect_arrival(self, vm_id: str, generation: int) -> None:
        """Persist that a generation arrives here by migration, before its disks are made."""

        def expected(facts: VmFacts) -> VmFacts:
            if generation <= facts.arrival:
                return facts
            used = max(generation, facts.used_generation)
            return replace(facts, used_generation=used, arrival=generation, tpm=TpmFacts())

        await self._change(vm_id, expected)

    async def answer_request(self, vm_id: str, number: int, reboot_until_s: float = 0.0) -> None:
        def answered(facts: VmFacts) -> VmFacts:
            if number < facts.answered_request:
                return facts
            return replace(facts, answered_request=number, reboot_until_s=reboot_until_s)

        await self._change(vm_id, answered)

    async def begin_change(self, vm_id: str, generation: int) -> None:
        """Persist that a guest is changed, so that a restored leader reads its record copy."""
        if self.facts(vm_id).changed_generation != generation:
            await self._change(vm_id, lambda facts: replace(facts, changed_generation=generation))

    async def refuse_change(self, vm_id: str, number: int) -> None:
        """Persist that a live change has failed, before that is reported: never try it again."""
        await self._change(vm_id, lambda facts: replace(facts, refused_change=number))

    async def record_restart(self, vm_id: str, generation: int) -> None:
        """Persist that a generation is started again; 0 once its guest runs."""
        await self._change(vm_id, lambda facts: replace(facts, restarting=generation))

    async def record_loading(self, vm_id: str, generation: int) -> None:
        """Persist that a generation starts from a snapshot's memory, before it is defined."""
        await self._change(vm_id, lambda facts: replace(facts, loading_generation=generation))

    async def use_memory(self, vm_id: str, revert: int) -> None:
        """Persist that a revert's memory is used, before its guest runs: never load it again."""
        await self._change(vm_id, lambda facts: replace(facts, resumed_revert=revert))

    async def record_departed(self, vm_id: str, generation: int) -> None:
        """Persist that another tool has migrated a generation away; 0 once that is resolved."""
        sent = self.facts(vm_id).sent if generation else self.facts(vm_id).departed
        await self._change(vm_id, lambda facts: replace(facts, departed=generation, sent=sent))

    async def record_left(self, vm_id: str, left_for: Departed | None, uuid: str) -> None:
        """Persist that a VM may run in another cluster; None once that is withdrawn."""
        await self._change(vm_id, lambda facts: replace(facts, left_for=left_for, left_as=uuid))

    async def record_mark(self, vm_id: str, marked: Departed | None) -> None:
        await self._change(vm_id, lambda facts: replace(facts, marked=marked))

    async def record_cluster_marks(self, marks: ClusterMarks) -> None:
        """Replace the marks of all VMs; they are too large to append. Raises StaleTerm."""
        async with self._writing:
            self.check_term(marks.term)
            if marks.packed != (self.cluster_marks.packed if self.cluster_marks else b""):
                kept = marks if marks.packed else None
                data = [pack(entry) for entry in self._all_records(kept)]
                with writing_state():
                    await self._offload(lambda: self._log.rewrite(data))
                self.cluster_marks = kept

    async def record_running(self, vm_id: str) -> None:
        """Persist that a guest is here, and that no migration has taken it away."""
        await self._change(vm_id, lambda facts: replace(facts, departed=0, sent=0))

    async def record_tpm(self, vm_id: str, **changes: object) -> None:
        """Persist fields of a VM's ``TpmFacts``."""
        await self._change(vm_id, lambda facts: replace(facts, tpm=replace(facts.tpm, **changes)))

    def vms(self) -> list[VmFacts]:
        return list(self._vms.values())

    async def ask_for_disks(self, vm_id: str, disks: tuple[str, ...]) -> None:
        """Persist which disks a guest is asked to detach; empty when no request is pending."""
        await self._change(vm_id, lambda facts: replace(facts, asked_for=disks))

    async def remember_foreign_files(
        self, vm_id: str, foreign_files: tuple[ForeignFile, ...]
    ) -> None:
        """Persist which disks are in other tools' files, in case the domain is undefined later."""
        await self._change(vm_id, lambda facts: replace(facts, foreign_files=foreign_files))

    async def remember_run(self, vm_id: str, change: int) -> None:
        """Persist the number of the disk change with which a guest runs."""
        await self._change(vm_id, lambda facts: replace(facts, ran_change=change))

    async def remember_domain(self, vm_id: str, name: str) -> None:
        await self._change(vm_id, lambda facts: replace(facts, ran_as=name))

    async def record_complete_file(self, vm_id: str, name: str) -> None:
        """Persist that a disk's new file has all data, before a guest writes to it alone."""

        def completed(facts: VmFacts) -> VmFacts:
            if name in facts.complete_files:
                return facts
            own = disk_of_file(name)
            others = (file for file in facts.complete_files if disk_of_file(file) != own)
            return _with_made_move(replace(facts, complete_files=(*others, name)), name)

        await self._change(vm_id, completed)

    async def record_pivot(self, vm_id: str, known: PivotFacts | None) -> None:
        """Persist a VM's last pivot. One that has replaced a file counts as a move in its pool."""

        def recorded(facts: VmFacts) -> VmFacts:
            facts = replace(facts, pivot=known)
            if known is None or known.pivot.is_overlay or not (known.is_made and known.is_clean):
                return facts
            pivot, own = known.pivot, disk_of_file(known.pivot.new)
            moves = (m for m in facts.made_moves if disk_of_file(m.files[-1].copy) == own)
            move = DiskMove(
                operation=pivot.new,
                disk=pivot.disk,
                source=pivot.pool,
                pool=pivot.pool,
                files=(MovedFile(original=pivot.old, copy=pivot.new),),
                change=pivot.change,
                shared=any(earlier.shared for earlier in moves),
            )
            begun = replace(facts, begun_moves=(*facts.begun_moves, move))
            return _with_made_move(begun, pivot.new)

        await self._change(vm_id, recorded)

    def pivoting_vms(self) -> list[str]:
        """Return the VMs whose guest a pivot may have left paused."""
        return [facts.vm_id for facts in self._vms.values() if facts.pivot and facts.pivot.guest]

    async def begin_move(self, vm_id: str, move: DiskMove) -> None:
        """Persist the move of a disk, before the first of its copies is made."""

        def begun(facts: VmFacts) -> VmFacts:
            moves = (*_without_move(facts.begun_moves, move.operation), move)
            return replace(facts, begun_moves=moves)

        await self._change(vm_id, begun)

    async def end_move(self, vm_id: str, operation: str) -> None:
        """Persist that the copies of an abandoned move are deleted."""

        def ended(facts: VmFacts) -> VmFacts:
            return replace(facts, begun_moves=_without_move(facts.begun_moves, operation))

        await self._change(vm_id, ended)

    def outgoing_migrations(self) -> dict[str, OutgoingMigration]:
        """Return the migrations that were begun here and are not known to be over, by VM."""
        return {
            vm_id: facts.outgoing
            for vm_id, facts in self._vms.items()
            if facts.outgoing is not None
        }

    async def record_outgoing(self, vm_id: str, outgoing: OutgoingMigration) -> None:
        """Persist that a migration has begun or was aborted, so that it cannot begin afterwards."""

        def begun(facts: VmFacts) -> VmFacts:
            known = facts.outgoing
            is_newer = known is None or known.generation < outgoing.generation
            return replace(facts, outgoing=outgoing) if is_newer else facts

        await self._change(vm_id, begun)

    async def end_outgoing(self, vm_id: str) -> None:
        def ended(facts: VmFacts) -> VmFacts:
            known = facts.outgoing
            return replace(facts, outgoing=None, sent=known.source_generation) if known else facts

        await self._change(vm_id, ended)

    def stopped_vms(self) -> list[VmFacts]:
        """Return the VMs that need no domain: they came here stopped, or run in another cluster.

        What ``forget`` spares has no revision.
        """
        vms = self._vms.values()
        return [facts for facts in vms if facts.rests or (facts.left_for and facts.revision)]

    async def record_stopped(self, vm_id: str, generation: int) -> None:
        """Persist that a stopped VM was moved here; it has no domain until its next start."""
        await self._change(vm_id, lambda facts: replace(facts, rests=max(generation, facts.rests)))

    def has_started_fetch(self, work: str) -> bool:
        return work in self._fetches

    async def begin_fetch(self, work: str) -> None:
        """Persist that a fetch found its target names unused, before it creates the files."""
        async with self._writing:
            await self._write(FetchFact(work, begun=True))

    async def end_fetch(self, work: str) -> None:
        """Persist that a fetch no longer owns its files, and must not delete them."""
        async with self._writing:
            await self._write(FetchFact(work, begun=False))

    async def record_deletion(self, mark: DeletionMark) -> None:
        async with self._writing:
            if self.deletions.get(mark.id) != mark:
                await self._write(mark)

    async def forget(self, vm_id: str, *, keeps_disks: bool = False) -> None:
        """Drop a VM's facts; ``keeps_disks`` spares those about where its latest data is."""
        async with self._writing:
            if (known := self._vms.get(vm_id)) is None:
                return
            files, moves, left_for = known.foreign_files, known.made_moves, known.left_for
            kept = VmFacts(vm_id=vm_id, foreign_files=files, made_moves=moves, left_for=left_for)
            if not (keeps_disks and (files or moves or left_for)):
                await self._write(VmForgotten(vm_id))
            elif kept != known:
                await self._write(kept)

    def check_term(self, term: Term) -> None:
        if term < self.term:
            raise StaleTerm(f"term {term} is below {self.term}, which this node has accepted")

    def check(self, term: Term, vm_id: str, revision: int) -> None:
        """Raise StaleTerm or StaleRevision if a later term or revision has been accepted."""
        self.check_term(term)
        known = self.facts(vm_id)
        if (term.epoch, revision) < (known.epoch, known.revision):
            raise StaleRevision(
                f"revision {term.epoch}.{revision} of {vm_id} is below "
                f"{known.epoch}.{known.revision}"
            )

    async def _change(self, vm_id: str, change: Callable[[VmFacts], VmFacts]) -> None:
        """Persist changed facts of a VM. Raises HypervisorUnavailable when the disk fails.

        One write at a time: each builds on the facts before it, and a rewrite must not lose a
        record that is on disk but not in memory yet.
        """
        async with self._writing:
            known = self.facts(vm_id)
            changed = change(known)
            if changed != known:
                await self._write(changed)

    async def _write(self, record: FenceRecord) -> None:
        with writing_state():
            await self._offload(lambda: self._log.append(pack(record)))
        self._apply(record)
        if self._records > max(REWRITE_RECORDS_MIN, REWRITE_FACTOR * len(self._vms)) + self._marks:
            await self._rewrite()

    def _all_records(self, marks: ClusterMarks | None) -> list[FenceRecord]:
        earlier = [TermSeen(Term(self.earlier_epoch, 0))] if self.earlier_epoch else []
        records: list[FenceRecord] = [*earlier, TermSeen(self.term, self.boots, self.updating_boot)]
        records += (*filter(None, [marks]), *self._vms.values())
        return [*records, *self._fetches.values(), *self.deletions.values()]

    async def _rewrite(self) -> None:
        past = [mark.id for mark in self.deletions.values() if mark.state is not MarkState.DELETED]
        for item_id in past[:-PAST_DELETIONS_MAX]:
            del self.deletions[item_id]
        records = self._all_records(self.cluster_marks)
        try:
            await self._offload(lambda: self._log.rewrite([pack(entry) for entry in records]))
        except OSError as error:
            log.warning("the agent's state cannot be compacted now: %s", error)
        self._marks = len(self.deletions)
        self._records = len(records)  # a rewrite that failed is tried again after as many records

    def _apply(self, record: FenceRecord) -> None:
        self._records += 1
        if isinstance(record, TermSeen):
            if record.term.epoch > self.term.epoch:
                self.earlier_epoch = self.term.epoch
            self.term = max(self.term, record.term)
            self.boots = record.boots or self.boots
            if record.updating_boot is not None:
                self.updating_boot = record.updating_boot
        elif isinstance(record, VmForgotten):
            self._vms.pop(record.vm_id, None)
        elif isinstance(record, DeletionMark):
            self.deletions.pop(record.id, None)
            self.deletions[record.id] = record
        elif isinstance(record, ClusterMarks):
            self.cluster_marks = record
        elif isinstance(record, FetchFact):
            self._fetches[record.work] = record
            if not record.begun:
                del self._fetches[record.work]
        elif record.epoch == 0 and record.revision:
            # An older agent wrote no epoch: the revision belongs to the preceding term in the log.
            self._vms[record.vm_id] = replace(record, epoch=self.term.epoch)
        else:
            self._vms[record.vm_id] = record


def used_generations(records: Iterable[bytes]) -> dict[str, int]:
    """Return the highest used generation of each VM in a log, ordered by the VM's last record."""
    used: dict[str, int] = {}
    for data in records:
        record: FenceRecord = unpack(data, FenceRecord)  # type: ignore[arg-type]
        if isinstance(record, VmFacts | VmForgotten):
            used.pop(record.vm_id, None)
        if isinstance(record, VmFacts) and record.used_generation:
            used[record.vm_id] = record.used_generation
    return used


def _without_move(moves: tuple[DiskMove, ...], operation: str) -> tuple[DiskMove, ...]:
    return tuple(move for move in moves if move.operation != operation)


def _with_made_move(facts: VmFacts, written: str) -> VmFacts:
    """Return the facts with a move completed, if ``written`` is that move's new top file.

    The files of the disk's earlier moves are mapped to their newest copies.
    """
    move = next((other for other in facts.begun_moves if other.files[-1].copy == written), None)
    if move is None:
        return facts
    own, names = disk_of_file(written), move.names
    others = tuple(other for other in facts.made_moves if disk_of_file(other.files[-1].copy) != own)
    earlier = (
        MovedFile(original=file.original, copy=names.get(file.copy, file.copy))
        for other in facts.made_moves
        if other not in others
        for file in other.files
    )
    key = move.key or next((other.key for other in facts.made_moves if other not in others), "")
    made = replace(move, files=(*earlier, *move.files)[-MOVED_FILES_MAX:], key=key)
    begun = _without_move(facts.begun_moves, move.operation)
    return replace(facts, begun_moves=begun, made_moves=(*others, made))
