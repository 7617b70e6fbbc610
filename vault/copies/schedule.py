"""Runs the upload rounds of one target, one at a time, and keeps what they report.

It has a thread of its own. Others only wake it and read its last state, so none waits for a bucket.
"""

from __future__ import annotations

import hashlib
import logging
import shutil
import threading
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from shared.errors import NovacronError
from shared.parts.cluster.buckets import CheckResult, CopyFinding, CopyState, Protection
from shared.runtime import durable_files
from shared.runtime.clock import Clock
from vault.bucket.manifest import STAGING
from vault.copies.orders import access_to
from vault.engine.order_types import UploadOrder
from vault.engines import ANSWER_LIMIT_S, Engine, Engines
from vault.faults import EngineFault
from vault.target_files import SECRET_MODE, CopySettings, KnownTarget

log = logging.getLogger(__name__)

# Each round stores a whole manifest as a version, so a large one is written less often.
GAP_S, GAP_S_PER_MIB, GAP_MAX_S = 1.0, 60.0, 900.0
RETRY_S, RETRY_MAX_S = 5.0, 900.0
COMPARE_PERIOD = timedelta(days=1)
FINDINGS_KEPT, FINDINGS_MAX = timedelta(days=7), 20


class Outcome(Struct, frozen=True, kw_only=True):
    """What outlasts the process. ``backups`` are whole in the bucket."""

    state: CopyState
    backups: dict[str, tuple[str, ...]] = {}


