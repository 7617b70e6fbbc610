"""Targets: made, adopted and refused, with their least age, their files and their problems."""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from shared.errors import NameTaken, NotFound, Unavailable, ValidationFailed
from shared.messages.vault import (
    Accepted,
    AdoptTarget,
    BackupsDeleted,
    DeleteBackups,
    EndJob,
    FileRead,
    ForgetTarget,
    KeepFile,
    MakeTarget,
    ReadFile,
    ReadStatus,
    SaveDisks,
    Stage,
    TargetAdopted,
    TargetMade,
    VaultJobState,
    VaultStatus,
)
from tests.vault.disks import MIB, make_disk, opened, write
from tests.vault.saving import DISK_MIB, TARGET, VM, order, restored, save
from tests.vault.vault_process import VaultProcess, running_vault
from tests.worlds.agent.relay_world import Certificates
from vault.target_files import KnownTarget, TargetFiles


def test_adopting_vault_deletes_no_young_backups_of_a_target(
    vault: VaultProcess, certificates: Certificates, directory: Path
) -> None:
    url = str(directory / "moved")
    passphrase = vault.call(MakeTarget(target="target-2", url=url), TargetMade).passphrase
    # The answer was lost, and with it the id.
    again = vault.call(MakeTarget(target="target-3", url=url), TargetMade)
    assert again.passphrase == passphrase
    disk = make_disk(directory / "moved.qcow2", DISK_MIB)
    write(disk, (1, 0, 1024))
    first = save(vault, order("backup-1", "vda", target="target-3"), disk)

    other = directory / "other"
    other.mkdir()
    with running_vault(other, certificates, min_age_days=7) as second:
        wrong = AdoptTarget(target="target-4", url=url, passphrase="guess")
        with pytest.raises(ValidationFailed, match="/passphrase"):
            second.call(wrong, TargetAdopted)
        right = AdoptTarget(target="target-4", url=url, passphrase=f"{passphrase}\n")
        (series,) = second.call(right, TargetAdopted).series
        assert (series.vm, series.vm_name, series.tenant) == (VM, "web-1", "tenant-1")
        assert series.backups == (first,)

        save(
            second, order("backup-2", "vda", base="backup-1", target="target-4"), disk, marked=False
        )
        deletion = DeleteBackups(target="target-4", vm=VM, backups=("backup-1",))
        answer = second.call(deletion, BackupsDeleted)
        assert answer.deleted == ()
        assert "nothing younger than 7 days" in answer.kept["backup-1"]


@pytest.mark.parametrize("lacks", ["last segment", "end of it", "index", "rest for good"])
def test_target_is_adopted_only_once_it_is_copied(
    vault: VaultProcess, directory: Path, lacks: str
) -> None:
    whole, copy = (directory / f"{name}-{lacks.replace(' ', '-')}" for name in ("whole", "copy"))
    made = vault.call(MakeTarget(target=whole.name, url=str(whole)), TargetMade)
    disk = make_disk(whole.with_suffix(".qcow2"), DISK_MIB)
    write(disk, (1, 0, 1024))
    saved = save(vault, order(f"backup-{whole.name}", "vda", target=whole.name), disk)
    shutil.copytree(whole, copy)
    last = max((copy / VM / "data" / "0").iterdir(), key=lambda path: int(path.name))
    if lacks == "end of it":
        os.truncate(last, last.stat().st_size - 1)
    else:
        (next((copy / VM).glob("index.*")) if lacks == "index" else last).unlink()
    adopt = AdoptTarget(target=copy.name, url=str(copy), passphrase=made.passphrase)

    for _ in range(2):  # The first attempt must not hide the gap.
        with pytest.raises(ValidationFailed, match=f"{VM} is incomplete"):
            vault.call(adopt, TargetAdopted)

    if lacks == "rest for good":
        home = {"BORG_BASE_DIR": str(directory / "borg-check")}
        check = ["borg", "check", "--repository-only", copy / VM]
        subprocess.run(check, env=os.environ | home, check=True)
        assert vault.call(adopt, TargetAdopted).series == ()
    else:
        shutil.copytree(whole, copy, dirs_exist_ok=True)
        (series,) = vault.call(adopt, TargetAdopted).series
        assert series.backups == (saved,)


def test_used_target_is_not_replaced_by_another_one(vault: VaultProcess, directory: Path) -> None:
    new, old, moved = (directory / name for name in ("new", "old", "new-moved"))
    own = vault.call(MakeTarget(target="target-new", url=str(new)), TargetMade).passphrase
    other = vault.call(MakeTarget(target="target-old", url=str(old)), TargetMade).passphrase
    vault.call(KeepFile(target="target-new", kind="picture", name="a.png", data=b"a"), Accepted)
    files = vault.state_dir / "targets"
    before = {path: path.read_bytes() for path in files.iterdir()}

    with pytest.raises(ValidationFailed, match="adopt it under another name"):
        vault.call(AdoptTarget(target="target-new", url=str(old), passphrase=other), TargetAdopted)

    assert {path: path.read_bytes() for path in files.iterdir()} == before
    new.rename(moved)
    vault.call(AdoptTarget(target="target-new", url=str(moved), passphrase=own), TargetAdopted)
    assert str(moved) in (files / "target-new.json").read_text()


def test_replaced_and_forgotten_passphrases_all_stay_in_files(tmp_path: Path) -> None:
    targets = TargetFiles(tmp_path)
    for target, passphrase in (("a", "first"), ("a", "second"), ("b", "third"), ("a", "fourth")):
        targets.put(KnownTarget(target=target, url="/backup", passphrase=passphrase))
    targets.change("a", is_used=True)
    targets.forget("a")

    retained = [json.loads(path.read_text())["passphrase"] for path in tmp_path.glob("*.forgotten")]
    assert sorted(retained) == ["first", "fourth", "second", "third"]
    assert TargetFiles(tmp_path).all() == ()


