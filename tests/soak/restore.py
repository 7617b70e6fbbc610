"""Loses etcd while users work, and restores the control plane as its manual says."""

from __future__ import annotations

import tempfile
from pathlib import Path

from tests.lab.faults import disaster
from tests.lab.layout import LabError
from tests.soak.cell import GROUP, Cell

BACKUP_AGE_S = 60.0


def lose_and_restore(cell: Cell) -> None:
    with tempfile.TemporaryDirectory() as directory:
        backup = Path(directory, "cluster.backup")
        backup.write_bytes(b"".join(cell.api.cluster.download_backup()))
        cell.history.note("the control plane is backed up")
        cell.history.sleep(BACKUP_AGE_S)
        cell.history.note("fault: etcd is lost", "restores of the control plane")
        disaster.lose_etcd(cell.lab)
        restored = disaster.restore(cell.lab, backup)
    if restored.returncode != 0:
        raise LabError(f"the restore has failed: {restored.stderr}")
    cell.lab.start_replicas()


def review(cell: Cell) -> None:
    """Recover the newer VMs, end holds and protections, note the retained files, and confirm."""
    cluster = cell.api.cluster

    def recovering() -> list[str]:
        restore = cluster.get().restore
        return [f"the restore waits for {restore.waits_for}"] if restore.recovering else []

    def unrecovered() -> list[str]:
        recovery = cluster.recover_vms()
        if recovery.items:
            cell.history.note(f"recovery: {recovery.items}")
        refused = (item.name for item in recovery.items if not item.recovered)
        return [f"{name} is not recovered" for name in (*refused, *recovery.remaining)]

    cell.require(recovering)
    cell.require(unrecovered, limit_s=180)
    for vm in cell.vms():
        if vm.vm_group and vm.protected:  # It is from an update that the restore has lost.
            cell.api.vms.update(vm.id, protected=False)
        for hold in (it for it in vm.status.conditions if it.reason == "changes_lost"):
            cell.history.note(f"{vm.name} is held: {hold.message}", "VMs held by a restore")
            cell.api.vms.locate(vm.id, node=vm.status.node)
    cell.retained.update(file.name for file in cluster.get_restore_review_files().items)
    cell.history.note(f"the restore has retained {sorted(cell.retained)}")
    cluster.confirm_restore()
    cell.api.vm_groups.update(GROUP, confirm=True)
