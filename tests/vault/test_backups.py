"""Backups and restores through a real vault: what comes back is what went in, and as thin."""

from __future__ import annotations

import contextlib
import random
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from shared.errors import Unavailable
from shared.messages.vault import (
    Accepted,
    BackupsDeleted,
    DeleteBackups,
    EndJob,
    OfferDisks,
    ReadRecord,
    RecordRead,
    Stage,
    VerifyBackup,
)
from shared.records.backups import BackupMode
from shared.runtime.clock import SystemClock
from tests.vault.disks import (
    MIB,
    are_equal,
    fetched,
    make_disk,
    mark_changes,
    opened,
    throttled,
    used_bytes,
    write,
)
from tests.vault.saving import DISK_MIB, RECORD, TARGET, VM, order, restored, save
from tests.vault.vault_process import WORK_LIMIT_S, VaultProcess
from vault.engines import Engines
from vault.service import VaultService


@pytest.fixture(scope="module")
def disk(vault: VaultProcess, directory: Path) -> Path:
    """Return a disk with a first backup, and with marks of what changes from then on."""
    made = make_disk(directory / "vda.qcow2", DISK_MIB)
    write(made, (1, 0, 3000), (2, 40 * 1024, 2048))
    mark_changes(made)
    first = save(vault, order("backup-1", "vda"), made)
    assert (first.mode, first.read_bytes, first.plan) == (BackupMode.FULL, 5 * MIB, "plan-1")
    return made


def test_an_increment_comes_back_whole_and_thin(
    vault: VaultProcess, directory: Path, disk: Path
) -> None:
    write(disk, (3, 41 * 1024, 64), (4, 50 * 1024, 64))
    second = save(vault, order("backup-2", "vda", base="backup-1"), disk)

    assert (second.mode, second.read_bytes) == (BackupMode.INCREMENTAL, 2 * MIB)
    copy = restored(vault, directory, "backup-2")
    assert are_equal(copy, disk)
    assert used_bytes(copy) <= used_bytes(disk) + 2 * MIB
    record = ReadRecord(target=TARGET, vm=VM, backup="backup-2")
    assert vault.call(record, RecordRead).record == RECORD


def test_a_new_disk_is_read_as_a_whole_and_a_lost_mark_says_so(
    vault: VaultProcess, directory: Path, disk: Path
) -> None:
    data = make_disk(directory / "vdb.qcow2", DISK_MIB)
    write(data, (7, 5000, 1500))
    mark_changes(data)
    both = save(vault, order("backup-3", "vda", "vdb", base="backup-1"), disk, data)
    assert both.mode is BackupMode.INCREMENTAL
    assert both.why_full == "vdb: it is new"
    assert are_equal(restored(vault, directory, "backup-3", "vdb"), data)

    whole = save(vault, order("backup-4", "vda", base="backup-3"), disk, marked=False)
    assert whole.mode is BackupMode.FULL
    assert whole.why_full == "vda: the node has no dirty bitmap for it"
    assert whole.kept_bytes < MIB


def test_a_missing_base_is_told_before_anything_begins(vault: VaultProcess, disk: Path) -> None:
    state = vault.until(order("backup-5", "vda", base="backup-0"), Stage.DONE)
    assert state.base_missing
    assert state.tokens == {}
    assert save(vault, order("backup-5", "vda"), disk).mode is BackupMode.FULL


def test_a_cut_connection_costs_this_backup_only(
    vault: VaultProcess, directory: Path, disk: Path
) -> None:
    request = order("backup-6", "vda")
    state = vault.until(request, Stage.WAITING)
    with (
        opened(disk, "vda") as connection,
        throttled(connection, 2 * MIB, cut=True) as broken,
    ):
        vault.relay(broken, state.tokens["vda"]).join()
        state = vault.until(request, Stage.DONE, Stage.FAILED)
    assert state.problem is not None
    assert (state.problem.code, state.problem.retryable) == ("disconnected", True)
    vault.call(EndJob(work="backup-6"), Accepted)

    save(vault, order("backup-6", "vda"), disk)
    assert are_equal(restored(vault, directory, "backup-6"), disk)