BAD_URLS = ("backups", "/", "ssh://-oProxyCommand=x/y", "ssh://name/{now}", "ftp://name/y")


@pytest.mark.parametrize("url", BAD_URLS)
def test_target_url_that_is_no_place_is_refused(vault: VaultProcess, url: str) -> None:
    with pytest.raises(ValidationFailed, match="neither a directory"):
        vault.call(MakeTarget(target="target-9", url=url), TargetMade)


def test_places_in_use_are_refused(vault: VaultProcess, directory: Path) -> None:
    (directory / "full").mkdir()
    (directory / "full" / "photos").mkdir()
    for url, reason in (
        (directory / "full", "is not empty: it has photos"),
        (directory / "backups" / "below", "overlaps"),
        (vault.state_dir / "below", "the vault's own files"),
        (directory / "missing" / "deep", "No such file"),
    ):
        with pytest.raises(ValidationFailed, match=reason):
            vault.call(MakeTarget(target="target-9", url=str(url)), TargetMade)
    status = vault.call(ReadStatus(), VaultStatus)
    assert "target-9" not in {each.target for each in status.targets}


def test_ids_never_leave_their_directory(vault: VaultProcess) -> None:
    for vm in ("../vm-1", "novacron", ""):
        request = SaveDisks(target=TARGET, vm=vm, backup="backup-1", sizes_bytes={"vda": 1})
        with pytest.raises(ValidationFailed, match="/vm"):
            vault.call(request, VaultJobState)


def test_files_are_kept_beside_the_backups(vault: VaultProcess) -> None:
    keep = KeepFile(target=TARGET, kind="picture", name="vm-1.png", data=b"\x89PNG" * 1000)
    vault.call(keep, Accepted)
    vault.call(keep, Accepted)
    with pytest.raises(NameTaken):
        vault.call(replace(keep, data=b"another"), Accepted)
    read = ReadFile(target=TARGET, kind="picture", name="vm-1.png")
    assert vault.call(read, FileRead).data == keep.data
    with pytest.raises(NotFound):
        vault.call(ReadFile(target=TARGET, kind="picture", name="vm-2.png"), FileRead)


def test_only_the_lock_of_a_dead_vault_is_broken(vault: VaultProcess, directory: Path) -> None:
    disk = make_disk(directory / "locked.qcow2", DISK_MIB)
    vm = "vm-locked"
    save(vault, order("backup-1", "vda", vm=vm), disk)
    lock = directory / "backups" / vm / "lock.exclusive"
    lock.mkdir()
    (lock / "novacron-0123456789abcdef.77-0").touch()
    state = vault.until(order("backup-2", "vda", vm=vm), Stage.FAILED)
    assert state.problem is not None
    assert "another program has locked" in state.problem.detail
    vault.call(EndJob(work="backup-2"), Accepted)

    # Its vault, on another machine, has given no sign of life for minutes.
    os.utime(lock, (time.time() - 300, time.time() - 300))
    save(vault, order("backup-2", "vda", vm=vm), disk)

    # With its last backup a VM leaves the target; that happens after the answer.
    everything = DeleteBackups(target=TARGET, vm=vm, backups=("backup-1", "backup-2"))
    assert vault.call(everything, BackupsDeleted).kept == {}
    deadline_s = time.monotonic() + 20
    while lock.parent.exists():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="mounts a small file system")
def test_a_full_target_keeps_its_backups(vault: VaultProcess, directory: Path) -> None:
    place = directory / "small"
    place.mkdir()
    subprocess.run(("mount", "-t", "tmpfs", "-o", "size=24m", "tmpfs", place), check=True)
    try:
        vault.call(MakeTarget(target="target-6", url=str(place)), TargetMade)
        disk = make_disk(directory / "small.qcow2", DISK_MIB)
        noise = directory / "noise"
        noise.write_bytes(random.Random(2).randbytes(40 * MIB))
        write(disk, (0, 0, 4096), source=noise)
        save(vault, order("backup-1", "vda", target="target-6"), disk)
        write(disk, (0, 0, 40 * 1024), source=noise)
        request = order("backup-2", "vda", target="target-6")
        token = vault.until(request, Stage.WAITING).tokens["vda"]
        with opened(disk, "vda") as connection:
            vault.relay(connection, token).join()
        problem = vault.until(request, Stage.DONE, Stage.FAILED).problem
        assert problem is not None
        assert (problem.code, "is full" in problem.detail) == ("disk_full", True)
        assert restored(vault, directory, "backup-1", target="target-6").exists()
        vault.call(ForgetTarget(target="target-6"), Accepted)
    finally:
        subprocess.run(("umount", "--lazy", place), check=True)


def test_an_unmounted_target_is_told_and_left_alone(vault: VaultProcess, directory: Path) -> None:
    url = directory / "mounted"
    vault.call(MakeTarget(target="target-5", url=str(url)), TargetMade)
    url.rename(directory / "elsewhere")
    url.mkdir()
    state = vault.until(order("backup-1", "vda", target="target-5"), Stage.FAILED)
    assert state.problem is not None
    assert "is its file system mounted?" in state.problem.detail
    assert list(url.iterdir()) == []

    vault.call(ForgetTarget(target="target-5"), Accepted)
    with pytest.raises((NotFound, Unavailable)):
        vault.call(order("backup-2", "vda", target="target-5"), VaultJobState)
    assert (vault.state_dir / "targets" / "target-5.forgotten").exists()
