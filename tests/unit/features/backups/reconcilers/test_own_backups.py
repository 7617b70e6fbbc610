"""The control plane's own backup in targets: once a day, with the CAs' keys, and where plans go."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from datetime import datetime, timedelta
from pathlib import Path
from typing import cast

import pytest

from controlplane.cluster_backup.file import BackupFile
from controlplane.cluster_backup.take import take
from controlplane.features.backups.reconcilers.own_backups import BackUpControlPlane, OwnBackup
from controlplane.store.applier import Applier
from shared.messages.vault import KeepFile
from shared.records.backups import BackupTarget
from shared.records.cluster import Cluster
from shared.runtime.executor import inline
from tests.worlds.api.world import World
from tests.worlds.core.term_parts import term_parts
from tests.worlds.features.backup_world import ScriptedVault, is_away, world_with_vault

SEALED = b"the CAs' keys, encrypted"


async def planned() -> tuple[World, ScriptedVault]:
    """Return a cluster with two targets, of which a plan uses one."""
    world, vault = world_with_vault()
    async with world.client() as client:
        for name in ("used", "unused"):
            body = {"name": name, "vault": "cellar", "url": f"/backup/{name}"}
            assert (await client.post("/api/v1/backup-targets", json=body)).status_code == 201
        body = {"name": "nightly", "targets": ["used"]}
        assert (await client.post("/api/v1/backup-plans", json=body)).status_code == 201
    return world, vault


def keeper(world: World, keys_file: Path | None = None) -> BackUpControlPlane:
    context = world.context

    def own(cluster: Cluster, at: datetime) -> AsyncGenerator[bytes]:
        return take(context.store, context.history, cluster, "0.5.0", at)

    source = OwnBackup(own, keys_file)
    applier = cast(Applier, world)
    return BackUpControlPlane(
        term_parts(
            applier=applier,
            state=world.state,
            vaults=context.vaults,
            clock=world.clock,
            offload=inline,
        ),
        source,
    )


def kept(vault: ScriptedVault) -> list[KeepFile]:
    return [request for _, request in vault.asked if isinstance(request, KeepFile)]


async def test_each_used_target_gets_one_a_day_that_can_be_restored(tmp_path: Path) -> None:
    world, vault = await planned()
    sealed = tmp_path / "keys.cms"
    sealed.write_bytes(SEALED)
    loop = keeper(world, sealed)
    for _ in range(2):
        await loop.reconcile()
    target = world.state.named(BackupTarget, "used")
    assert target is not None
    records, keys = kept(vault)
    assert (records.target, records.kind) == (target.id, "control-plane")
    assert (keys.target, keys.kind, keys.data) == (target.id, "keys", SEALED)
    file = tmp_path / records.name
    file.write_bytes(records.data)
    assert BackupFile(file).check().header.made_at == target.control_plane_at

    world.clock.at += timedelta(days=1)
    await loop.reconcile()
    assert len({each.name for each in kept(vault)}) == 4


async def test_a_vault_that_is_away_is_tried_again_after_an_hour() -> None:
    world, vault = await planned()
    loop = keeper(world)
    vault.refuses = is_away
    for _ in range(2):
        await loop.reconcile()
    assert len(kept(vault)) == 1
    world.clock.at += timedelta(hours=1)
    await loop.reconcile()
    assert len(kept(vault)) == 2


async def test_without_the_file_of_keys_the_records_are_backed_up(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    world, vault = await planned()
    await keeper(world, tmp_path / "missing.cms").reconcile()
    assert [each.kind for each in kept(vault)] == ["control-plane"]
    assert "missing.cms" in caplog.text