def test_a_killed_vault_loses_the_backup_but_no_restore(
    vault: VaultProcess, directory: Path, disk: Path
) -> None:
    offer = OfferDisks(target=TARGET, vm=VM, backup="backup-1", work="restore-1", disks=("vda",))
    token = vault.until(offer, Stage.WAITING).tokens["vda"]
    request = order("backup-7", "vda")
    state = vault.until(request, Stage.WAITING)
    with (
        opened(disk, "vda") as connection,
        throttled(connection, 2 * MIB, cut=False) as stalled,
    ):
        relay = vault.relay(stalled, state.tokens["vda"])
        vault.until(request, Stage.WORKING)
        vault.stop(signal.SIGKILL)
        relay.join()
    vault.start()

    state = vault.until(request, Stage.DONE, Stage.FAILED)
    assert state.problem is not None
    assert "restarted" in state.problem.detail
    # Nobody has asked for the restore again, and its token still opens it.
    assert fetched(vault, directory, "vda", token).exists()
    vault.call(EndJob(work="restore-1"), Accepted)
    vault.call(EndJob(work="backup-7"), Accepted)
    save(vault, order("backup-7", "vda"), disk)
    assert are_equal(restored(vault, directory, "backup-7"), disk)


def test_damage_is_found_and_the_next_backup_repairs_it(
    vault: VaultProcess, directory: Path
) -> None:
    disk = make_disk(directory / "random.qcow2", DISK_MIB)
    noise = directory / "noise"
    noise.write_bytes(random.Random(1).randbytes(4 * MIB))
    write(disk, (0, 0, 4096), source=noise)
    vm = "vm-damaged"
    save(vault, order("backup-1", "vda", vm=vm), disk)
    check = VerifyBackup(target=TARGET, vm=vm, backup="backup-1", work="verify-1")
    assert vault.until(check, Stage.DONE, Stage.FAILED).stage is Stage.DONE

    damage_largest_file(directory / "backups" / vm)
    check = VerifyBackup(target=TARGET, vm=vm, backup="backup-1", work="verify-2")
    found = vault.until(check, Stage.DONE, Stage.FAILED).problem
    assert found is not None
    assert found.code == "backup_damaged"
    assert "vda.raw (1 parts)" in found.detail

    save(vault, order("backup-2", "vda", vm=vm), disk)
    check = VerifyBackup(target=TARGET, vm=vm, backup="backup-1", work="verify-3")
    assert vault.until(check, Stage.DONE, Stage.FAILED).stage is Stage.DONE


def test_damage_that_is_found_during_a_backup_is_repaired_by_the_next_one(
    vault: VaultProcess, directory: Path
) -> None:
    disk = make_disk(directory / "worn.qcow2", DISK_MIB)
    noise = directory / "more-noise"
    noise.write_bytes(random.Random(2).randbytes(4 * MIB))
    write(disk, (0, 0, 4096), source=noise)
    vm = "vm-worn"
    save(vault, order("backup-1", "vda", vm=vm), disk)
    begun = order("backup-2", "vda", vm=vm)
    state = vault.until(begun, Stage.WAITING)
    with opened(disk, "vda") as connection, throttled(connection, 0, cut=False) as stalled:
        relay = vault.relay(stalled, state.tokens["vda"])
        damage_largest_file(directory / "backups" / vm)
        check = VerifyBackup(target=TARGET, vm=vm, backup="backup-1", work="verify-4")
        assert vault.until(check, Stage.DONE, Stage.FAILED).problem is not None
    relay.join()
    vault.call(EndJob(work="backup-2"), Accepted)

    save(vault, order("backup-3", "vda", vm=vm), disk)
    check = VerifyBackup(target=TARGET, vm=vm, backup="backup-1", work="verify-5")
    assert vault.until(check, Stage.DONE, Stage.FAILED).stage is Stage.DONE


def test_a_repository_without_its_list_of_backups_keeps_its_data(
    vault: VaultProcess, directory: Path, disk: Path
) -> None:
    vm = "vm-copied"
    save(vault, order("backup-0", "vda", vm=vm), disk)
    repository = directory / "backups" / vm
    # A vault that was killed at the end of this repository's creation has left its mark.
    (vault.state_dir / "borg" / "created" / str(repository).replace("/", "%2F")).touch()
    save(vault, order("backup-1", "vda", vm=vm), disk)
    segments = sorted((repository / "data" / "0").iterdir(), key=lambda path: int(path.name))
    # As if it were just being copied back: the last files are not there yet.
    for path in (*segments[1:], *repository.glob("index.*"), *repository.glob("hints.*")):
        path.unlink()
    content = segments[0].read_bytes()

    problem = vault.until(order("backup-2", "vda", vm=vm), Stage.FAILED).problem
    assert problem is not None
    assert "has no manifest" in problem.detail
    assert segments[0].read_bytes() == content
    vault.call(EndJob(work="backup-2"), Accepted)


