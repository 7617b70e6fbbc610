"""Brings VMs into a simulated vault without nodes, as backups that are complete at once."""

from __future__ import annotations

from typing import Any

import msgspec

from controlplane.features.backups.simulated import SimulatedVaults
from shared.messages.vault import SaveDisks, VaultJobState
from shared.model import Vm
from shared.records.backups import ArchivedVm, BackupSeries, BackupTarget, Vault, series_id
from tests.worlds.core.world import BORN

VAULT = Vault(id="vault-1", name="cellar", created_at=BORN, address="192.0.2.9:8446")
TARGET = BackupTarget(
    id="backup-target-1", name="nightly", created_at=BORN, vault=VAULT.id, url="/backup"
)
Blocks = dict[int, int]


def archive(
    vaults: SimulatedVaults, vm: Vm, backup_id: str, contents: dict[str, Blocks], **more: Any
) -> BackupSeries:
    """Return the series of a VM's one backup, which has ``contents`` by disk."""
    vault = vaults.reached(VAULT.address)
    vault.targets[TARGET.id] = vault.urls[TARGET.id] = TARGET.url
    vault.passphrases[TARGET.url] = f"passphrase of {TARGET.url}"
    transfer_s, vault.transfer_s = vault.transfer_s, 0.0
    request = SaveDisks(
        target=TARGET.id,
        vm=vm.id,
        backup=backup_id,
        sizes_bytes={disk.name: disk.size_gib << 30 for disk in vm.spec.disks},
        record=msgspec.json.encode(ArchivedVm(vm=vm, **more)),
    )
    begun = vault.answer(request)
    assert isinstance(begun, VaultJobState)
    for disk, token in begun.tokens.items():
        vault.save(token, contents.get(disk, {}), None)
    done = vault.answer(request)
    assert isinstance(done, VaultJobState)
    assert done.backup is not None
    vault.transfer_s = transfer_s
    return BackupSeries(
        id=series_id(vm.id, TARGET.id),
        vm=vm.id,
        vm_name=vm.name,
        tenant=vm.tenant,
        target=TARGET.id,
        backups=(done.backup,),
    )
