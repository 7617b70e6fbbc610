"""A target is adopted while somebody still copies it to its new place."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

import pytest

from shared.errors import ValidationFailed
from shared.messages.vault import AdoptTarget, Stage, TargetAdopted, VerifyBackup
from tests.vault.saving import order, save
from tests.vault.vault_process import VaultProcess
from tests.worlds.vault.moved_data import back_up, passphrase
from vault.engine import unfinished

pytestmark = pytest.mark.long

# The vault frees what it takes for leftovers within this time.
LOOKED_S = 25.0


def test_a_copy_under_way_loses_nothing(vault: VaultProcess, directory: Path) -> None:
    disk = back_up(vault, directory, "vm-1")
    copy, late = directory / "copied", directory / "late"
    shutil.copytree(directory / "backups", copy)
    adopt = AdoptTarget(target="target-9", url=str(copy), passphrase=passphrase(vault))
    vault.call(adopt, TargetAdopted)
    save(vault, order("backup-4", "vda", target="target-9"), disk)

    # Its disk fails during a backup, and another one gets the files, of which some are missing yet.
    data = copy / "vm-1" / "data" / "0"
    *there, last = sorted(data.iterdir(), key=lambda path: int(path.name))
    late.mkdir()
    for path in (last, *(copy / "vm-1").glob("i*.*"), *(copy / "vm-1").glob("hints.*")):
        shutil.move(path, late)
    unfinished.mark(vault.state_dir / "borg", unfinished.Unfinished(str(copy), "vm-1"))
    with pytest.raises(ValidationFailed, match="is incomplete"):
        vault.call(adopt, TargetAdopted)
    time.sleep(LOOKED_S)
    assert set(data.iterdir()) >= set(there)

    shutil.move(late / last.name, data)
    check = VerifyBackup(target="target-9", vm="vm-1", backup="backup-4", work="verify-9")
    assert vault.until(check, Stage.DONE, Stage.FAILED).stage is Stage.DONE
