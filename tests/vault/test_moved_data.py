"""Backups are read while other programs free space in their repository, which moves data."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from shared.messages.vault import (
    Accepted,
    BackupsDeleted,
    DeleteBackups,
    EndJob,
    OfferDisks,
    Stage,
)
from tests.source_tree import ROOT
from tests.vault.disks import MIB, are_equal, fetched, qemu
from tests.vault.saving import TARGET
from tests.vault.vault_process import VaultProcess
from tests.worlds.vault.moved_data import back_up, passphrase
from vault.engines import PYTHON

# Runs under Debian's Python. Somebody deletes a backup and frees its space as the check begins.
_CHECK = """
import json, os, subprocess, sys
from pathlib import Path
root, home, url, directory, vm, wanted, unwanted = sys.argv[1:]
sys.path.append(root)
from borg.logger import setup_logging
from vault.engine.settings import settings
setup_logging()
settings.home, settings.holder = Path(home), "novacron-test"
from vault.engine.repositories import Place
from vault.engine.verify import verify

def report(event):
    if event["event"] == "ready" and not done:
        done.append(True)
        repository = f"{directory}/{vm}"
        subprocess.run(("borg", "delete", f"{repository}::{unwanted}"), check=True)
        subprocess.run(("borg", "compact", repository), check=True)

done = []
print(json.dumps(verify(Place(url), vm, wanted, report)))
"""
# In place of ssh: runs here what it was to run on the host ``there``.
_SHELL = """#!/bin/sh
while [ "$1" != there ]; do shift; done
shift
exec "$@"
"""


def test_extraction_never_takes_moved_data_for_damage(vault: VaultProcess, directory: Path) -> None:
    disk = back_up(vault, directory, "vm-1")
    (directory / "words").write_text(passphrase(vault))
    secret = ("--passphrase-file", str(directory / "words"), "--allow-damaged")
    words = ("extract", str(directory / "backups"), "vm-1", *secret, "--output", "-")
    command = (sys.executable, "-m", "vault", *words)
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdout=pipe, stderr=pipe) as extraction:
        assert extraction.stdout is not None
        extraction.stdout.read(MIB)  # the vault goes on working meanwhile
        deletion = DeleteBackups(target=TARGET, vm="vm-1", backups=("backup-2",))
        assert vault.call(deletion, BackupsDeleted).deleted == ("backup-2",)
        await_end(directory / "backups" / "vm-1")
        _, errors = extraction.communicate()
    assert extraction.returncode == 1
    assert b"may have moved its data: try again" in errors

    again = subprocess.run(command, cwd=ROOT, capture_output=True, check=True)
    assert b"damaged" not in again.stderr
    (directory / "out.raw").write_bytes(again.stdout)
    qemu("qemu-img", "convert", "-O", "qcow2", directory / "out.raw", directory / "out.qcow2")
    assert are_equal(directory / "out.qcow2", disk)


def test_a_guest_finds_moved_data_after_it_connects_again(
    vault: VaultProcess, directory: Path
) -> None:
    disk = back_up(vault, directory, "vm-read")
    offer = OfferDisks(
        target=TARGET, vm="vm-read", backup="backup-3", work="restore-1", disks=("vda",)
    )
    token = vault.until(offer, Stage.WAITING).tokens["vda"]
    repository = str(directory / "backups" / "vm-read")
    env = {"BORG_PASSPHRASE": passphrase(vault), "BORG_BASE_DIR": str(directory / "person")}
    for words in (("delete", f"{repository}::backup-2"), ("compact", repository)):
        subprocess.run(("borg", *words), env=os.environ | env, check=True)
    with pytest.raises(subprocess.CalledProcessError):
        fetched(vault, directory, "vda", token)
    assert vault.until(offer, Stage.WAITING, Stage.WORKING).problem is None
    assert are_equal(fetched(vault, directory, "vda", token), disk)
    vault.call(EndJob(work="restore-1"), Accepted)


def await_end(repository: Path) -> None:
    """Wait until the vault has freed the space of deleted backups."""
    seen, now = None, used(repository)
    while seen != now:
        time.sleep(1)
        seen, now = now, used(repository)


def used(repository: Path) -> list[str]:
    return sorted(path.name for path in (repository / "data").rglob("*"))


@pytest.mark.parametrize("prefix", ["", "ssh://there"])
def test_a_check_finds_data_that_was_moved_meanwhile(
    vault: VaultProcess, directory: Path, prefix: str
) -> None:
    vm = "vm-far" if prefix else "vm-near"
    back_up(vault, directory, vm)
    shell = directory / "shell"
    shell.write_text(_SHELL)
    shell.chmod(0o700)
    home, targets = directory / f"home-{vm}", directory / "backups"
    home.mkdir()
    env = {
        "BORG_PASSPHRASE": passphrase(vault),
        "BORG_BASE_DIR": str(home),
        "BORG_RSH": str(shell),
        "BORG_UNKNOWN_UNENCRYPTED_REPO_ACCESS_IS_OK": "yes",
        "BORG_RELOCATED_REPO_ACCESS_IS_OK": "yes",
    }
    places = (str(ROOT), str(home), f"{prefix}{targets}", str(targets))
    command = (PYTHON, "-I", "-c", _CHECK, *places, vm, "backup-3", "backup-2")
    done = subprocess.run(command, env=os.environ | env, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    assert json.loads(done.stdout)["bytes"] > 24 * MIB
