"""Tracks the backups, restores and verifications in progress, and admits nodes to them.

A restore outlives this process: the guest that runs from its backup connects again with the same
token, and a new engine opens the backup. A backup does not; the next one reads what it missed. A
copy from an import source goes on from its last commit when it is asked for again. An
upload is never stored, since its request has a cloud's key.
"""

from __future__ import annotations

import logging
import secrets
import socket
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from shared.derived.problems import problem_of
from shared.errors import BackupDamaged, Disconnected, NovacronError, Unavailable
from shared.messages.source_calls import CopyDisks
from shared.messages.vault import (
    OfferDisks,
    SaveDisks,
    Stage,
    UploadDisks,
    VaultJobState,
    VerifyBackup,
)
from shared.records.backups import Backup
from shared.relay.credentials import TOKEN_BYTES
from shared.runtime import durable_files
from shared.runtime.clock import Clock
from shared.runtime.timeouts import TIMEOUT_FACTOR
from vault.engine.order_types import JobOrder
from vault.engines import ANSWER_LIMIT_S, Engine, Engines
from vault.faults import EngineFault, error_of_job
from vault.target_files import SECRET_MODE

log = logging.getLogger("vault.works")

# A node connects within seconds; freezing a guest first takes up to a minute.
CONNECT_LIMIT_S = 600.0 * TIMEOUT_FACTOR
# The leader asks each second.
FINISHED_TTL_S = 3600.0
# The leader ends each restore. One that nobody knows any more, after the control plane was restored
# itself, ends when no node has read from it for so long.
UNUSED_LIMIT_S = 7 * 86400.0
# The leader polls the offer of an export or a helper each second, and no VM depends on it. This
# outlasts an election, and a client that pauses during one.
EXPORT_UNUSED_LIMIT_S = 600.0
_SUFFIX = ".json"

EngineRequest = SaveDisks | CopyDisks | OfferDisks | VerifyBackup | UploadDisks


class _StoredJob(Struct, frozen=True, kw_only=True):
    """The stored form of a running job, for the vault's next process.

    ``was_open``: nodes may have read from the offered disks. It is None in files of older vaults,
    which offered damaged disks without a confirmation.
    """

    request: SaveDisks | OfferDisks
    tokens: dict[str, str]
    was_open: bool | None = None


class _Job:
    """One job. ``opened`` is set once its state is more than "waiting"."""

    def __init__(self, request: EngineRequest, tokens: dict[str, str]) -> None:
        self.request = request
        self.tokens = tokens
        disks = request.disks if isinstance(request, CopyDisks) else ()
        total = sum(disk.size_bytes for disk in disks)
        follows = isinstance(request, SaveDisks) and request.record_follows
        self.state = VaultJobState(stage=Stage.WAITING, bytes_total=total, awaits_record=follows)
        self.is_export = isinstance(request, OfferDisks) and request.for_export
        self.expires = isinstance(request, OfferDisks) and (request.for_export or request.expires)
        self.engine: Engine | None = None
        self.opened = threading.Event()
        self.was_open = False
        self.changed_s = self.polled_s = 0.0
        # An upload whose retryable failure was reported begins again with the next request.
        self.is_spent = False

    @property
    def is_offer(self) -> bool:
        return isinstance(self.request, OfferDisks)

    def pass_record(self, request: SaveDisks) -> None:
        """Give the engine the final record, if it waits for one and the request has it."""
        if self.state.awaits_record and not request.record_follows and self.engine is not None:
            self.engine.send_record(request.record)
            self.state = replace(self.state, awaits_record=False)


