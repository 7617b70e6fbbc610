"""A cluster whose control plane backs itself up, on a clock that the test moves."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, cast

from msgspec.structs import replace

from controlplane.cluster_backup.take import take
from controlplane.commands.guard.holds import Hold, HoldCause, restore_hold
from controlplane.features.backups.reconcilers.own_backups import BackUpControlPlane, OwnBackup
from controlplane.ports.vaults import VaultCalls
from controlplane.store.applier import Applier
from shared.errors import NovacronError
from shared.messages.vault import KeepFile
from shared.records.backups import BackupTarget
from shared.records.cluster import Cluster
from shared.runtime.executor import inline
from tests.worlds.core.term_parts import term_parts
from tests.worlds.features.backup_world import world_with_vault


class OwnBackups:
    """``takes_s`` is how long the leader needs for a backup, or until its ``failure``.

    It stands in for the applier.
    """

    def __init__(self) -> None:
        self.world, self.vault = world_with_vault()
        self.submit = self.world.submit
        self.takes_s = 0.0
        self.failure: NovacronError | None = None
        self.doubts_clock = False
        self._loop: BackUpControlPlane | None = None
        self._changes = 0

    async def plan(self, *targets: str) -> None:
        """Create a plan with these targets, and a target without a plan."""
        for name in (*targets, "unused"):
            body = {"name": name, "vault": "cellar", "url": f"/backup/{name}"}
            await self.world.call("POST backup-targets", body)
        await self.world.call("POST backup-plans", {"name": "nightly", "targets": targets})

    def elect(self, keys_file: Path | None = None, vaults: VaultCalls | None = None) -> None:
        """Begin a new term."""
        world = self.world
        if self._loop is not None:
            world.state.unobserve(self._loop.note_change)
        parts = term_parts(
            applier=cast(Applier, self),
            state=world.state,
            vaults=vaults or self.vault,
            clock=world.clock,
            offload=inline,
        )
        self._loop = BackUpControlPlane(parts, OwnBackup(self._take, keys_file))
        world.state.observe(self._loop.note_change)

    async def run(self, minutes: int = 1) -> None:
        """Run a pass in each minute."""
        assert self._loop is not None
        for _ in range(minutes):
            await self._loop.reconcile()
            self.world.clock.at += timedelta(minutes=1)

    def change(self) -> None:
        self._changes += 1
        self.world.state.put(self.world.key(f"key-new{self._changes}"), self.world.state.revision)

    def set_cluster(self, **fields: Any) -> None:
        (stored,) = self.world.state.all_of(Cluster)
        self.world.state.put(replace(stored.record, **fields), stored.revision)

    def target(self, name: str = "used") -> BackupTarget:
        target = self.world.state.named(BackupTarget, name)
        assert target is not None
        return target

    def sent(self) -> list[KeepFile]:
        return [request for _, request in self.vault.asked if isinstance(request, KeepFile)]

    def kinds(self) -> list[str]:
        return [request.kind for request in self.sent()]

    def holds(self, now: datetime) -> list[Hold]:
        doubt = Hold(HoldCause.CLOCK, now) if self.doubts_clock else None
        return [hold for hold in (restore_hold(self.world.state.cluster()), doubt) if hold]

    def trusts_clock(self, now: datetime) -> bool:
        return not self.doubts_clock

    def _take(self, cluster: Cluster, at: datetime) -> AsyncGenerator[bytes]:
        self.world.clock.at += timedelta(seconds=self.takes_s)
        if self.failure is not None:
            raise self.failure
        return take(self.world.context.store, self.world.context.history, cluster, "0.8.0", at)
