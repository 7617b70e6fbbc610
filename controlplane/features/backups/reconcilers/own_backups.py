"""Keeps a backup of the control plane in each backup target that a plan uses.

One is made each day, and a *recent* one after changes. They are different kinds of files for the
vault, so that neither displaces the other.

So whoever has a target and its passphrase has the cluster's records beside the VMs' disks. The CAs'
keys go along as a file that was encrypted elsewhere: neither replicas nor vaults can read it.
"""

from __future__ import annotations

import asyncio
import logging
import math
import zlib
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

from msgspec import Struct

from controlplane.commands.guard.holds import Hold, HoldCause
from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.disk_keys import last_key_number
from controlplane.features.backups.commands.own_backups import RecordOwnBackup
from controlplane.features.backups.record_changes import calls_for_backup, is_revocation
from controlplane.reconcilers.loop import run_periodically
from controlplane.reconcilers.term_parts import TermParts
from controlplane.services.cluster.backup_targets import targets_of_plans
from shared.errors import NovacronError, PayloadTooLarge
from shared.messages.vault import CALL_BYTES_MAX, FileRetention, KeepFile
from shared.model import Record
from shared.records.backups import BackupTarget, Vault
from shared.records.cluster import Cluster
from shared.records.encryption.tenant_keys import TenantKey

log = logging.getLogger("controlplane.reconcilers.backup.own_backups")

PERIOD = timedelta(days=1)
# After a target could not take the daily backup; a whole backup is made for each attempt.
RETRY_S = 3600.0
DAYS_RETAINED = 30
# Between backups after changes. With the loop's period and the transfer, that makes 15 minutes.
INTERVAL_S = 12 * 60
# The least interval, as a multiple of the time that it took to make the last backup: 100 for 1 %
# of the leader's time, and a quarter more for sending it.
INTERVAL_FACTOR = 125
# Revocations come in series, so this many backups in a row do not wait for the interval. Then one
# in each interval does not: any user can create and delete API keys all day.
REVOCATION_BURST = 3
# For so long, a new or adopted target keeps the files of the cluster that used it before.
ADOPTED_FOR = timedelta(days=DAYS_RETAINED)
CONTROL_PLANE, KEYS = "control-plane", "keys"
RECENT = "-recent"
_SUFFIXES = {CONTROL_PLANE: "novacron.gz", KEYS: "cms"}
_TIME = "%Y%m%dT%H%M%S"
# More files than a target ever has.
KEEP_ALL = 1_000_000
# The rest of a call is its other fields.
FILE_BYTES_MAX = CALL_BYTES_MAX - 64 * 1024
# A vault writes some 30 MiB a second, or as much as the way to a target behind ssh lets through.
KEEP_LIMIT_S = 300.0
_GZIP = 16 + zlib.MAX_WBITS


class OwnBackup(Struct, frozen=True):
    """``take`` returns a backup of the control plane in pieces. ``keys_file`` is an encrypted copy
    of the CAs' keys, if this replica has one.
    """

    take: Callable[[Cluster, datetime], AsyncGenerator[bytes]]
    keys_file: Path | None = None


