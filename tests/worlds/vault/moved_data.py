"""Shares the fixtures of ``tests/vault/test_moved_data.py``."""

from __future__ import annotations

import random
from pathlib import Path

import msgspec

from tests.vault.disks import MIB, make_disk, mark_changes, write
from tests.vault.saving import DISK_MIB, TARGET, order, save
from tests.vault.vault_process import VaultProcess


def back_up(vault: VaultProcess, directory: Path, vm: str) -> Path:
    """Return a disk with three backups: the last one has data that the second one has brought."""
    disk = make_disk(directory / f"{vm}.qcow2", DISK_MIB)
    noise = random.Random(vm)
    for number, (at_mib, length_mib) in enumerate(((0, 16), (40, 16), (40, 8)), start=1):
        (directory / "noise").write_bytes(noise.randbytes(length_mib * MIB))
        place = (0, at_mib * 1024, length_mib * 1024)
        write(disk, place, source=directory / "noise")
        base = f"backup-{number - 1}" if number > 1 else ""
        save(vault, order(f"backup-{number}", "vda", base=base, vm=vm), disk)
        mark_changes(disk)
    return disk


def passphrase(vault: VaultProcess) -> str:
    known = msgspec.json.decode((vault.state_dir / "targets" / f"{TARGET}.json").read_bytes())
    return str(known["passphrase"])
