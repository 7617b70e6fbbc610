"""The leader's loop stores the control plane's backups in a real vault, of either release."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from msgspec.structs import replace

from controlplane.cluster_backup.file import BackupFile
from controlplane.features.backups.reconcilers.archived_files import (
    BackUpAuditArchive,
    BackUpLedger,
)
from controlplane.features.backups.reconcilers.own_backups import KEEP_ALL
from controlplane.features.ledger.files import LedgerFolder
from controlplane.store import audit_archive
from controlplane.store.audit_archive import AuditArchive
from controlplane.store.history import History
from shared.errors import NotFound
from shared.messages.vault import (
    Accepted,
    FileRead,
    FileRetention,
    KeepFile,
    MakeTarget,
    TargetMade,
    VaultRequest,
)
from shared.parts.restores import Restored
from shared.records.backups import Vault
from shared.runtime.executor import inline
from tests import previous_release
from tests.vault import vault_process
from tests.vault.saving import TARGET
from tests.vault.vault_process import VaultProcess, running_vault
from tests.worlds.agent.relay_world import Certificates
from tests.worlds.commands.audit_chain import chain
from tests.worlds.core.term_parts import term_parts
from tests.worlds.features.ledger_world import LedgerWorld
from tests.worlds.features.own_backups import OwnBackups


@pytest.fixture
def place() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="ncv") as name:
        yield Path(name)


def borg(place: Path, passphrase: str, *words: str) -> bytes:
    home = {"HOME": str(place), "PATH": os.defpath, "BORG_PASSPHRASE": passphrase}
    return subprocess.check_output(("borg", *words), env=home, cwd=place)


@pytest.mark.parametrize("is_previous", [False, True], ids=["present", "previous"])
async def test_recent_backups_displace_no_daily_one_and_none_from_before_a_restore(
    place: Path, is_previous: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The vault has no minimum age, so it deletes whatever it is allowed to."""
    if is_previous:
        monkeypatch.setattr(vault_process, "ROOT", previous_release.unpack(place))
    it = OwnBackups()
    await it.plan("used")
    it.world.clock.at += timedelta(days=31)
    repository = place / "target" / "novacron"
    with running_vault(place, Certificates(place)) as vault:
        make = MakeTarget(target=it.target().id, url=str(repository.parent))
        passphrase = vault.call(make, TargetMade).passphrase

        async def call(_: Vault, request: VaultRequest, limit_s: float = 0) -> Accepted:
            return await asyncio.to_thread(vault.call, request, Accepted)

        async def back_up_change() -> str:
            it.change()
            await it.run(13)
            made_at = it.target().control_plane_newest_at
            return f"file.control-plane-recent.{made_at:%Y%m%dT%H%M%S}.novacron.gz"

        def files() -> list[str]:
            listed = json.loads(borg(place, passphrase, "list", "--json", str(repository)))
            return sorted(archive["name"] for archive in listed["archives"])

        it.elect(vaults=call)
        await it.run()
        daily = f"file.control-plane.{it.target().control_plane_at:%Y%m%dT%H%M%S}.novacron.gz"
        await back_up_change()
        good = await back_up_change()
        assert files() == [good, daily]

        now = it.world.clock.now()
        restored = Restored(backup_at=now, at=now, recovering=False, awaits_review=True)
        it.set_cluster(restored=restored)
        first, second = await back_up_change(), await back_up_change()
        assert files() == [good, *[first] * is_previous, second, daily]

        it.set_cluster(restored=replace(restored, awaits_review=False))
        newest = await back_up_change()
        assert files() == [newest, daily]

    # As the manual says.
    borg(place, passphrase, "extract", f"{repository}::{newest}")
    header = BackupFile(place / newest.split(".", 2)[2]).check().header
    assert header.made_at == it.target().control_plane_newest_at


def test_the_space_of_deleted_files_is_freed(vault: VaultProcess, directory: Path) -> None:
    size = 2**20
    for number in range(4):
        data, rule = os.urandom(size), FileRetention()
        request = KeepFile(target=TARGET, kind="a", name=f"{number}", data=data, retention=rule)
        vault.call(request, Accepted)
    segments = (directory / "backups" / "novacron" / "data").glob("*/*")
    assert size < sum(segment.stat().st_size for segment in segments) < 2 * size


