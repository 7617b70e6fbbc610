"""Tracks the backups, restores and verifications under way, and admits nodes to them.

A restore outlives this process: the guest that runs from its backup connects again with the same
token, and a new engine opens the backup. A backup does not; the next one reads what it missed. A
copy from an import source goes on from its last commit when it is asked for again.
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
from shared.messages.vault import OfferDisks, SaveDisks, Stage, VerifyBackup, WorkState
from shared.records.backups import Backup
from shared.relay.credentials import TOKEN_BYTES
from shared.runtime import durable_files
from shared.runtime.clock import Clock
from shared.runtime.timeouts import TIMEOUT_FACTOR
from vault.engine.order_types import WorkOrder
from vault.engines import ANSWER_LIMIT_S, Engine, Engines
from vault.faults import EngineFault, error_of_work
from vault.target_files import SECRET_MODE

log = logging.getLogger("vault.works")

# A node connects within seconds; freezing a guest first takes up to a minute.
CONNECT_LIMIT_S = 600.0 * TIMEOUT_FACTOR
# The leader asks each second.
FINISHED_TTL_S = 3600.0
# The leader ends each restore. One that nobody knows any more, after the control plane was restored
# itself, ends when no node has read from it for so long.
UNUSED_LIMIT_S = 7 * 86400.0
_SUFFIX = ".json"

WorkRequest = SaveDisks | CopyDisks | OfferDisks | VerifyBackup


class _Kept(Struct, frozen=True, kw_only=True):
    """What is stored of work under way, for the next process of the vault.

    ``was_open``: nodes may have read from the offered disks. It is None in files of vaults that
    offered damaged disks without a question.
    """

    request: SaveDisks | OfferDisks
    tokens: dict[str, str]
    was_open: bool | None = None


class _Work:
    """One piece of work. ``opened`` is set once there is more to say than that it begins."""

    def __init__(self, request: WorkRequest, tokens: dict[str, str]) -> None:
        self.request = request
        self.tokens = tokens
        disks = request.disks if isinstance(request, CopyDisks) else ()
        total = sum(disk.size_bytes for disk in disks)
        self.state = WorkState(stage=Stage.WAITING, bytes_total=total)
        self.engine: Engine | None = None
        self.opened = threading.Event()
        self.was_open = False
        self.changed_s = 0.0

    @property
    def is_offer(self) -> bool:
        return isinstance(self.request, OfferDisks)


class Jobs:
    """All work of a vault, by id; safe to use from several threads."""

    def __init__(
        self,
        engines: Engines,
        directory: Path,
        clock: Clock,
        order_of: Callable[[WorkRequest, bool], WorkOrder],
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
        self._jobs: dict[str, _Work] = {}
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in directory.glob(f"*{_SUFFIX}"):
            self._restore(path)

    def look(self, work_id: str, request: WorkRequest) -> WorkState:
        """Return the state of the work, and begin it if it is new. Raises NovacronError."""
        with self._lock:
            work = self._jobs.get(work_id)
            if work is None:
                work = self._jobs[work_id] = _Work(request, _new_tokens(request))
            problem = work.state.problem
            if work.is_offer and problem is not None and problem.retryable:
                work.opened.clear()
                work.state = WorkState(stage=Stage.WAITING)
            if work.engine is None and not work.opened.is_set():
                self._start(work_id, work)
        work.opened.wait(ANSWER_LIMIT_S)
        with self._lock:
            if work.state.base_missing:
                self._forget(work_id)
            return work.state

    def read_now(self, target: str, vm: str) -> set[str]:
        """Return the backups of a VM that a restore or a verification reads."""
        with self._lock:
            return {
                work.request.backup
                for work in self._jobs.values()
                if not isinstance(work.request, SaveDisks | CopyDisks)
                and (work.request.target, work.request.vm) == (target, vm)
                and work.state.stage is not Stage.DONE
            }

    def end(self, work_id: str) -> None:
        """End the work if there is any; an unfinished backup is discarded."""
        with self._lock:
            work = self._forget(work_id)
            engine = None if work is None else work.engine
            if work is not None:
                work.engine = None  # its end is no failure
        if engine is not None:
            engine.kill()
            engine.wait()

    def admit(self, token: bytes) -> socket.socket:
        """Return this end of a connection to the engine to which a token admits a node.

        Raises PermissionError for any other token, OSError and NovacronError if no engine works.
        """
        with self._lock:
            work_id, work, disk = self._holder(token.hex())
            if not work.is_offer:
                del work.tokens[disk]
                # A node's agent that has restarted must not begin again what is being read.
                self._update(work, tokens=dict(work.tokens))
            if work.engine is None:
                self._start(work_id, work)
            assert work.engine is not None, "it was started"
            return work.engine.connect(disk)

    def tidy(self) -> None:
        """End what nobody comes for, and forget what ended long ago."""
        now_s = self._clock.boottime_s()
        with self._lock:
            works = tuple(self._jobs.items())
        for work_id, work in works:
            idle_s = now_s - work.changed_s
            stage = work.state.stage
            if work.is_offer:  # also a failed one: its target may come back, and a guest waits
                if idle_s > UNUSED_LIMIT_S:
                    log.warning("a restore has ended: nobody reads it", extra={"work": work_id})
                    self.end(work_id)
            elif stage in (Stage.DONE, Stage.FAILED):
                if idle_s > FINISHED_TTL_S:
                    self.end(work_id)
            elif stage is Stage.WAITING and work.state.tokens and idle_s > CONNECT_LIMIT_S:
                self._fail(work, Disconnected("no node has connected for this backup"))
                if work.engine is not None:
                    work.engine.kill()

    def _holder(self, token: str) -> tuple[str, _Work, str]:
        for work_id, work in self._jobs.items():
            for disk, each in work.tokens.items():
                if secrets.compare_digest(each, token):
                    return work_id, work, disk
        raise PermissionError("its token is unknown, or was used")

    def _start(self, work_id: str, work: _Work) -> None:
        """Start an engine for the work. Raises NovacronError, and forgets new work."""
        path = self._path(work_id)
        try:
            is_repeated = work.was_open if work.is_offer else path.exists()
            order = self._order_of(work.request, is_repeated)
            self._keep(work_id, work)
            engine = self._engines.start(order, lambda fields: self._report(work_id, work, fields))
        except OSError as error:
            self._forget(work_id)
            raise Unavailable(f"the vault cannot write {path}: {error.strerror}") from error
        except NovacronError:
            if not work.is_offer:
                self._forget(work_id)
            raise
        work.engine = engine
        work.changed_s = self._clock.boottime_s()
        engine.result.add_done_callback(lambda result: self._finish(work, engine, result))

    def _keep(self, work_id: str, work: _Work) -> None:
        """Store what the next process has to know of the work. Raises OSError."""
        request = work.request
        if isinstance(request, VerifyBackup | CopyDisks):
            return
        if isinstance(request, SaveDisks):
            request = replace(request, record=b"")
        tokens = work.tokens if work.is_offer else {}
        kept = _Kept(request=request, tokens=tokens, was_open=work.was_open)
        durable_files.replace(self._path(work_id), msgspec.json.encode(kept), SECRET_MODE)

    def _report(self, work_id: str, work: _Work, fields: Mapping[str, Any]) -> None:
        """Take in what an engine reports before its result."""
        if fields["event"] == "damaged":  # the node gets an error that names no disk
            self._update(work, problem=problem_of(BackupDamaged(fields["detail"])))
            return
        is_waiting = fields["event"] == "ready" and not isinstance(work.request, VerifyBackup)
        if work.is_offer and not work.was_open:
            with self._lock:
                work.was_open = True
                if self._jobs.get(work_id) is work:
                    try:
                        self._keep(work_id, work)
                    except OSError as error:
                        log.error("a restore may not outlive this process: %s", error)
        self._update(
            work,
            stage=Stage.WAITING if is_waiting else Stage.WORKING,
            tokens=dict(work.tokens),
            bytes_done=fields.get("done", work.state.bytes_done),
            bytes_total=fields.get("total", work.state.bytes_total),
        )

    def _finish(self, work: _Work, engine: Engine, result: Future[Mapping[str, Any]]) -> None:
        with self._lock:
            if work.engine is not engine or work.state.stage is Stage.FAILED:
                return
            fault = result.exception()
            if work.is_offer:
                work.engine = None  # the next connection, or the next question, starts another
            if work.is_offer and work.state.tokens:
                log.warning("a restore was interrupted: %s", fault)
                self._update(work, stage=Stage.WAITING)
            elif isinstance(fault, EngineFault):
                self._fail(work, error_of_work(fault))
            else:
                self._take_result(work, result.result())

    def _take_result(self, work: _Work, result: Mapping[str, Any]) -> None:
        if result.get("interrupted"):
            self._fail(work, Disconnected("the vault was restarted during this backup"))
        elif result.get("base_missing"):
            self._update(work, base_missing=True)
        else:
            found = result.get("backup")
            self._update(
                work,
                stage=Stage.DONE,
                tokens={},
                bytes_done=work.state.bytes_total,
                backup=None if found is None else msgspec.convert(found, Backup),
            )

    def _fail(self, work: _Work, error: NovacronError) -> None:
        self._update(work, stage=Stage.FAILED, tokens={}, problem=problem_of(error))

    def _update(self, work: _Work, **changes: Any) -> None:
        with self._lock:
            work.state = replace(work.state, **changes)
            work.changed_s = self._clock.boottime_s()
        work.opened.set()

    def _forget(self, work_id: str) -> _Work | None:
        self._path(work_id).unlink(missing_ok=True)
        return self._jobs.pop(work_id, None)

    def _restore(self, path: Path) -> None:
        """Take up the restores of an earlier process; of a backup, only the file tells that it was
        begun.
        """
        try:
            kept = msgspec.json.decode(path.read_bytes(), type=_Kept)
        except (OSError, msgspec.DecodeError) as error:
            log.error("the work in %s cannot be read: %s", path, error)
            return
        if isinstance(kept.request, OfferDisks):
            request = kept.request
            if kept.was_open is None:  # a guest may run on these disks
                request = replace(request, allow_damaged=True)
            work = self._jobs[path.stem] = _Work(request, kept.tokens)
            work.was_open = kept.was_open is not False
            work.changed_s = self._clock.boottime_s()
        elif self._clock.now().timestamp() - path.stat().st_mtime > UNUSED_LIMIT_S:
            path.unlink()

    def _path(self, work_id: str) -> Path:
        return self._directory / f"{work_id}{_SUFFIX}"


def _new_tokens(request: WorkRequest) -> dict[str, str]:
    if isinstance(request, VerifyBackup | CopyDisks):
        return {}
    disks = request.sizes_bytes if isinstance(request, SaveDisks) else request.disks
    return {disk: secrets.token_hex(TOKEN_BYTES) for disk in disks}