class Jobs:
    """All jobs of a vault, by id; thread-safe."""

    def __init__(
        self,
        engines: Engines,
        directory: Path,
        clock: Clock,
        order_of: Callable[[EngineRequest, bool], JobOrder],
    ) -> None:
        """``order_of`` adds to a request what an engine needs to know of the target.

        Its second argument says whether an engine has had the order before.
        """
        self._engines = engines
        self._directory = directory
        self._clock = clock
        self._order_of = order_of
        # Engines report from threads of their own, one of which may be starting another engine.
        self._lock = threading.RLock()
        self._jobs: dict[str, _Job] = {}
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in directory.glob(f"*{_SUFFIX}"):
            self._restore(path)

    def poll(self, job_id: str, request: EngineRequest) -> VaultJobState:
        """Return a job's state, and start the job if it is new. Raises NovacronError."""
        with self._lock:
            job = self._jobs.get(job_id)
            if job is None or job.is_spent:
                job = self._jobs[job_id] = _Job(request, _new_tokens(request))
            job.polled_s = self._clock.boottime_s()
            if job.expires:
                job.changed_s = self._clock.boottime_s()
            problem = job.state.problem
            if job.is_offer and problem is not None and problem.retryable:
                job.opened.clear()
                job.state = VaultJobState(stage=Stage.WAITING)
            if job.engine is None and not job.opened.is_set():
                self._start(job_id, job)
            if isinstance(request, SaveDisks):
                job.pass_record(request)
        job.opened.wait(ANSWER_LIMIT_S)
        with self._lock:
            if job.state.base_missing:
                self._forget(job_id)
            if isinstance(request, UploadDisks) and job.state.problem is not None:
                job.is_spent = job.state.problem.retryable
            return replace(job.state, admits_replicas=job.is_export)

    def read_now(self, target: str, vm: str) -> set[str]:
        """Return the backups of a VM that a restore, export, upload or verification reads."""
        with self._lock:
            return {
                job.request.backup
                for job in self._jobs.values()
                if not isinstance(job.request, SaveDisks | CopyDisks)
                and (job.request.target, job.request.vm) == (target, vm)
                and job.state.stage is not Stage.DONE
            }

    def end(self, job_id: str) -> None:
        """End the work if there is any; an unfinished backup is discarded."""
        with self._lock:
            job = self._forget(job_id)
            engine = None if job is None else job.engine
            if job is not None:
                job.engine = None  # its end is no failure
        if engine is not None:
            engine.kill()
            engine.wait()

    def admit(self, token: bytes, *, is_replica: bool = False) -> socket.socket:
        """Return this end of a connection to the engine to which a token admits its holder.

        Replicas are admitted to the offers of exports, and nodes to all other jobs. Raises
        PermissionError for any other token, OSError and NovacronError if no engine works.
        """
        with self._lock:
            job_id, job, disk = self._holder(token.hex())
            if is_replica != job.is_export:
                raise PermissionError("its token is for a peer of another role")
            if not job.is_offer:
                del job.tokens[disk]
                # A node's agent that has restarted must not begin again what is being read.
                self._update(job, tokens=dict(job.tokens))
            if job.engine is None:
                self._start(job_id, job)
            assert job.engine is not None, "it was started"
            return job.engine.connect(disk)

    def clean_up(self) -> None:
        """End what nobody comes for, and forget what ended long ago."""
        now_s = self._clock.boottime_s()
        with self._lock:
            jobs = tuple(self._jobs.items())
        for job_id, job in jobs:
            idle_s = now_s - job.changed_s
            stage = job.state.stage
            if job.is_offer:  # also a failed one: its target may come back, and a guest waits
                if idle_s > (EXPORT_UNUSED_LIMIT_S if job.expires else UNUSED_LIMIT_S):
                    log.warning("an offer was closed: nobody is reading it", extra={"work": job_id})
                    self.end(job_id)
            elif isinstance(job.request, UploadDisks):
                if now_s - job.polled_s > EXPORT_UNUSED_LIMIT_S:
                    self.end(job_id)
            elif stage in (Stage.DONE, Stage.FAILED):
                if idle_s > FINISHED_TTL_S:
                    self.end(job_id)
            elif stage is Stage.WAITING and job.state.tokens and idle_s > CONNECT_LIMIT_S:
                self._fail(job, Disconnected("no node has connected for this backup"))
                if job.engine is not None:
                    job.engine.kill()

    def _holder(self, token: str) -> tuple[str, _Job, str]:
        for job_id, job in self._jobs.items():
            for disk, each in job.tokens.items():
                if secrets.compare_digest(each, token):
                    return job_id, job, disk
        raise PermissionError("its token is unknown, or was used")

    def _start(self, job_id: str, job: _Job) -> None:
        """Start an engine for the work. Raises NovacronError, and forgets new work."""
        path = self._path(job_id)
        try:
            is_repeated = job.was_open if job.is_offer else path.exists()
            order = self._order_of(job.request, is_repeated)
            self._keep(job_id, job)
            engine = self._engines.start(order, lambda fields: self._report(job_id, job, fields))
        except OSError as error:
            self._forget(job_id)
            raise Unavailable(f"the vault cannot write {path}: {error.strerror}") from error
        except NovacronError:
            if not job.is_offer:
                self._forget(job_id)
            raise
        job.engine = engine
        job.changed_s = self._clock.boottime_s()
        engine.result.add_done_callback(lambda result: self._finish(job, engine, result))

    def _keep(self, job_id: str, job: _Job) -> None:
        """Store what the next process has to know of the work. Raises OSError."""
        request = job.request
        if isinstance(request, VerifyBackup | CopyDisks | UploadDisks):
            return
        if isinstance(request, SaveDisks):
            request = replace(request, record=b"")
        tokens = job.tokens if job.is_offer else {}
        stored = _StoredJob(request=request, tokens=tokens, was_open=job.was_open)
        durable_files.replace(self._path(job_id), msgspec.json.encode(stored), SECRET_MODE)

    def _report(self, job_id: str, job: _Job, fields: Mapping[str, Any]) -> None:
        """Take in what an engine reports before its result."""
        if fields["event"] == "damaged":  # the node gets an error that names no disk
            self._update(job, problem=problem_of(BackupDamaged(fields["detail"])))
            return
        is_waiting = fields["event"] == "ready" and not isinstance(job.request, VerifyBackup)
        if job.is_offer and not job.was_open:
            with self._lock:
                job.was_open = True
                if self._jobs.get(job_id) is job:
                    try:
                        self._keep(job_id, job)
                    except OSError as error:
                        log.error("a restore may not survive a restart of the vault: %s", error)
        self._update(
            job,
            stage=Stage.WAITING if is_waiting else Stage.WORKING,
            tokens=dict(job.tokens),
            bytes_done=fields.get("done", job.state.bytes_done),
            bytes_total=fields.get("total", job.state.bytes_total),
        )

    def _finish(self, job: _Job, engine: Engine, result: Future[Mapping[str, Any]]) -> None:
        with self._lock:
            if job.engine is not engine or job.state.stage is Stage.FAILED:
                return
            fault = result.exception()
            if job.is_offer:
                job.engine = None  # the next connection, or the next question, starts another
            if job.is_offer and job.state.tokens:
                log.warning("a restore was interrupted: %s", fault)
                self._update(job, stage=Stage.WAITING)
            elif isinstance(fault, EngineFault):
                self._fail(job, error_of_job(fault))
            else:
                self._take_result(job, result.result())

    def _take_result(self, job: _Job, result: Mapping[str, Any]) -> None:
        if result.get("interrupted"):
            self._fail(job, Disconnected("the vault was restarted during this backup"))
        elif result.get("base_missing"):
            self._update(job, base_missing=True)
        else:
            found = result.get("backup")
            self._update(
                job,
                stage=Stage.DONE,
                tokens={},
                bytes_done=job.state.bytes_total,
                backup=None if found is None else msgspec.convert(found, Backup),
            )

    def _fail(self, job: _Job, error: NovacronError) -> None:
        self._update(job, stage=Stage.FAILED, tokens={}, problem=problem_of(error))

    def _update(self, job: _Job, **changes: Any) -> None:
        with self._lock:
            job.state = replace(job.state, **changes)
            job.changed_s = self._clock.boottime_s()
        job.opened.set()

    def _forget(self, job_id: str) -> _Job | None:
        self._path(job_id).unlink(missing_ok=True)
        return self._jobs.pop(job_id, None)

    def _restore(self, path: Path) -> None:
        """Take up the restores of an earlier process; of a backup, only the file tells that it was
        begun.
        """
        try:
            stored = msgspec.json.decode(path.read_bytes(), type=_StoredJob)
        except (OSError, msgspec.DecodeError) as error:
            log.error("the job in %s cannot be read: %s", path, error)
            return
        if isinstance(stored.request, OfferDisks):
            request = stored.request
            if stored.was_open is None:  # a guest may run on these disks
                request = replace(request, allow_damaged=True)
            job = self._jobs[path.stem] = _Job(request, stored.tokens)
            job.was_open = stored.was_open is not False
            job.changed_s = self._clock.boottime_s()
        elif self._clock.now().timestamp() - path.stat().st_mtime > UNUSED_LIMIT_S:
            path.unlink()

    def _path(self, job_id: str) -> Path:
        return self._directory / f"{job_id}{_SUFFIX}"


def _new_tokens(request: EngineRequest) -> dict[str, str]:
    if isinstance(request, VerifyBackup | CopyDisks | UploadDisks):
        return {}
    disks = request.sizes_bytes if isinstance(request, SaveDisks) else request.disks
    return {disk: secrets.token_hex(TOKEN_BYTES) for disk in disks}