def extract_as_in(page: str, place: Path, passphrase: str) -> None:
    text = (Path(__file__).parents[2] / "docs" / page).read_text()
    (script,) = (block for block in text.split("```") if block.startswith("\nborg list"))
    home = {"HOME": str(place), "PATH": os.defpath, "BORG_PASSPHRASE": passphrase}
    script = script.replace("/srv/backups/main", str(place / "target"))
    subprocess.check_call(("sh", "-c", script), env=home, cwd=place)


async def test_the_audit_archive_is_sent_once_and_comes_back_as_the_manual_says(
    place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit_archive, "RECORDS_MAX", 10)
    it, records, sent = OwnBackups(), chain(range(1, 22)), list[str]()
    await it.plan("used")
    archive = AuditArchive(place / "data" / "audit")
    with running_vault(place, Certificates(place)) as vault:
        make = MakeTarget(target=it.target().id, url=str(place / "target"))
        passphrase = vault.call(make, TargetMade).passphrase

        async def call(_: Vault, request: VaultRequest, limit_s: float = 0) -> object:
            if not isinstance(request, KeepFile):
                return await asyncio.to_thread(vault.call, request, FileRead)
            sent.append(request.kind[-2:])
            return await asyncio.to_thread(vault.call, request, Accepted)

        term = term_parts(applier=it, state=it.world.state, vaults=call, clock=it.world.clock)
        for count in (15, 21, 21):
            archive.add(records[:count])
            await BackUpAuditArchive(term, History(None, inline, archive)).reconcile()
    assert sent == ["01", "11", "11", "21"]

    await asyncio.to_thread(extract_as_in, "audit.md", place, passphrase)
    back = AuditArchive(place / "audit")
    assert [record for first in back.firsts() for record in back.read(first).records] == [*records]


@pytest.mark.parametrize(("lacks", "keep"), [(0, 1), (3, KEEP_ALL)])
async def test_an_audit_file_with_a_gap_displaces_no_other(place: Path, lacks, keep) -> None:
    it, archive, sent = OwnBackups(), AuditArchive(place / "audit"), list[int]()
    await it.plan("used")
    archive.add([record for record in chain(range(1, 6)) if record.seq != lacks])

    async def call(_: Vault, request: VaultRequest, limit_s: float = 0) -> None:
        if not isinstance(request, KeepFile):
            raise NotFound("the target has another version")
        sent.append(request.keep)

    term = term_parts(applier=it, state=it.world.state, vaults=call, clock=it.world.clock)
    await BackUpAuditArchive(term, History(None, inline, archive)).reconcile()
    assert sent == [keep]


async def test_the_ledger_comes_back_as_the_manual_says(place: Path) -> None:
    """The days are sent twice, the second time without a VM, as if they were closed again."""
    it, world, restored = OwnBackups(), LedgerWorld(), LedgerWorld()
    await it.plan("used")
    world.running()
    for cluster in (world, restored):
        await cluster.lead(cluster.a)
        cluster.go_to(42)
        await cluster.lead(cluster.a)
    assert world.a.files.files != restored.a.files.files
    with running_vault(place, Certificates(place)) as vault:
        make = MakeTarget(target=it.target().id, url=str(place / "target"))
        passphrase = vault.call(make, TargetMade).passphrase

        async def call(_: Vault, request: VaultRequest, limit_s: float = 0) -> object:
            answer = Accepted if isinstance(request, KeepFile) else FileRead
            return await asyncio.to_thread(vault.call, request, answer)

        term = term_parts(state=it.world.state, vaults=call)
        for cluster in (world, restored):
            await BackUpLedger(term, cluster.a.ledger).reconcile()

    await asyncio.to_thread(extract_as_in, "ledger.md", place, passphrase)
    back = LedgerFolder(place)
    assert len(back.days()) == 2
    assert {day: back.read(day) for day in back.days()} == world.a.files.files
