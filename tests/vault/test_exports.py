"""A replica reads offered backups from a real vault, as it does for an export."""

from __future__ import annotations

import asyncio
import os
import random
import socket
import threading
from collections.abc import AsyncGenerator, Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from controlplane.features.exports import tls_disks
from shared.disk_stream.frames import Decoder, Disk, encode
from shared.disk_stream.qcow2 import Qcow2Writer
from shared.errors import Disconnected
from shared.messages.vault import Accepted, EndJob, OfferDisks, Stage, VaultJobState
from shared.records.backups import BackupMode, Vault
from shared.transport.tls import ProcessRole
from tests.vault.disks import MIB, are_equal, make_disk, mark_changes, qemu, write
from tests.vault.saving import DISK_MIB, TARGET, VM, damage, order, save
from tests.vault.vault_process import NAME, VaultProcess
from tests.worlds.agent.relay_world import CELL, Certificates
from tests.worlds.core.world import BORN
from vault.jobs import EXPORT_UNUSED_LIMIT_S, Jobs

OFFER = OfferDisks(
    target=TARGET, vm=VM, backup="backup-2", work="export-1", disks=("vda",), for_export=True
)


class Replica:
    """Only the CA for enrolled machines knows the vault's certificate."""

    def __init__(self, vault: VaultProcess, certificates: Certificates) -> None:
        own = certificates.issue("r1", role=ProcessRole.REPLICA)
        files = own._replace(ca=certificates.issue("r1", authority="replicas").ca)
        self._disks = tls_disks.TlsVaultDisks(CELL, files, Path(own.ca).read_bytes())
        self._vault = Vault(id="vault-1", name=NAME, created_at=BORN, address=vault.place.address)

    def frames(self, token: str) -> AsyncGenerator[bytes]:
        return encode(("vda",), lambda disk: self._disks.open_disk(self._vault, disk, token))

    async def export(self, token: str, path: Path) -> Path:
        decoder = Decoder()
        with path.open("wb") as file:
            async for frame in self.frames(token):
                for part in decoder.feed(frame):
                    if isinstance(part, Disk):
                        writer = Qcow2Writer(
                            lambda at, data: os.pwrite(file.fileno(), data, at), part.size
                        )
                    else:
                        writer.add(*part)
            decoder.check_complete()
            writer.finish()
        return path


@pytest.fixture(scope="module")
def replica(vault: VaultProcess, certificates: Certificates) -> Replica:
    return Replica(vault, certificates)


@pytest.fixture(scope="module")
def disk(vault: VaultProcess, directory: Path) -> Path:
    """Return a disk of which ``backup-2`` is an incremental backup."""
    made, noise = make_disk(directory / "vda.qcow2", DISK_MIB), directory / "noise"
    noise.write_bytes(random.Random(1).randbytes(4 * MIB))
    write(made, (0, 0, 4096), source=noise)
    mark_changes(made)
    save(vault, order("backup-1", "vda"), made)
    write(made, (7, 3000, 100), (9, DISK_MIB * 1024 - 1, 1))
    second = save(vault, order("backup-2", "vda", base="backup-1"), made)
    assert second.mode is BackupMode.INCREMENTAL
    return made


@pytest.fixture
def token(vault: VaultProcess, disk: Path) -> Iterator[str]:
    state = vault.until(OFFER, Stage.WAITING)
    assert state.admits_replicas
    yield state.tokens["vda"]
    vault.call(EndJob(work=OFFER.work), Accepted)


def assert_threads_end() -> None:
    for thread in threading.enumerate():
        if thread.name.startswith(("vault-relay", "nbd")):
            thread.join(30)
            assert not thread.is_alive(), thread.name


async def test_incremental_backup_is_exported_whole_and_holes_are_not_read(
    vault: VaultProcess, replica: Replica, disk: Path, token: str, tmp_path: Path
) -> None:
    copy = await replica.export(token, tmp_path / "copy.qcow2")
    qemu("qemu-img", "check", copy)
    assert are_equal(copy, disk)
    assert 4 * MIB <= vault.until(OFFER, Stage.WORKING).bytes_done <= DISK_MIB * MIB // 4
    assert_threads_end()


async def test_each_role_is_admitted_only_to_its_own_jobs(
    vault: VaultProcess, replica: Replica, token: str
) -> None:
    saving = order("backup-3", "vda")
    restoring = replace(OFFER, work="restore-1", for_export=False)
    for request, work in ((saving, saving.backup), (restoring, restoring.work)):
        tokens = vault.until(request, Stage.WAITING).tokens
        with pytest.raises(Disconnected, match="closed the connection"):
            await anext(replica.frames(tokens["vda"]))
        assert vault.call(request, VaultJobState).tokens == tokens, "it is not used up"
        vault.call(EndJob(work=work), Accepted)
    with socket.socket() as local, pytest.raises(ConnectionError):
        vault.relay(local, token)


@pytest.mark.long
async def test_read_from_a_hanging_vault_times_out(
    vault: VaultProcess, replica: Replica, token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_disks, "STALL_LIMIT_S", 1.0)
    monkeypatch.setattr(tls_disks, "LINGER_LIMIT_S", 0.1)
    frames = replica.frames(token)
    await anext(frames)
    with vault.stopped():
        with pytest.raises(Disconnected, match="timed out"):
            await drain(frames)
        assert_threads_end()


@pytest.mark.long
async def test_cancelled_read_leaves_no_thread_although_the_vault_hangs(
    vault: VaultProcess, replica: Replica, token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_disks, "LINGER_LIMIT_S", 0.1)
    frames = replica.frames(token)
    await anext(frames)
    with vault.stopped():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(drain(frames), 0.1)
        assert_threads_end()


async def test_damaged_data_fails_the_read(
    vault: VaultProcess, replica: Replica, directory: Path, token: str
) -> None:
    damage(directory / "backups" / VM)
    with pytest.raises(Disconnected, match="Input/output error"):
        await drain(replica.frames(token))
    problem = vault.call(OFFER, VaultJobState).problem
    assert problem is not None
    assert problem.detail.startswith("disk vda is damaged at 1 MiB in backup backup-2: restore ")


@pytest.mark.parametrize("offer", [OFFER, replace(OFFER, for_export=False, expires=True)])
def test_forgotten_export_or_helper_releases_its_backup_but_a_restore_does_not(
    tmp_path: Path, offer: OfferDisks
) -> None:
    clock, engines = Mock(), Mock()
    engines.start.side_effect = lambda order, report: report({"event": "ready"}) or Mock()
    jobs = Jobs(engines, tmp_path, clock, Mock())
    clock.boottime_s.return_value = 0.0
    jobs.poll("restore-1", replace(OFFER, backup="backup-1", for_export=False))
    jobs.poll(offer.work, offer)
    clock.boottime_s.return_value = EXPORT_UNUSED_LIMIT_S
    jobs.poll(offer.work, offer)
    for periods, held in ((2, {"backup-1", "backup-2"}), (2.1, {"backup-1"})):
        clock.boottime_s.return_value = periods * EXPORT_UNUSED_LIMIT_S
        jobs.clean_up()
        assert jobs.read_now(TARGET, VM) == held


async def drain(frames: AsyncGenerator[bytes]) -> None:
    async for _ in frames:
        pass
