"""Gives VMs of a simulated cluster backups in a vault, without the time that making them takes."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.transaction import Transaction
from shared.derived.vm_properties import written_files
from shared.model import Record, Vm
from shared.parts.attachments import PoolFile
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SimNode
from tests.worlds.core.archived import TARGET, VAULT, archive

Blocks = dict[int, int]
COMMIT_LIMIT_S = 5.0


class PutRecords(Struct, frozen=True):
    """Records a vault, its target and a VM's backup there."""

    records: tuple[Record, ...]

    def decide(self, transaction: Transaction) -> None:
        for record in self.records:
            transaction.put(record)


async def keep_backup(cluster: SimCluster, vm: Vm, saved: dict[str, Blocks]) -> str:
    """Return the id of a backup of a VM that has ``saved`` on its disks, by name."""
    leading = cluster.leading()
    assert leading is not None, "the cluster has started"
    backup_id = leading.context().new_id("backup")
    series = archive(cluster.vaults, vm, backup_id, saved)
    await leading.leader.apply(PutRecords((VAULT, TARGET, series)), COMMIT_LIMIT_S)
    return backup_id


def write(node: SimNode, vm: Vm, blocks: Blocks) -> None:
    """Have a VM's guest write the same blocks to each of its disks."""
    domain = node.state.domains.get(vm.domain_name)
    # The record may name files already to which a running guest has yet to switch.
    for file in domain.disks.values() if domain and domain.is_active() else _written(vm):
        for number, content in blocks.items():
            node.state.storage.write(file, number, content)


def contents(node: SimNode, vm: Vm) -> dict[str, Blocks]:
    """Return what a VM's guest sees of its disks, by name."""
    return {
        disk.name: node.state.storage.read(file)
        for disk, file in zip(vm.spec.disks, _written(vm), strict=True)
    }


def _written(vm: Vm) -> tuple[PoolFile, ...]:
    return written_files(vm.id, vm.spec, vm.disks)
