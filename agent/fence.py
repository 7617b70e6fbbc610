"""Keeps durable facts of the agent: the highest term, and per VM the accepted revision and the used
generations.

The agent writes each fact to disk before it acts on it. It refuses lower terms and revisions, and
uses a start permit at most once, whatever crashes in between. Revisions start again with each
epoch, after a restore of etcd, so each is compared together with its epoch.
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
from shared.model import Term
from shared.parts.disk_moves import DiskMove, MovedFile
from shared.runtime.codec import pack, unpack
from shared.runtime.executor import Offload

log = logging.getLogger(__name__)

# A rewrite when the file holds each fact about four times keeps it short and rewrites rare.
REWRITE_FACTOR = 4
REWRITE_RECORDS_MIN = 256
# A restored record may name files from before several moves of a disk with all its snapshots.
MOVED_FILES_MAX = 128


class TermSeen(Struct, frozen=True, tag="term"):
    term: Term


class OutgoingMigration(Struct, frozen=True, kw_only=True):
    """A migration that this node has begun as its source, under a claim's generation.

    It is begun once. Until the claim is over, a guest that libvirt resumes here by itself has to be
    paused: it may run on its new node, too.
    """

    generation: int
    source_generation: int
    domain_name: str


class VmFacts(Struct, frozen=True, kw_only=True, tag="vm"):
    """Per VM: the highest accepted revision, the highest used generation, the last answered
    request.

    A generation is used once a start under it was begun, or it was revoked. ``arrival`` is the last
    one for which disks were made here: files that are older do not belong to that claim, and it may
    not delete them. ``epoch`` is the revision's; 0 in files of agents that did not write it (see
    ``Fence._apply``). ``asked_for`` are disks that the guest was asked to release, and may still
    release. ``foreign_files`` are disks that were in files of other tools when last compared.
    ``ran_change`` is the last change of its disks with which the guest ran here. ``complete_files``
    have replaced files that lacked data of a backup (see ``agent/storage/disk_following.py``).
    ``begun_moves`` of disks may have copies here to which no guest has written. ``made_moves`` has
    the last one of each disk that the guest went on in, with the files of earlier ones.
    ``rests`` is the generation under which the stopped VM came here with its files.
    ``reboot_until_s`` is the deadline of the last answered request, if that is a reboot which may
    still be under way; on the monotonic clock. ``restarting`` is a generation that was started
    again after its guest's reboot, until the guest is seen to run. ``departed`` is a generation
    that another tool has migrated away, until the guest is back or the VM has a later one.
    ``sent`` is the generation of the last migration that this node began, until it is seen to run.
    """

    vm_id: str
    epoch: int = 0
    revision: int = 0
    used_generation: int = 0
    answered_request: int = 0
    outgoing: OutgoingMigration | None = field(name="departure", default=None)
    arrival: int = 0
    asked_for: tuple[str, ...] = ()
    foreign_files: tuple[ForeignFile, ...] = field(name="covers", default=())
    ran_change: int = -1
    complete_files: tuple[str, ...] = ()
    begun_moves: tuple[DiskMove, ...] = ()
    made_moves: tuple[DiskMove, ...] = ()
    rests: int = 0
    reboot_until_s: float = 0.0
    restarting: int = 0
    departed: int = 0
    sent: int = 0


class VmForgotten(Struct, frozen=True, tag="forgotten"):
    """This node has nothing left of the VM. Its id never comes back."""

    vm_id: str


class FetchFact(Struct, frozen=True, tag="fetch"):
    """While a fetch of files is ``begun``, the files with the names of its copies are its own."""

    work: str
    begun: bool


FenceRecord = TermSeen | VmFacts | VmForgotten | FetchFact


class Fence:
    def __init__(self, log: AppendLog, offload: Offload) -> None:
        """Read the log; raise RecordUnreadable if it is damaged, rather than act on part of the
        facts.
        """
        self._log = log
        self._offload = offload
        self._vms: dict[str, VmFacts] = {}
        self._fetches: dict[str, FetchFact] = {}
        self._records = 0
        self._writing = asyncio.Lock()
        self.term = Term(0, 0)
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

    async def accept_revision(self, term: Term, vm_id: str, revision: int) -> None:
        """Persist a VM's revision before it is acted on. Raises StaleTerm, StaleRevision."""

        def accepted(facts: VmFacts) -> VmFacts:
            self.check(term, vm_id, revision)
            # After a restore the cluster counts the changes again from an earlier number.
            ran_change = facts.ran_change if term.epoch == facts.epoch else -1
            return replace(facts, epoch=term.epoch, revision=revision, ran_change=ran_change)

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
            return replace(facts, used_generation=used, arrival=generation)

        await self._change(vm_id, expected)

    async def answer_request(self, vm_id: str, number: int, reboot_until_s: float = 0.0) -> None:
        def answered(facts: VmFacts) -> VmFacts:
            if number < facts.answered_request:
                return facts
            return replace(facts, answered_request=number, reboot_until_s=reboot_until_s)

        await self._change(vm_id, answered)

    async def record_restart(self, vm_id: str, generation: int) -> None:
        """Persist that a generation is started again; 0 once its guest runs."""
        await self._change(vm_id, lambda facts: replace(facts, restarting=generation))

    async def record_departed(self, vm_id: str, generation: int) -> None:
        """Persist that another tool has migrated a generation away; 0 once that is resolved."""
        await self._change(vm_id, lambda facts: replace(facts, departed=generation))

    async def record_running(self, vm_id: str) -> None:
        """Persist that a guest is here, and that no migration has taken it away."""
        await self._change(vm_id, lambda facts: replace(facts, departed=0, sent=0))

    def departed_vms(self) -> list[VmFacts]:
        return [facts for facts in self._vms.values() if facts.departed]

    async def ask_for_disks(self, vm_id: str, disks: tuple[str, ...]) -> None:
        """Persist which disks a guest is asked to release; empty once that has no effect."""
        await self._change(vm_id, lambda facts: replace(facts, asked_for=disks))

    async def remember_foreign_files(
        self, vm_id: str, foreign_files: tuple[ForeignFile, ...]
    ) -> None:
        """Persist which disks lie in another owner's files: a domain may be undefined later."""
        await self._change(vm_id, lambda facts: replace(facts, foreign_files=foreign_files))

    async def remember_run(self, vm_id: str, change: int) -> None:
        """Persist with which change of its disks a guest runs."""
        await self._change(vm_id, lambda facts: replace(facts, ran_change=change))

    async def record_complete_file(self, vm_id: str, name: str) -> None:
        """Persist that a disk's new file has all data, before a guest writes to it alone."""

        def completed(facts: VmFacts) -> VmFacts:
            if name in facts.complete_files:
                return facts
            own = disk_of_file(name)
            others = (each for each in facts.complete_files if disk_of_file(each) != own)
            return _with_made_move(replace(facts, complete_files=(*others, name)), name)

        await self._change(vm_id, completed)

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
        """Persist that a migration has begun or was given up, so that it never begins (again)."""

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
        """Return the VMs that came here while they were stopped, and have not left since."""
        return [facts for facts in self._vms.values() if facts.rests]

    async def record_stopped(self, vm_id: str, generation: int) -> None:
        """Persist that a stopped VM has come with its files: no domain tells that."""
        await self._change(vm_id, lambda facts: replace(facts, rests=max(generation, facts.rests)))

    def has_started_fetch(self, work: str) -> bool:
        return work in self._fetches

    async def begin_fetch(self, work: str) -> None:
        """Persist that no file had the name of one of a fetch's copies, before it makes them."""
        async with self._writing:
            await self._write(FetchFact(work, begun=True))

    async def end_fetch(self, work: str) -> None:
        """Persist that a fetch may delete no file any more."""
        async with self._writing:
            await self._write(FetchFact(work, begun=False))

    async def forget(self, vm_id: str) -> None:
        async with self._writing:
            if vm_id in self._vms:
                await self._write(VmForgotten(vm_id))

    def check_term(self, term: Term) -> None:
        if term < self.term:
            raise StaleTerm(f"term {term} is below {self.term}, which this node has accepted")

    def check(self, term: Term, vm_id: str, revision: int) -> None:
        """Raise StaleTerm or StaleRevision if this is older than what was last accepted."""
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
        if self._records > max(REWRITE_RECORDS_MIN, REWRITE_FACTOR * len(self._vms)):
            await self._rewrite()

    async def _rewrite(self) -> None:
        records: list[FenceRecord] = [TermSeen(self.term), *self._vms.values()]
        records += self._fetches.values()
        try:
            await self._offload(lambda: self._log.rewrite([pack(entry) for entry in records]))
        except OSError as error:
            log.warning("the agent's state cannot be shortened now: %s", error)
        self._records = len(records)  # a rewrite that failed is tried again after as many records

    def _apply(self, record: FenceRecord) -> None:
        self._records += 1
        if isinstance(record, TermSeen):
            self.term = max(self.term, record.term)
        elif isinstance(record, VmForgotten):
            self._vms.pop(record.vm_id, None)
        elif isinstance(record, FetchFact):
            self._fetches[record.work] = record
            if not record.begun:
                del self._fetches[record.work]
        elif record.epoch == 0 and record.revision:
            # Written by an agent without epochs: it accepted the revision under the term before it.
            self._vms[record.vm_id] = replace(record, epoch=self.term.epoch)
        else:
            self._vms[record.vm_id] = record


