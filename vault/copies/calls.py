"""Answers the calls about copies in buckets, as ``shared/messages/buckets.py`` defines them."""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from shared.derived.problems import problem_of
from shared.errors import FieldError, NotFound, Unavailable, ValidationFailed
from shared.messages.buckets import (
    AdoptFetched,
    CopiedBackups,
    CopyChecked,
    FetchCopy,
    PollFetch,
    ReadCopy,
    SetCopy,
    StopCopy,
)
from shared.messages.vault import (
    Accepted,
    AdoptTarget,
    Stage,
    TargetState,
    VaultAnswer,
    VaultJobState,
)
from shared.parts.cluster.buckets import Protection
from shared.runtime import durable_files
from shared.runtime.clock import Clock
from vault.copies import orders
from vault.copies.schedule import Schedule
from vault.engine.order_types import FetchOrder
from vault.engines import Engine, Engines
from vault.faults import EngineFault
from vault.locations import SSH, check_ids
from vault.target_files import SECRET_MODE, CopySettings, TargetFiles

log = logging.getLogger(__name__)


class Copies:
    """The copies of a vault's targets, and the recoveries in progress; thread-safe."""

    def __init__(
        self,
        targets: TargetFiles,
        engines: Engines,
        state_dir: Path,
        min_age_days: float,
        clock: Clock,
    ) -> None:
        self._targets, self._engines, self._clock = targets, engines, clock
        self._state_dir, self._min_age_days = state_dir, min_age_days
        # Has the outcome of each schedule, and a mark for each download that has begun.
        self._directory = state_dir / "copies"
        self._directory.mkdir(mode=0o700, exist_ok=True)
        self._lock = threading.RLock()
        self._schedules: dict[str, Schedule] = {}
        self._fetching = threading.Lock()
        self._fetches: dict[str, Engine] = {}
        self._progress: dict[str, VaultJobState] = {}
        engines.on_change = self._wake
        for known in targets.all():
            if known.copy is not None:
                self._scheduled(known.target).start(None)

    def with_copy(self, state: TargetState) -> TargetState:
        """Add the state of a target's copy, without waiting."""
        schedule = self._schedules.get(state.target)
        return state if schedule is None else replace(state, copy=schedule.outcome.state)

    def set_copy(self, asked: SetCopy) -> CopyChecked:
        known = self._targets.get(asked.target)
        if known.url.startswith(SSH):
            message = f"{known.url} is an SSH target: only a directory can be copied to a bucket"
            raise ValidationFailed((FieldError("/target", "ssh_target", message),))
        found = orders.ask(
            self._engines,
            {
                "do": "claim",
                **known.access,
                "bucket": orders.access_to(asked.place, asked.key),
                "vault": asked.vault,
                "min_age_days": self._min_age_days,
                "take_over": asked.take_over,
                "allow_unprotected": asked.allow_unprotected,
                "dry_run": asked.dry_run,
            },
        )
        checks = msgspec.convert(found["protection"], tuple[Protection, ...])
        if not asked.dry_run:
            self._begin(asked, checks, found["pending"])
        return CopyChecked(protection=checks, pending_bytes=found["pending"] or 0)

    def stop_copy(self, asked: StopCopy) -> Accepted:
        self._targets.change(asked.target, copy=None)
        self.end_dropped()
        return Accepted()

    def read_copy(self, asked: ReadCopy) -> CopiedBackups:
        schedule = self._schedules.get(self._targets.get(asked.target).target)
        if schedule is None:
            return CopiedBackups(revision="", backups={})
        outcome = schedule.outcome
        return CopiedBackups(revision=outcome.state.revision, backups=outcome.backups)

    def end_dropped(self) -> None:
        """End the schedule of each target that no longer has a copy."""
        with self._lock:
            for target in tuple(self._schedules):
                known = self._targets.find(target)
                if known is None or known.copy is None:
                    self._schedules.pop(target).stop()
                    (self._directory / f"{target}.json").unlink(missing_ok=True)

    def stop(self) -> None:
        for schedule in tuple(self._schedules.values()):
            schedule.stop()

    def fetch_copy(self, asked: FetchCopy) -> VaultAnswer:
        order = orders.fetch_order(asked)
        self._targets.check_place(order["url"], self._state_dir, "/to")
        if asked.dry_run:
            return orders.plan_of(orders.ask(self._engines, order))
        check_ids(work=asked.work)
        with self._fetching:
            if asked.work not in self._fetches:
                self._start_fetch(asked.work, order)
            state = self.poll_fetch(PollFetch(work=asked.work))
            if state.stage is Stage.FAILED:  # The next call continues it.
                del self._fetches[asked.work]
            return state

    def poll_fetch(self, asked: PollFetch) -> VaultJobState:
        engine = self._fetch(asked.work)
        state = self._progress.get(asked.work, VaultJobState(stage=Stage.WAITING))
        if not engine.result.done():
            return state
        if isinstance(fault := engine.result.exception(), EngineFault):
            return replace(state, stage=Stage.FAILED, problem=problem_of(orders.error_of(fault)))
        return replace(state, stage=Stage.DONE, bytes_done=state.bytes_total)

    def adoption_of(self, asked: AdoptFetched) -> AdoptTarget:
        """Return the request that adopts a finished download. Raises NotFound, Unavailable."""
        if self.poll_fetch(PollFetch(work=asked.work)).stage is not Stage.DONE:
            raise Unavailable("the download is not complete")
        order = self._fetch(asked.work).order
        return AdoptTarget(target=asked.target, url=order["url"], passphrase=order["passphrase"])

    def end_fetch(self, work: str) -> None:
        """End a download if there is one; its files stay for the next."""
        with self._fetching:
            engine = self._fetches.pop(work, None)
        if engine is not None:
            engine.kill()
            engine.wait()
        self._progress.pop(work, None)
        (self._directory / f"{work}.begun").unlink(missing_ok=True)

    def _begin(self, asked: SetCopy, checks: tuple[Protection, ...], pending: int | None) -> None:
        with self._lock:
            old, place = self._targets.get(asked.target).copy, asked.place
            is_same = old and (old.place.url, old.place.endpoint) == (place.url, place.endpoint)
            settings = CopySettings(
                place=place,
                key=asked.key,
                vault=asked.vault,
                since=old.since if old and is_same else self._clock.now(),
                mib_per_s=asked.mib_per_s,
                allow_unprotected=asked.allow_unprotected,
            )
            self._targets.change(asked.target, copy=settings, is_used=True)
            if previous := self._schedules.get(asked.target):
                previous.stop()
            schedule = self._scheduled(asked.target)
            # The first round compares, since the bucket may have been set up again.
            schedule.update(protection=checks, pending_bytes=pending, problems=(), compared_at=None)
            schedule.start(previous, forgets_vanished=asked.forget_vanished)

    def _scheduled(self, target: str) -> Schedule:
        known, path = self._targets.get(target), self._directory / f"{target}.json"
        schedule = Schedule(known, path, self._engines, self._min_age_days, self._clock)
        self._schedules[target] = schedule
        return schedule

    def _wake(self, url: str) -> None:
        for schedule in tuple(self._schedules.values()):
            if schedule.known.url == url:
                schedule.wake()

    def _fetch(self, work: str) -> Engine:
        if (engine := self._fetches.get(work)) is None:
            raise NotFound("the vault has no such download: it may have been restarted")
        return engine

    def _start_fetch(self, work: str, order: FetchOrder) -> None:
        to, mark = order["url"], self._directory / f"{work}.begun"
        if any(it.order["url"] == to and not it.result.done() for it in self._fetches.values()):
            message = f"another recovery is writing to {to}: wait for it, or cancel it"
            raise ValidationFailed((FieldError("/to", "in_use", message),))

        def report(fields: Mapping[str, Any]) -> None:
            if work not in self._progress:
                self._note_download(to, mark)
            self._progress[work] = VaultJobState(
                stage=Stage.WORKING, bytes_done=fields["done"], bytes_total=fields["total"]
            )

        self._progress.pop(work, None)
        self._fetches[work] = self._engines.start({**order, "is_repeated": mark.exists()}, report)

    def _note_download(self, to: str, mark: Path) -> None:
        """Record that a directory was empty, and end the copy of a target that was lost there."""
        try:
            for known in self._targets.all():
                if known.url == to and known.copy is not None:
                    self.stop_copy(StopCopy(target=known.target))
            durable_files.replace(mark, b"", SECRET_MODE)
        except OSError as error:
            log.error("a recovery may not survive a restart of the vault: %s", error)
