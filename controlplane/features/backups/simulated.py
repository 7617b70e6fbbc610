"""Simulates vaults in memory, for clusters of simulated nodes.

A disk is a map from the numbers of its written blocks to their content, which is a number, too.
What a vault makes of a base and the marked changes is compared with the disk itself: a backup that
would restore anything else is in ``wrong``.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from datetime import datetime, timedelta

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from controlplane.features.backups.simulated_buckets import Archive, SimulatedBuckets
from controlplane.features.backups.simulated_sources import Question, SimulatedSources
from controlplane.features.backups.simulated_uploads import SimulatedUploads
from controlplane.ports.vaults import CALL_LIMIT_S
from shared.derived.problems import problem, problem_of
from shared.disk_stream.simulated import SimulatedDisk
from shared.errors import (
    Disconnected,
    NotFound,
    NovacronError,
    SourceFailed,
    StateConflict,
    Unauthenticated,
    Unavailable,
)
from shared.messages.buckets import BucketRequest
from shared.messages.source_calls import CopyDisks
from shared.messages.vault import (
    Accepted,
    AdoptTarget,
    BackupsDeleted,
    CheckCloud,
    DeleteBackups,
    EndJob,
    FileRead,
    ForgetTarget,
    FoundSeries,
    KeepFile,
    MakeTarget,
    OfferDisks,
    ReadFile,
    ReadRecord,
    ReadStatus,
    RecordRead,
    SaveDisks,
    Stage,
    TargetAdopted,
    TargetMade,
    TargetState,
    UploadDisks,
    VaultAnswer,
    VaultJobState,
    VaultPlace,
    VaultRequest,
    VaultStatus,
    VerifyBackup,
)
from shared.records.backups import ArchivedVm, Backup, BackupMode, Vault
from shared.runtime.clock import Clock
from shared.text.units import GIB
from shared.version import VERSION

Blocks = Mapping[int, int]

BLOCK_BYTES = 65536
FREE_BYTES = 100 * GIB
# As in vault/jobs.py, for an offer that expires.
UNUSED_LIMIT_S = 600.0


class SimulatedLink:
    """A node's connection for one disk. The node closes it when its end is gone."""

    def __init__(self, blocks: Blocks, marked: frozenset[int] | None) -> None:
        self.blocks = dict(blocks)
        self.marked = marked
        self.ended_s: float | None = None

    @property
    def is_open(self) -> bool:
        return self.ended_s is None

    def close(self) -> None:
        if self.ended_s is None:
            self.ended_s = asyncio.get_running_loop().time()


class _Job:
    """``request`` has made it; ``tokens`` are by disk, ``links`` by token."""

    def __init__(self, request: SaveDisks | OfferDisks | VerifyBackup, tokens: dict[str, str]):
        self.request = request
        self.tokens = tokens
        self.links: dict[str, SimulatedLink] = {}
        self.at: datetime | None = None
        self.due_s = self.ready_s = 0.0
        self.expires_s = math.inf
        self.state = VaultJobState(stage=Stage.WAITING, tokens=tokens)


class _Copy(Struct):
    """A copy from a source: when it ends, and how guest and disks were at its beginning."""

    due_s: float
    at: datetime
    starts: int
    ran: bool
    disks: dict[str, dict[int, int]]
    state: VaultJobState


