"""Backups can be deleted in a target that has no room left."""

from __future__ import annotations

import os
import random
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from shared.errors import DiskFull
from shared.messages.vault import (
    Accepted,
    BackupsDeleted,
    DeleteBackups,
    EndJob,
    ForgetTarget,
    MakeTarget,
    Stage,
    TargetMade,
    VerifyBackup,
)
from tests.vault.disks import MIB, are_equal, make_disk, mark_changes, opened, write
from tests.vault.saving import DISK_MIB, VM, order, restored, save
from tests.vault.vault_process import VaultProcess

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="mounts a small file system")

TARGET = "target-small"
FREE_LIMIT_S = 20.0


@pytest.fixture
def place(vault: VaultProcess, directory: Path) -> Iterator[Path]:
    """Mount a file system of 64 MiB as a target."""
    made = directory / "small"
    made.mkdir(exist_ok=True)
    subprocess.run(("mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", made), check=True)
    try:
        vault.call(MakeTarget(target=TARGET, url=str(made)), TargetMade)
        yield made
        vault.call(ForgetTarget(target=TARGET), Accepted)
    finally:
        subprocess.run(("umount", "--lazy", made), check=True)


def free_mib(place: Path) -> float:
    found = os.statvfs(place)
    return found.f_bavail * found.f_frsize / MIB


def test_backups_can_be_deleted_in_a_full_target(
    vault: VaultProcess, directory: Path, place: Path
) -> None:
    disk, noise = make_disk(directory / "vda.qcow2", DISK_MIB), random.Random(4)
    # In MiB: what is new in each backup. The last one shares 2 MiB with each of the others.
    for number, changed in enumerate((range(16), range(14), range(2, 14)), 1):
        (directory / "noise").write_bytes(noise.randbytes(len(changed) * MIB))
        place_kib = (0, changed.start * 1024, len(changed) * 1024)
        write(disk, place_kib, source=directory / "noise")
        before = f"backup-{number - 1}" if number > 1 else ""
        save(vault, order(f"backup-{number}", "vda", base=before, target=TARGET), disk)
        mark_changes(disk)
    with (place / "filler").open("wb") as filler:
        while free_mib(place) > 0:
            filler.write(bytes(4096))
            filler.flush()

    deletion = DeleteBackups(target=TARGET, vm=VM, backups=("backup-1", "backup-2"))
    assert vault.call(deletion, BackupsDeleted).kept == {}
    deadline_s = time.monotonic() + FREE_LIMIT_S
    while free_mib(place) < 20:
        assert time.monotonic() < deadline_s
        time.sleep(0.05)
    check = VerifyBackup(target=TARGET, vm=VM, backup="backup-3", work="verify-1")
    assert vault.until(check, Stage.DONE, Stage.FAILED).problem is None
    vault.call(EndJob(work="verify-1"), Accepted)
    assert are_equal(restored(vault, directory, "backup-3", target=TARGET), disk)


def test_backup_leaves_the_last_free_space_to_others(
    vault: VaultProcess, directory: Path, place: Path
) -> None:
    disk = make_disk(directory / "vdc.qcow2", DISK_MIB)
    write(disk, (1, 0, 1024))
    save(vault, order("backup-1", "vda", target=TARGET), disk)
    # The next backup would fit, since it is the same.
    (place / "filler").write_bytes(bytes(int((free_mib(place) - 3) * MIB)))
    request = order("backup-2", "vda", target=TARGET)
    token = vault.until(request, Stage.WAITING).tokens["vda"]
    with opened(disk, "vda") as connection:
        vault.relay(connection, token).join()
    problem = vault.until(request, Stage.DONE, Stage.FAILED).problem
    assert problem is not None
    assert problem.detail.endswith("is full: free or add space")


def test_a_fault_says_how_much_room_a_deletion_lacks(
    vault: VaultProcess, directory: Path, place: Path
) -> None:
    disk = make_disk(directory / "vdb.qcow2", DISK_MIB)
    write(disk, (1, 0, 1024))
    save(vault, order("backup-1", "vda", target=TARGET), disk)
    (place / ".novacron-reserve").unlink(missing_ok=True)
    with (place / "filler").open("wb") as filler:
        while free_mib(place) > 0:
            filler.write(bytes(4096))
            filler.flush()
    deletion = DeleteBackups(target=TARGET, vm=VM, backups=("backup-1",))
    with pytest.raises(DiskFull, match=r"too full to delete backups: free 4\.\d+ MB more on its"):
        vault.call(deletion, BackupsDeleted)