class BackUpControlPlane:
    name = "own backups"
    period_s = 60.0

    def __init__(self, term: TermParts, source: OwnBackup) -> None:
        self._term = term
        self._source = source
        # The targets that have every change. A new leader knows of none.
        self._current: set[str] = set()
        self._daily_again_s: dict[str, float] = {}
        self._next_s: float | None = None
        # Disks would be lost with it, so it does not wait for the interval.
        self._has_new_key = False
        self._has_revocation = False
        # From then on, a revocation does not wait for the interval.
        self._revocation_s = -math.inf

    async def run(self) -> None:
        """Follow the records and back them up, until cancelled."""
        self._term.state.observe(self.note_change)
        try:
            await run_periodically(self)
        finally:
            self._term.state.unobserve(self.note_change)

    def note_change(self, before: Record | None, after: Record | None) -> None:
        self._has_new_key |= isinstance(after, TenantKey) and _place(before) != _place(after)
        self._has_revocation |= is_revocation(before, after)
        if self._current and calls_for_backup(before, after):
            self._current.clear()

    async def reconcile(self) -> None:
        """Take one backup for all targets that need one. Raises PayloadTooLarge, Unavailable."""
        clock, state = self._term.clock, self._term.state
        cluster, used = state.cluster(), targets_of_plans(state)
        now, began_s = clock.now(), clock.boottime_s()
        if self._next_s is None:
            self._next_s = began_s + max((_wait_s(target, now) for target in used), default=0.0)
        daily = {target.id for target in used if self._needs_daily(target, now, began_s)}
        current = self._current - daily
        targets = [target for target in used if target.id not in current]
        revoked = self._has_revocation and began_s >= self._revocation_s
        is_due = daily or self._has_new_key or revoked or began_s >= self._next_s
        if cluster is None or not targets or not is_due:
            return
        self._has_new_key = self._has_revocation = False
        if revoked:
            usual_s = max(INTERVAL_S, *(target.control_plane_interval_s for target in used))
            earliest_s = began_s - (REVOCATION_BURST - 1) * usual_s
            self._revocation_s = max(self._revocation_s, earliest_s) + usual_s
        self._daily_again_s |= dict.fromkeys(daily, began_s + RETRY_S)
        # Before the records are read, so that a change during the backup causes another one.
        self._current |= {target.id for target in targets}
        keys = last_key_number(RecordView(state))
        try:
            files = await self._files(cluster, now)
        except NovacronError as error:
            self._current -= {target.id for target in targets}
            least_s = INTERVAL_FACTOR * (clock.boottime_s() - began_s)
            if not isinstance(error, PayloadTooLarge):
                # Waiting for etcd is no work, and a part of a backup is less work than all of it.
                intervals_s = (target.control_plane_interval_s for target in used)
                least_s = min(least_s, max(INTERVAL_S, *intervals_s))
            self._next_s = began_s + least_s
            raise
        interval_s = max(INTERVAL_S, math.ceil(INTERVAL_FACTOR * (clock.boottime_s() - began_s)))
        self._next_s = began_s + interval_s
        # At once, so that a target that hangs delays no other.
        async with asyncio.TaskGroup() as tasks:
            for target in targets:
                made = RecordOwnBackup(
                    target_id=target.id,
                    at=now,
                    keys=keys,
                    is_daily=target.id in daily,
                    interval_s=interval_s,
                )
                tasks.create_task(self._store(target, files, made))

    def _needs_daily(self, target: BackupTarget, now: datetime, now_s: float) -> bool:
        return (
            (target.control_plane_at is None or abs(now - target.control_plane_at) >= PERIOD)
            and now_s >= self._daily_again_s.get(target.id, now_s)
            and self._term.applier.trusts_clock(now)
        )

    async def _files(self, cluster: Cluster, now: datetime) -> dict[str, bytes]:
        files = {CONTROL_PLANE: await self._packed(cluster, now)}
        if self._source.keys_file is not None:
            try:
                files[KEYS] = await self._term.offload(self._source.keys_file.read_bytes)
            except OSError as error:
                log.error("the CAs' keys are not backed up: [backups] keys_file: %s", error)
        return files

    async def _packed(self, cluster: Cluster, now: datetime) -> bytes:
        packer = zlib.compressobj(wbits=_GZIP)
        packed = bytearray()
        async with aclosing(self._source.take(cluster, now)) as pieces:
            async for piece in pieces:
                packed += await self._term.offload(partial(packer.compress, piece))
                if len(packed) > FILE_BYTES_MAX:
                    raise PayloadTooLarge(
                        "the control plane's backup is too large for backup targets: create it "
                        "with `novacron cluster backup`"
                    )
        return bytes(packed + packer.flush())

    async def _store(
        self, target: BackupTarget, files: dict[str, bytes], made: RecordOwnBackup
    ) -> None:
        vault = self._term.state.find(Vault, target.vault)
        if vault is None:
            return
        try:
            for kind, data in files.items():
                holds = self._term.applier.holds(self._term.clock.now())
                keep, retention = retention_of(target, holds, made.at, is_daily=made.is_daily)
                request = KeepFile(
                    target=target.id,
                    kind=kind if made.is_daily else kind + RECENT,
                    name=f"{made.at:{_TIME}}.{_SUFFIXES[kind]}",
                    data=data,
                    keep=keep,
                    retention=retention,
                )
                await self._term.vaults(vault, request, KEEP_LIMIT_S)
            await self._term.applier.submit(made)
        except NovacronError as error:
            self._current.discard(target.id)
            log.warning("the control plane is not backed up to %s: %s", target.name, error)


def retention_of(
    target: BackupTarget, holds: Sequence[Hold], now: datetime, *, is_daily: bool
) -> tuple[int, FileRetention | None]:
    """Return ``keep`` and ``retention`` of a ``KeepFile``.

    Files from before an unconfirmed restore stay, and so do those from before a recent adoption:
    they may be better than what this control plane has. A vault of 0.7 then deletes nothing.
    """
    if any(hold.cause is HoldCause.CLOCK for hold in holds):
        return KEEP_ALL, None
    days = DAYS_RETAINED if is_daily else 0
    starts = [hold.since for hold in holds]
    if now - target.created_at < ADOPTED_FOR:
        starts.append(target.created_at)
    if starts:
        return KEEP_ALL, FileRetention(days=days, first_name=f"{max(starts):{_TIME}}")
    return max(days, 1), FileRetention(days=days)


def _wait_s(target: BackupTarget, now: datetime) -> float:
    """Return the rest of the interval that an earlier leader has begun."""
    if target.control_plane_newest_at is None:
        return 0.0
    passed_s = abs(now - target.control_plane_newest_at).total_seconds()
    return target.control_plane_interval_s - passed_s


def _place(key: Record | None) -> str | None:
    """Return where a tenant's key is unwrapped; empty for the control plane itself."""
    if not isinstance(key, TenantKey):
        return None
    return "" if key.server is None else key.server.url
