"""Backups that never end leave nothing in their target, and take nothing from others."""

from __future__ import annotations

import os
import random
import shutil
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from shared.messages.vault import Accepted, EndJob, OfferDisks, SaveDisks, Stage
from tests.vault.disks import (
    MIB,
    are_equal,
    fetched,
    make_disk,
    mark_changes,
    opened,
    throttled,
    write,
)
from tests.vault.saving import DISK_MIB, TARGET, order, save
from tests.vault.vault_process import VaultProcess

PASSED_MIB = 24
FREE_LIMIT_S = 60.0


@pytest.fixture(scope="module")
def disk(directory: Path) -> Path:
    """Return a disk with 32 MiB of random data."""
    made = make_disk(directory / "vda.qcow2", DISK_MIB)
    noise = directory / "noise"
    noise.write_bytes(random.Random(3).randbytes(32 * MIB))
    write(made, (0, 0, 32 * 1024), source=noise)
    return made


def used_mib(repository: Path) -> float:
    return sum(path.stat().st_size for path in repository.rglob("*") if path.is_file()) / MIB


def await_(is_so: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + FREE_LIMIT_S
    while not is_so():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


def stall(
    vault: VaultProcess, disk: Path, request: SaveDisks, repository: Path, end: Callable[[], None]
) -> None:
    """Begin a backup, and call ``end`` when a part of its data is in the target."""
    before = used_mib(repository)
    token = vault.until(request, Stage.WAITING).tokens["vda"]
    with (
        opened(disk, "vda") as connection,
        throttled(connection, PASSED_MIB * MIB, cut=False) as stalled,
    ):
        relay = vault.relay(stalled, token)
        await_(lambda: used_mib(repository) > before + PASSED_MIB / 2)
        end()
        relay.join()


def test_a_cancelled_first_backup_leaves_nothing(
    vault: VaultProcess, directory: Path, disk: Path
) -> None:
    repository = directory / "backups" / "vm-1"

    def cancel() -> None:
        vault.call(EndJob(work="backup-1"), Accepted)

    stall(vault, disk, order("backup-1", "vda"), repository, cancel)
    await_(lambda: not repository.exists())


@pytest.mark.parametrize("how", ["cancelled", "killed", "upgraded"])
def test_only_the_data_of_the_unfinished_backup_goes(
    vault: VaultProcess, directory: Path, disk: Path, how: str
) -> None:
    vm = f"vm-{how}"
    repository = directory / "backups" / vm
    small = make_disk(directory / f"{how}.qcow2", DISK_MIB)
    write(small, (5, 0, 1024))
    mark_changes(small)
    save(vault, order("backup-1", "vda", vm=vm), small)
    offer = OfferDisks(target=TARGET, vm=vm, backup="backup-1", work=f"op-{how}", disks=("vda",))
    token = vault.until(offer, Stage.WAITING).tokens["vda"]

    def end() -> None:
        if how == "cancelled":
            vault.call(EndJob(work="backup-2"), Accepted)
            return
        vault.stop(signal.SIGKILL)
        if how == "upgraded":  # from a release that made no marks
            shutil.rmtree(vault.state_dir / "borg" / "unfinished")
            os.utime(repository / "data" / "0", (0, 0))
        vault.start()

    stall(vault, disk, order("backup-2", "vda", vm=vm), repository, end)
    await_(lambda: used_mib(repository) < 1)
    # A node has read from there all the time.
    assert are_equal(fetched(vault, directory, "vda", token), small)
    vault.call(EndJob(work=f"op-{how}"), Accepted)
    vault.call(EndJob(work="backup-2"), Accepted)
    save(vault, order("backup-3", "vda", vm=vm, base="backup-1"), small)
