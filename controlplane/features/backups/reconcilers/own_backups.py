"""Keeps a backup of the control plane in each backup target that a plan uses, once a day.

So whoever has a target and its passphrase has the cluster's records beside the VMs' disks. The CAs'
keys go along as a file that was encrypted elsewhere: neither replicas nor vaults can read it.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

from msgspec import Struct

from controlplane.features.backups.commands.own_backups import RecordOwnBackup
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import NovacronError, PayloadTooLarge, Unavailable
from shared.messages.vault import CALL_BYTES_MAX, KeepFile
from shared.records.backups import BackupPlan, BackupTarget, Vault
from shared.records.cluster import Cluster

log = logging.getLogger("controlplane.reconcilers.backup.own_backups")

PERIOD = timedelta(days=1)
# After a target could not take it; a whole backup is made for each attempt.
RETRY = timedelta(hours=1)
FILES_RETAINED = 30
CONTROL_PLANE, KEYS = "control-plane", "keys"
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


async def _nothing(cluster: Cluster, now: datetime) -> AsyncGenerator[bytes]:
    raise Unavailable("this replica does not back up the control plane")
    yield b""


NO_BACKUP = OwnBackup(_nothing)


class BackUpControlPlane:
    name = "own backups"
    period_s = 60.0

    def __init__(self, term: TermParts, source: OwnBackup) -> None:
        self._term = term
        self._source = source

        self._tried: dict[str, datetime] = {}

    async def reconcile(self) -> None:
        """Take one backup for all targets that need one. Raises PayloadTooLarge, Unavailable."""
        now, cluster = self._term.clock.now(), self._term.state.cluster()
        targets = self._due(now)
        if cluster is None or not targets:
            return
        self._tried |= {target.id: now for target in targets}
        files = {CONTROL_PLANE: await self._packed(cluster, now)}
        if self._source.keys_file is not None:
            try:
                files[KEYS] = await self._term.offload(self._source.keys_file.read_bytes)
            except OSError as error:
                log.error("the CAs' keys are not backed up: [backups] keys_file: %s", error)
        for target in targets:
            try:
                await self._keep(target, files, now)
            except NovacronError as error:
                log.warning("the control plane is not backed up to %s: %s", target.name, error)

    def _due(self, now: datetime) -> list[BackupTarget]:
        plans = (stored.record for stored in self._term.state.all_of(BackupPlan))
        used = {target for plan in plans if not plan.paused for target in plan.targets}
        targets = (stored.record for stored in self._term.state.all_of(BackupTarget))
        return [
            target
            for target in targets
            if target.id in used
            and (target.control_plane_at is None or now - target.control_plane_at >= PERIOD)
            and (target.id not in self._tried or now - self._tried[target.id] >= RETRY)
        ]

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

    async def _keep(self, target: BackupTarget, files: dict[str, bytes], now: datetime) -> None:
        vault = self._term.state.find(Vault, target.vault)
        if vault is None:
            return
        for kind, data in files.items():
            name = f"{now:%Y%m%dT%H%M%S}.{'novacron.gz' if kind == CONTROL_PLANE else 'cms'}"
            request = KeepFile(
                target=target.id, kind=kind, name=name, data=data, keep=FILES_RETAINED
            )
            await self._term.vaults(vault, request, KEEP_LIMIT_S)
        await self._term.applier.submit(RecordOwnBackup(target_id=target.id, at=now))