def test_a_backup_that_a_restore_reads_is_not_deleted(
    vault: VaultProcess, directory: Path, disk: Path
) -> None:
    vm = "vm-read"
    save(vault, order("backup-1", "vda", vm=vm), disk)
    offer = OfferDisks(target=TARGET, vm=vm, backup="backup-1", work="restore-9", disks=("vda",))
    vault.until(offer, Stage.WAITING)
    deletion = DeleteBackups(target=TARGET, vm=vm, backups=("backup-1",))
    assert list(vault.call(deletion, BackupsDeleted).kept) == ["backup-1"]

    vault.call(EndJob(work="restore-9"), Accepted)
    assert vault.call(deletion, BackupsDeleted).deleted == ("backup-1",)
    # What a killed process has left of a deleted repository is in nobody's way.
    (directory / "backups" / f".deleted-{vm}" / "data").mkdir(parents=True)
    assert save(vault, order("backup-2", "vda", vm=vm), disk).mode is BackupMode.FULL


def damage_largest_file(repository: Path) -> None:
    segments = (repository / "data" / "0").iterdir()
    with max(segments, key=lambda path: path.stat().st_size).open("r+b") as file:
        file.seek(2 * MIB)
        file.write(b"damaged")


def test_deleting_frees_space_and_leaves_the_others(
    vault: VaultProcess, directory: Path, disk: Path
) -> None:
    request = order("backup-8", "vda")
    vault.until(request, Stage.WAITING)
    deletion = DeleteBackups(target=TARGET, vm=VM, backups=("backup-1", "backup-0"))
    with pytest.raises(Unavailable, match="is in progress"):
        vault.call(deletion, BackupsDeleted)
    vault.call(EndJob(work="backup-8"), Accepted)

    gone = vault.call(deletion, BackupsDeleted)
    assert set(gone.deleted) == {"backup-1", "backup-0"}
    assert are_equal(restored(vault, directory, "backup-7"), disk)


def test_nothing_is_deleted_in_favour_of_an_absent_backup(vault: VaultProcess, disk: Path) -> None:
    vm = "vm-pruned"
    save(vault, order("backup-1", "vda", vm=vm), disk)
    pruning = DeleteBackups(target=TARGET, vm=vm, backups=("backup-1",), relies_on=("backup-2",))
    assert vault.call(pruning, BackupsDeleted) == BackupsDeleted(absent=("backup-2",))
    assert vault.call(ReadRecord(target=TARGET, vm=vm, backup="backup-1"), RecordRead).record


@pytest.fixture
def impatient(
    vault: VaultProcess, disk: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[VaultService]:
    """Return a vault in this process, for which every deletion takes longer than a call."""
    monkeypatch.setattr("vault.service.ANSWER_LIMIT_S", 0.0)
    save(vault, order("backup-1", "vda", vm="vm-slow"), disk)
    vault.stop()
    engines = Engines(vault.state_dir / "borg", "impatient")
    yield VaultService(engines, vault.state_dir, 0.0, SystemClock())
    engines.stop()
    vault.start()


def test_a_repeated_deletion_gets_the_result_of_a_slow_one(impatient: VaultService) -> None:
    deletion = DeleteBackups(target=TARGET, vm="vm-slow", backups=("backup-1",))
    with pytest.raises(Unavailable, match="still processing"):
        impatient.answer(deletion)
    pruning = DeleteBackups(target=TARGET, vm="vm-slow", backups=(), relies_on=("backup-1",))
    with pytest.raises(Unavailable, match="still deleting backup-1"):
        impatient.answer(pruning)

    answer, deadline_s = None, time.monotonic() + WORK_LIMIT_S
    while answer is None and time.monotonic() < deadline_s:
        time.sleep(0.05)
        with contextlib.suppress(Unavailable):
            answer = impatient.answer(deletion)
    assert answer == BackupsDeleted(deleted=("backup-1",))


def test_no_engine_outlives_the_stop_of_its_vault(tmp_path: Path) -> None:
    engines, children = Engines(tmp_path / "borg", "stopping"), set(psutil.Process().children())
    engines.stop()

    with pytest.raises(Unavailable, match="is stopping"):
        engines.ask({"do": "free", "url": str(tmp_path), "passphrase": "", "vm": "vm-1"})

    assert set(psutil.Process().children()) <= children
