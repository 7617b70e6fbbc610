"""Has a vault copy the disks of an import, and compares the copy with its original."""

from __future__ import annotations

from pathlib import Path

from shared.messages.source_calls import CopyDisks
from shared.messages.vault import Accepted, EndJob, OfferDisks, Stage
from shared.records.backups import Backup
from tests.vault.disks import are_equal, fetched
from tests.vault.saving import TARGET
from tests.vault.vault_process import VaultProcess


def copy(vault: VaultProcess, request: CopyDisks) -> Backup:
    state = vault.until(request, Stage.DONE, Stage.FAILED)
    assert state.backup is not None, state.problem
    assert state.bytes_done == state.bytes_total == sum(each.size_bytes for each in request.disks)
    return state.backup


def failure(vault: VaultProcess, request: CopyDisks) -> str:
    problem = vault.until(request, Stage.DONE, Stage.FAILED).problem
    assert problem is not None
    return f"{problem.code}: {problem.detail}"


def is_copy_of(vault: VaultProcess, directory: Path, request: CopyDisks, disk: Path) -> bool:
    work = f"restore-{request.backup}"
    offer = OfferDisks(
        target=TARGET, vm=request.vm, backup=request.backup, work=work, disks=("root",)
    )
    path = fetched(vault, directory, "root", vault.until(offer, Stage.WAITING).tokens["root"])
    vault.call(EndJob(work=work), Accepted)
    return are_equal(path, disk)