class Schedule:
    """The rounds of one target with one set of settings, from ``start`` to ``stop``."""

    def __init__(
        self, known: KnownTarget, path: Path, engines: Engines, min_age_days: float, clock: Clock
    ) -> None:
        """``path`` is the file of its outcome."""
        assert known.copy is not None, "only a target with a copy has a schedule"
        self.known, self.settings = known, known.copy
        self.outcome = _restored(path, known.copy)
        self._path, self._engines, self._clock = path, engines, clock
        self._min_age_days = min_age_days
        self._forgets_vanished = False
        self._changed, self._stopped = threading.Event(), threading.Event()
        # Orders ``stop`` with the start of an engine, and with the storing of its outcome.
        self._lock = threading.Lock()
        self._engine: Engine | None = None
        self._previous: Schedule | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self, after: Schedule | None, *, forgets_vanished: bool = False) -> None:
        """Begin with a round, once the target's previous schedule has ended."""
        self._previous, self._forgets_vanished = after, forgets_vanished
        self._thread.start()

    def wake(self) -> None:
        """Have another round begin soon: the target has changed."""
        self._changed.set()

    def stop(self) -> None:
        with self._lock:
            self._stopped.set()
            if self._engine is not None:
                self._engine.kill()
        self._changed.set()
        self._thread.join(ANSWER_LIMIT_S / 2)  # A file server may hang.

    def update(self, **changes: Any) -> None:
        self.outcome = replace(self.outcome, state=replace(self.outcome.state, **changes))

    def _run(self) -> None:
        if self._previous is not None:
            self._previous._thread.join()
            self._previous = None
        gap_s, delay_s, retry_s = GAP_S, 0.0, RETRY_S
        while not self._stopped.is_set():
            result = self._round(delay_s)
            if result is not None:
                gap_s = min(GAP_MAX_S, GAP_S + GAP_S_PER_MIB * result["manifest_bytes"] / 2**20)
            if result is None or (result["again"] and not result["sent_bytes"]):
                wait_s, retry_s = retry_s, min(RETRY_MAX_S, 2 * retry_s)
            else:
                wait_s, retry_s = 0.0 if result["again"] else self._until_comparison_s(), RETRY_S
            ended_s = self._clock.boottime_s()
            self._changed.wait(wait_s)
            self._changed.clear()
            # The engine waits for the gap, and counts what is pending meanwhile.
            delay_s = max(0.0, ended_s + gap_s - self._clock.boottime_s())
        self._drop_links()

    def _drop_links(self) -> None:
        """A killed engine leaves its links, which keep compacted segments on the disk."""
        shutil.rmtree(Path(self.known.url) / STAGING, ignore_errors=True)

    def _until_comparison_s(self) -> float:
        last, now = self.outcome.state.compared_at, self._clock.now()
        return 0.0 if last is None or last > now else (last + COMPARE_PERIOD - now).total_seconds()

    def _round(self, delay_s: float) -> Mapping[str, Any] | None:
        """Run a round and record its outcome; return None if it has failed."""
        settings, result = self.settings, None
        is_due = self._until_comparison_s() <= 0
        order: UploadOrder = {
            "do": "upload",
            **self.known.access,
            "bucket": access_to(settings.place, settings.key, settings.mib_per_s),
            "vault": settings.vault,
            "min_age_days": self._min_age_days,
            "delay_s": delay_s,
            # Only a comparison knows of damage that a round could not repair.
            "compares": is_due or bool(self.outcome.state.problems),
            "inspects": is_due,
            "forgets_vanished": self._forgets_vanished,
        }
        counts: list[int | None] = [None]

        def report(fields: Mapping[str, Any]) -> None:
            if "finding" in fields:
                self._take_damage(fields["finding"], fields["whole"])
                return
            counts[0] = fields["pending"]
            self.update(pending_bytes=counts[0])

        try:
            with self._lock:
                if self._stopped.is_set():
                    return None
                engine = self._engine = self._engines.start(order, report)
            engine.wait()
            result = engine.result.result()
        except (EngineFault, NovacronError) as error:
            self._drop_links()
            if not self._stopped.is_set():
                log.warning("the copy of %s is postponed: %s", self.known.url, error)
                if isinstance(error, EngineFault) and error.code == "no_bucket":
                    self._set_backups({})
                self.update(
                    problems=(str(error),), pending_bytes=counts[0], findings=self._recent()
                )
        else:
            self._take(result, is_due)
        self._store()
        return result

    def _take_damage(self, detail: str, whole: Mapping[str, Sequence[str]]) -> None:
        """Record what a comparison has found, since the repair may fail."""
        known, recent = self.outcome.backups.items(), self._recent()
        self._set_backups({vm: [it for it in ids if it in whole.get(vm, ())] for vm, ids in known})
        if all(finding.detail != detail for finding in recent):
            log.warning("the copy of %s is damaged: %s", self.known.url, detail)
            found = CopyFinding(at=self._clock.now(), detail=detail)
            self.update(findings=(*recent, found)[-FINDINGS_MAX:])
        self._store()

    def _set_backups(self, whole: Mapping[str, Sequence[str]], **changes: Any) -> None:
        backups = {vm: tuple(ids) for vm, ids in sorted(whole.items()) if ids}
        revision = hashlib.sha256(msgspec.json.encode(backups)).hexdigest()[:16]
        state = replace(self.outcome.state, revision=revision, **changes)
        self.outcome = Outcome(state=state, backups=backups)

    def _take(self, result: Mapping[str, Any], has_compared: bool) -> None:
        now, state = self._clock.now(), self.outcome.state
        self._forgets_vanished = False
        findings = tuple(CopyFinding(at=now, detail=detail) for detail in result["findings"])
        for finding in findings:
            log.warning("the copy of %s was damaged: %s", self.known.url, finding.detail)
        changes: dict[str, Any] = {}
        if has_compared:
            checks = msgspec.convert(result.get("protection", ()), tuple[Protection, ...])
            failed = {it.check: it for it in state.protection if it.verdict is CheckResult.FAILED}
            checks = tuple(
                failed.get(it.check, it) if it.verdict is CheckResult.UNKNOWN else it
                for it in checks
            )
            stored = result.get("stored_bytes")
            changes = {"compared_at": now, "protection": checks, "stored_bytes": stored}
        # The finding of a repair replaces that of its damage.
        repaired = {finding.detail.rpartition(", and ")[0] for finding in findings}
        earlier = tuple(finding for finding in self._recent() if finding.detail not in repaired)
        self._set_backups(
            result["backups"],
            manifest_at=datetime.fromtimestamp(result["at_s"], UTC),
            problems=tuple(result["problems"]),
            findings=(earlier + findings)[-FINDINGS_MAX:],
            **changes,
        )

    def _recent(self) -> tuple[CopyFinding, ...]:
        since = self._clock.now() - FINDINGS_KEPT
        return tuple(finding for finding in self.outcome.state.findings if finding.at > since)

    def _store(self) -> None:
        try:
            with self._lock:
                if not self._stopped.is_set():
                    durable_files.replace(
                        self._path, msgspec.json.encode(self.outcome), SECRET_MODE
                    )
        except OSError as error:
            log.error("the state of the copy of %s cannot be stored: %s", self.known.url, error)


def _restored(path: Path, settings: CopySettings) -> Outcome:
    """Return the stored outcome if it is of this copy; the target may have changed since."""
    try:
        found = msgspec.json.decode(path.read_bytes(), type=Outcome)
    except (OSError, msgspec.DecodeError):
        found = None
    if found is None or found.state.since != settings.since:
        found = Outcome(state=CopyState(place=settings.place, since=settings.since))
    state = replace(
        found.state,
        place=settings.place,
        mib_per_s=settings.mib_per_s,
        allow_unprotected=settings.allow_unprotected,
        pending_bytes=None,
    )
    return replace(found, state=state)