class SimulatedVault:
    """One vault. ``problem`` is why its targets cannot be used; ``transfer_s``: for each work."""

    def __init__(self, clock: Clock, min_age_days: float = 7.0) -> None:
        self.clock = clock
        self.min_age_days = min_age_days
        self.is_away = False
        self.problem = ""
        self.transfer_s = 2.0
        # The part of what a backup reads that remains after compression.
        self.kept_part = 1.0
        # Earlier work on a VM's backups keeps a new one waiting for so long.
        self.queue_s = 0.0
        self.targets: dict[str, str] = {}
        # Of all targets that were ever made here: forgetting one leaves its files.
        self.urls: dict[str, str] = {}
        self.passphrases: dict[str, str] = {}
        self.archives: dict[tuple[str, str], dict[str, Archive]] = {}
        self.files: dict[tuple[str, str], dict[str, bytes]] = {}
        self.wrong: list[str] = []
        self.sources = SimulatedSources()
        self.uploads = SimulatedUploads()
        self.buckets = SimulatedBuckets(self)
        self._jobs: dict[str, _Job] = {}
        self._copies: dict[str, _Copy] = {}
        self._tokens = 0

    def restart(self) -> None:
        """Lose the jobs in progress, as a process does; completed work and offers remain."""
        self.buckets.fetches.clear()
        self.uploads.due_s.clear()
        for job in self._jobs.values():
            for link in job.links.values():
                link.close()
        for copy in self._copies.values():
            fault = problem("disconnected", "the vault was restarted during this copy")
            copy.state = VaultJobState(stage=Stage.FAILED, problem=fault)
        self._jobs = {
            name: job for name, job in self._jobs.items() if isinstance(job.request, OfferDisks)
        }

    def save(self, token: str, blocks: Blocks, marked: frozenset[int] | None) -> SimulatedLink:
        """Take a node's disk. Raises Unauthenticated for a token that admits nobody any more."""
        job = self._admitted(token)
        assert isinstance(job.request, SaveDisks), "the token is for sending"
        link = job.links[token] = SimulatedLink(blocks, marked)
        job.at = job.at or self.clock.now()
        if len(job.links) == len(job.tokens):
            job.due_s = asyncio.get_running_loop().time() + self.transfer_s
            job.state = replace(job.state, stage=Stage.WORKING)
        return link

    def fetch(self, token: str) -> Blocks:
        """Return the content of an offered disk. Raises Unauthenticated."""
        job = self._admitted(token)
        assert isinstance(job.request, OfferDisks), "the token is for fetching"
        disk = next(name for name, each in job.tokens.items() if each == token)
        job.links[token] = SimulatedLink({}, None)
        job.state = replace(job.state, stage=Stage.WORKING)
        return dict(self._archive(job.request).disks[disk])

    def open_disk(self, disk: str, token: str) -> SimulatedDisk:
        """Return an offered disk, as a replica reads it. Raises Unauthenticated."""
        blocks, job = self.fetch(token), self._admitted(token)
        assert isinstance(job.request, OfferDisks), "it was fetched"
        link = job.links[token]

        def check_open() -> None:
            if self.is_away or not link.is_open:
                raise Disconnected(f"cannot read disk {disk!r}: the connection was lost")

        vm = msgspec.json.decode(self._archive(job.request).record, type=ArchivedVm).vm
        size_gib = next(spec.size_gib for spec in vm.spec.disks if spec.name == disk)
        return SimulatedDisk(size_gib * GIB, blocks, check_open)

    @property
    def offers(self) -> list[str]:
        """The ids of the operations whose offers have not been ended."""
        self._expire_offers()
        return [work for work, job in self._jobs.items() if isinstance(job.request, OfferDisks)]

    def answer(self, request: VaultRequest) -> VaultAnswer:
        """Raises NotFound, StateConflict."""
        if self.problem and isinstance(request, SaveDisks | CopyDisks | OfferDisks | VerifyBackup):
            raise StateConflict(self.problem)
        if isinstance(request, Question):
            return self.sources.answer(request)
        if isinstance(request, CheckCloud):
            return self.uploads.check(request)
        if isinstance(request, UploadDisks):
            return self.uploads.poll(request, self._archive(request), self.transfer_s)
        if isinstance(request, BucketRequest):
            return self.buckets.answer(request)
        match request:
            case ReadStatus():
                return self._status()
            case MakeTarget() | AdoptTarget():
                return self._take_target(request)
            case ForgetTarget():
                self.targets.pop(request.target, None)
                self.buckets.copies.pop(request.target, None)
            case SaveDisks():
                return self._save(request)
            case CopyDisks():
                return self._copy(request)
            case OfferDisks() | VerifyBackup():
                return self._read(request)
            case EndJob():
                self._copies.pop(request.work, None)
                self.uploads.due_s.pop(request.work, None)
                self.buckets.fetches.pop(request.work, None)
                ended = self._jobs.pop(request.work, None)
                for link in () if ended is None else ended.links.values():
                    link.close()
            case ReadRecord():
                return RecordRead(record=self._archive(request).record)
            case DeleteBackups():
                return self._delete(request)
            case KeepFile():
                stored = self.files.setdefault((request.target, request.kind), {})
                stored[request.name] = request.data
                # A file a day stands in for the real rule, which needs the vault's clock.
                rule = request.retention
                names = [name for name in stored if not rule or name >= rule.first_name]
                for name in names[: -(max(rule.days, 1) if rule else request.keep)]:
                    del stored[name]
            case ReadFile():
                return self._read_file(request)
        return Accepted()

    def passphrase_of(self, url: str) -> str:
        return self.passphrases.get(url, f"passphrase of {url}")

    def _status(self) -> VaultStatus:
        targets = tuple(
            TargetState(
                target=target,
                url=url,
                free_bytes=FREE_BYTES,
                problem=self.problem,
                copy=self.buckets.state_of(target),
            )
            for target, url in self.targets.items()
        )
        return VaultStatus(
            version=VERSION, at=self.clock.now(), min_age_days=self.min_age_days, targets=targets
        )

    def _take_target(self, request: MakeTarget | AdoptTarget) -> VaultAnswer:
        passphrase = self.passphrase_of(request.url)
        earlier = next((target for target, url in self.urls.items() if url == request.url), None)
        if isinstance(request, MakeTarget):
            if earlier not in (None, request.target):
                raise StateConflict(f"{request.url} is not empty: adopt it")
            self.targets[request.target] = self.urls[request.target] = request.url
            return TargetMade(passphrase=passphrase)
        if earlier is None or request.passphrase != passphrase:
            raise StateConflict(f"{request.url} has no target with this passphrase")
        self.targets.pop(earlier, None)
        del self.urls[earlier]
        self.targets[request.target] = self.urls[request.target] = request.url
        for target, vm in list(self.archives):
            if target == earlier:
                self.archives[request.target, vm] = self.archives.pop((target, vm))
        series = [
            _found(vm, archives)
            for (target, vm), archives in self.archives.items()
            if target == request.target and archives
        ]
        return TargetAdopted(series=tuple(series))

    def _save(self, request: SaveDisks) -> VaultJobState:
        self._check_target(request.target)
        archives = self.archives.setdefault((request.target, request.vm), {})
        if request.backup in archives:
            return VaultJobState(stage=Stage.DONE, backup=archives[request.backup].backup)
        if request.base and request.base not in archives:
            return VaultJobState(stage=Stage.FAILED, base_missing=True)
        job = self._jobs.get(request.backup)
        if job is None:
            job = self._begin(request.backup, request, tuple(request.sizes_bytes))
            job.ready_s = asyncio.get_running_loop().time() + self.queue_s
            job.state = replace(job.state, awaits_record=request.record_follows)
        if asyncio.get_running_loop().time() < job.ready_s:
            return VaultJobState(stage=Stage.WAITING)
        is_read = len(job.links) == len(job.tokens)
        ends_s = [link.ended_s for link in job.links.values() if link.ended_s is not None]
        if job.state.stage is Stage.FAILED:
            return job.state
        if ends_s and not (is_read and min(ends_s) >= job.due_s):
            fault = problem("connection_lost", "the node's connection broke", retryable=True)
            job.state = VaultJobState(stage=Stage.FAILED, problem=fault)
        elif job.state.awaits_record and request.record_follows:
            return job.state
        elif is_read and asyncio.get_running_loop().time() >= job.due_s:
            self._finish(job, request, archives)
        return job.state

    def _finish(self, job: _Job, request: SaveDisks, archives: dict[str, Archive]) -> None:
        """Put the backup together: what is not marked as changed comes from the base."""
        earlier = archives[request.base].disks if request.base else {}
        disks: dict[str, dict[int, int]] = {}
        read = repeated = whole = 0
        for disk, token in job.tokens.items():
            link = job.links[token]
            marked = link.marked if disk in earlier else None
            if marked is None:
                disks[disk] = dict(link.blocks)
                read += request.sizes_bytes[disk]
                whole += 1
                if known := [old.disks[disk] for old in archives.values() if disk in old.disks]:
                    new = link.blocks.items() - known[-1].items()
                    repeated += max(0, request.sizes_bytes[disk] - len(new) * BLOCK_BYTES)
            else:
                stored = {n: data for n, data in earlier[disk].items() if n not in marked}
                changed = {n: link.blocks[n] for n in marked if n in link.blocks}
                disks[disk] = stored | changed
                read += len(marked) * BLOCK_BYTES
            if disks[disk] != link.blocks:
                self.wrong.append(f"{request.backup} of {request.vm}: disk {disk} differs")
            link.close()
        assert job.at is not None, "a node has connected"
        backup = Backup(
            id=request.backup,
            at=job.at,
            mode=BackupMode.FULL if whole == len(disks) else BackupMode.INCREMENTAL,
            disks=tuple(disks),
            size_gib=sum(request.sizes_bytes.values()) // GIB,
            read_bytes=read,
            kept_bytes=int((read - repeated) * self.kept_part),
            took_s=self.transfer_s,
            plan=request.plan,
        )
        archives[request.backup] = Archive(backup, request.record, disks)
        del self._jobs[request.backup]
        job.state = VaultJobState(stage=Stage.DONE, backup=backup)

    def _copy(self, request: CopyDisks) -> VaultJobState:
        self._check_target(request.target)
        archives = self.archives.setdefault((request.target, request.vm), {})
        if request.backup in archives:
            return VaultJobState(stage=Stage.DONE, backup=archives[request.backup].backup)
        copy = self._copies.get(request.backup)
        if copy is not None and copy.state.stage is Stage.FAILED:
            return copy.state
        try:
            return self._copied(request, archives)
        except NovacronError as error:
            failed = VaultJobState(stage=Stage.FAILED, problem=problem_of(error))
            if copy is not None:
                copy.state = failed
            return failed

    def _copied(self, request: CopyDisks, archives: dict[str, Archive]) -> VaultJobState:
        """Go on with a copy, which has the disks of its beginning. Raises NovacronError."""
        source = self.sources.entered(request.place)
        vm = source.vms.get(request.key)
        if vm is None or vm.disks.keys() != {disk.ref for disk in request.disks}:
            raise SourceFailed(f"{request.key} is gone, or has other disks")
        now_s, size = asyncio.get_running_loop().time(), sum(d.size_bytes for d in request.disks)
        disks = source.content(vm, request)
        state = VaultJobState(stage=Stage.WORKING, bytes_done=size // 2, bytes_total=size)
        started = _Copy(now_s + self.transfer_s, self.clock.now(), vm.starts, vm.runs, disks, state)
        copy = self._copies.setdefault(request.backup, started)
        many_moments = copy.ran or vm.starts != copy.starts
        if request.at_rest and many_moments:
            raise SourceFailed(f"the guest of {request.key} has run during the copy")
        if now_s < copy.due_s:
            return copy.state
        backup = Backup(
            id=request.backup,
            at=copy.at,
            mode=BackupMode.INCREMENTAL if archives else BackupMode.FULL,
            disks=tuple(disks),
            size_gib=size // GIB,
            read_bytes=BLOCK_BYTES * sum(map(len, disks.values())),
            took_s=self.transfer_s,
            many_moments=many_moments and not request.snapshots,
        )
        archives[request.backup] = Archive(backup, request.record, copy.disks)
        del self._copies[request.backup]
        return VaultJobState(stage=Stage.DONE, backup=backup)

    def _read(self, request: OfferDisks | VerifyBackup) -> VaultJobState:
        self._archive(request)
        self._expire_offers()
        job = self._jobs.get(request.work)
        if job is None:
            disks = request.disks if isinstance(request, OfferDisks) else ()
            job = self._begin(request.work, request, disks)
            job.due_s = asyncio.get_running_loop().time() + self.transfer_s
        if isinstance(request, OfferDisks):
            job.state = replace(job.state, admits_replicas=request.for_export)
            if request.expires:
                job.expires_s = self.clock.boottime_s() + UNUSED_LIMIT_S
        else:
            done = asyncio.get_running_loop().time() >= job.due_s
            job.state = VaultJobState(stage=Stage.DONE if done else Stage.WORKING)
        return job.state

    def _begin(
        self, name: str, request: SaveDisks | OfferDisks | VerifyBackup, disks: tuple[str, ...]
    ) -> _Job:
        self._tokens += 1
        tokens = {disk: f"{self._tokens:032x}{number:032x}" for number, disk in enumerate(disks)}
        job = self._jobs[name] = _Job(request, tokens)
        return job

    def _read_file(self, request: ReadFile) -> FileRead:
        data = self.files.get((request.target, request.kind), {}).get(request.name)
        if data is None:
            raise NotFound(f"target {request.target} has no {request.kind} {request.name!r}")
        return FileRead(data=data)

    def _delete(self, request: DeleteBackups) -> BackupsDeleted:
        archives = self.archives.get((request.target, request.vm), {})
        if absent := tuple(name for name in request.relies_on if name not in archives):
            return BackupsDeleted(absent=absent)
        oldest = self.clock.now() - timedelta(days=self.min_age_days)
        stored = {
            name: f"it is younger than {self.min_age_days:g} days, the vault's minimum age"
            for name in request.backups
            if name in archives and archives[name].backup.at > oldest
        }
        deleted = tuple(name for name in request.backups if name not in stored)
        for name in deleted:
            archives.pop(name, None)
        return BackupsDeleted(deleted=deleted, kept=stored)

    def _check_target(self, target: str) -> None:
        if target not in self.targets:
            raise NotFound(f"this vault has no target {target}")

    def _archive(self, request: OfferDisks | VerifyBackup | ReadRecord | UploadDisks) -> Archive:
        self._check_target(request.target)
        archive = self.archives.get((request.target, request.vm), {}).get(request.backup)
        if archive is None:
            raise NotFound(f"target {request.target} has no backup {request.backup}")
        return archive

    def _expire_offers(self) -> None:
        now_s = self.clock.boottime_s()
        for work in [work for work, job in self._jobs.items() if job.expires_s < now_s]:
            self.answer(EndJob(work=work))

    def _admitted(self, token: str) -> _Job:
        self._expire_offers()
        for job in self._jobs.values():
            is_used = token in job.links and not isinstance(job.request, OfferDisks)
            if token in job.tokens.values() and not is_used:
                return job
        raise Unauthenticated("the token is unknown or was already used")


class SimulatedVaults:
    """Implements ``VaultCalls`` and ``VaultDisks``, and the vaults as simulated nodes reach them.

    ``at`` has them by address; one that is called or connected to for the first time appears.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.at: dict[str, SimulatedVault] = {}

    async def __call__(
        self, vault: Vault, request: VaultRequest, limit_s: float = CALL_LIMIT_S
    ) -> VaultAnswer:
        return self.reached(vault.address).answer(request)

    def save(
        self, place: VaultPlace, token: str, blocks: Blocks, marked: frozenset[int] | None
    ) -> SimulatedLink:
        """Bring a disk to a vault, as it is at this moment.

        ``marked`` are the blocks that may have changed since the base; None if nothing marks them.
        Raises Unavailable, Unauthenticated.
        """
        return self.reached(place.address).save(token, blocks, marked)

    def fetch(self, place: VaultPlace, token: str) -> Blocks:
        """Return the content of a disk that a vault offers. Raises Unavailable, Unauthenticated."""
        return self.reached(place.address).fetch(token)

    @asynccontextmanager
    async def open_disk(self, vault: Vault, disk: str, token: str) -> AsyncIterator[SimulatedDisk]:
        yield self.reached(vault.address).open_disk(disk, token)

    def reached(self, address: str) -> SimulatedVault:
        vault = self.at.setdefault(address, SimulatedVault(self._clock))
        if vault.is_away:
            raise Unavailable(f"the vault at {address} does not respond")
        return vault


def _found(vm: str, archives: dict[str, Archive]) -> FoundSeries:
    newest = max(archives.values(), key=lambda archive: archive.backup.at)
    archived = msgspec.json.decode(newest.record, type=ArchivedVm)
    return FoundSeries(
        vm=vm,
        vm_name=archived.vm.name,
        tenant=archived.vm.tenant,
        backups=tuple(sorted((a.backup for a in archives.values()), key=lambda each: each.at)),
    )
