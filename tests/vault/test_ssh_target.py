"""A target on another machine, which has only ssh and borg."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TypeVar

import pytest

from shared.errors import Unavailable, ValidationFailed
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
    Stage,
    TargetAdopted,
    TargetMade,
    VaultRequest,
    VerifyBackup,
)
from shared.records.backups import BackupMode
from tests.vault.disks import are_equal, make_disk, mark_changes, write
from tests.vault.saving import DISK_MIB, VM, order, restored, save
from tests.vault.vault_process import VaultProcess

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="an sshd needs root"),
    pytest.mark.long,  # each of some thirty connections starts a shell and borg
]

A = TypeVar("A")

LIMIT_S = 60.0


@contextlib.contextmanager
def running_sshd(directory: Path) -> Iterator[int]:
    """Run an sshd of our own on the loopback, and yield its port."""
    Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    host_key = directory / "host-key"
    if not host_key.exists():
        words = ("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(host_key))
        subprocess.run(words, check=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port: int = free.getsockname()[1]
    options = {
        "HostKey": host_key,
        "AuthorizedKeysFile": directory / "authorized",
        "ListenAddress": "127.0.0.1",
        "PidFile": "none",
        "StrictModes": "no",
        "UsePAM": "no",
    }
    given = (word for key, value in options.items() for word in ("-o", f"{key}={value}"))
    command = ("/usr/sbin/sshd", "-D", "-e", "-f", "/dev/null", "-p", str(port), *given)
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            while True:
                with contextlib.suppress(ConnectionRefusedError):
                    socket.create_connection(("127.0.0.1", port)).close()
                    break
                assert process.poll() is None, "sshd has ended"
                time.sleep(0.02)
            yield port
        finally:
            process.terminate()


def allow(directory: Path, refusal: Exception) -> str:
    """Put the line that a fault asks for where the sshd reads it, and return it."""
    line = str(refusal).rpartition("on that host: ")[2]
    (directory / "authorized").write_text(f"{line}\n")
    return line


def test_a_host_with_ssh_and_borg_is_a_target(vault: VaultProcess, directory: Path) -> None:
    disk = make_disk(directory / "far.qcow2", DISK_MIB)
    write(disk, (1, 0, 3000))
    mark_changes(disk)
    with running_sshd(directory) as port:
        url = f"ssh://root@127.0.0.1:{port}{directory}/far/main"
        make = MakeTarget(target="target-far", url=url)
        with pytest.raises(ValidationFailed, match="Add this line") as refusal:
            ask(vault, make, TargetMade)
        line = allow(directory, refusal.value)
        command = f"borg serve --restrict-to-path {directory}/far/main"
        assert line.startswith(f'restrict,command="{command}" ssh-ed25519 ')

        passphrase = ask(vault, make, TargetMade).passphrase
        save(vault, order("backup-1", "vda", target="target-far"), disk)
        write(disk, (2, 40 * 1024, 64))
        second = order("backup-2", "vda", base="backup-1", target="target-far")
        assert save(vault, second, disk).mode is BackupMode.INCREMENTAL
        assert are_equal(restored(vault, directory, "backup-2", target="target-far"), disk)
        adopt = AdoptTarget(target="target-far", url=url, passphrase=passphrase)
        (series,) = ask(vault, adopt, TargetAdopted).series
        assert [backup.id for backup in series.backups] == ["backup-1", "backup-2"]

        beside = MakeTarget(target="target-2", url=url.replace("/main", "/other"))
        with pytest.raises(ValidationFailed, match=r"--restrict-to-path .*/far/other to"):
            ask(vault, beside, TargetMade)

    state = vault.until(order("backup-3", "vda", target="target-far"), Stage.FAILED)
    assert state.problem is not None
    assert "Connection refused" in state.problem.detail
    assert state.problem.retryable


@pytest.mark.parametrize("options", ["", " --append-only"])
def test_the_restricted_key_is_enough_for_all_that_a_vault_does(
    vault: VaultProcess, directory: Path, options: str
) -> None:
    name = f"strict{options.strip()}"
    target, place = f"target-{name}", directory / name
    first, second, third, last = (f"backup-{name}-{number}" for number in range(1, 5))
    disk = make_disk(directory / f"{name}.qcow2", DISK_MIB)
    write(disk, (1, 0, 3000))
    with running_sshd(directory) as port:
        make = MakeTarget(target=target, url=f"ssh://root@127.0.0.1:{port}{place}")
        (directory / "authorized").unlink(missing_ok=True)
        with pytest.raises(ValidationFailed) as refusal:
            ask(vault, make, TargetMade)
        line = allow(directory, refusal.value)
        (directory / "authorized").write_text(line.replace(str(place), f"{place}{options}"))
        ask(vault, make, TargetMade)
        keep = KeepFile(target=target, kind="picture", name="vm-1.png", data=b"PNG")
        ask(vault, keep, Accepted)
        read = ReadFile(target=target, kind="picture", name="vm-1.png")
        assert ask(vault, read, FileRead).data == b"PNG"

        for backup in (first, second):
            save(vault, order(backup, "vda", target=target), disk)
        begun = order(third, "vda", target=target)
        vault.until(begun, Stage.WAITING)
        vault.call(EndJob(work=third), Accepted)
        check = VerifyBackup(target=target, vm=VM, backup=second, work="verify-1")
        assert vault.until(check, Stage.DONE, Stage.FAILED).problem is None
        vault.call(EndJob(work="verify-1"), Accepted)

        for backup in (first, second):
            deletion = DeleteBackups(target=target, vm=VM, backups=(backup,))
            assert ask(vault, deletion, BackupsDeleted).kept == {}
        if not options:
            await_absence(place / VM)
        save(vault, order(last, "vda", target=target), disk)
        vault.call(ForgetTarget(target=target), Accepted)


def ask(vault: VaultProcess, request: VaultRequest, kind: type[A]) -> A:
    """Ask until there is an answer: a vault still works on what takes long behind ssh."""
    deadline_s = time.monotonic() + LIMIT_S
    while True:
        try:
            return vault.call(request, kind)
        except Unavailable:
            assert time.monotonic() < deadline_s
            time.sleep(0.2)


def await_absence(path: Path) -> None:
    deadline_s = time.monotonic() + LIMIT_S
    while path.exists():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)