def used_generations(records: Iterable[bytes]) -> dict[str, int]:
    """Return the highest used generation of each VM in a log, the last written one last."""
    used: dict[str, int] = {}
    for data in records:
        record: FenceRecord = unpack(data, FenceRecord)  # type: ignore[arg-type]
        if isinstance(record, VmFacts | VmForgotten):
            used.pop(record.vm_id, None)
        if isinstance(record, VmFacts) and record.used_generation:
            used[record.vm_id] = record.used_generation
    return used


def _without_move(moves: tuple[DiskMove, ...], operation: str) -> tuple[DiskMove, ...]:
    return tuple(each for each in moves if each.operation != operation)


def _with_made_move(facts: VmFacts, written: str) -> VmFacts:
    """Return the facts after a guest has gone on in a file, which may be the copy of a move."""
    move = next((each for each in facts.begun_moves if each.files[-1].copy == written), None)
    if move is None:
        return facts
    own, names = disk_of_file(written), move.names
    others = tuple(each for each in facts.made_moves if disk_of_file(each.files[-1].copy) != own)
    earlier = (
        MovedFile(original=file.original, copy=names.get(file.copy, file.copy))
        for each in facts.made_moves
        if each not in others
        for file in each.files
    )
    made = replace(move, files=(*earlier, *move.files)[-MOVED_FILES_MAX:])
    begun = _without_move(facts.begun_moves, move.operation)
    return replace(facts, begun_moves=begun, made_moves=(*others, made))
