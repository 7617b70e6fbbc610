"""Reads what each guest has left when it ends, and compares that with what an undelete returns."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from msgspec import Struct

from agent.simulated.storage import SimulatedStorage
from agent.simulated.tpms import secret_of
from shared.derived.vm_properties import disk_of_file, names_volume
from shared.model import Operation, Vm
from shared.parts.attachments import PoolFile
from shared.records.deleted import Deleted
from shared.records.volumes import Volume
from tests.sim.cluster import SimCluster
from tests.sim.kept_backups import Blocks
from tests.sim.observers.events import (
    Committed,
    Ended,
    RecordsLost,
    Resumed,
    SimEvent,
    Started,
    WrongUndelete,
)
from tests.sim.observers.replay import Replay

# With these a person asks for an earlier state of a VM.
_REWINDS = ("vm.revert", "vm.restore", "vm.standby_start")


class Remains(Struct):
    """What a VM's last guest has left on ``node``; ``disks`` are by the prefix of their files.

    ``firmware`` is its TPM's secret and its UEFI variables; None if it has left that node.
    """

    node: str
    rewound: int
    disks: dict[str, Blocks]
    firmware: tuple[bytes, bytes] | None
    is_undeleted: bool = False


class UndeleteWitness:
    """Without ``reads_firmware``, another workload damages TPM states, and judges them."""

    def __init__(
        self, cluster: SimCluster, replay: Replay, outcomes: Counter[str], *, reads_firmware: bool
    ) -> None:
        self._cluster = cluster
        self._replay = replay
        self._outcomes = outcomes
        self._reads_firmware = reads_firmware
        self._generations: dict[str, int] = {}
        self._remains: dict[str, Remains] = {}
        # By id: the data of a volume, or of a VM's snapshots and disks, when it was deleted.
        self._stored: dict[str, dict[str, Blocks]] = {}
        # VMs of which a snapshot was deleted, and those for which a restore may have lost that:
        # their restored records have snapshots that their nodes' newer copies rightly lack.
        self._pruned: set[str] = set()
        self._pruned_before_restore: set[str] = set()

    def take(self, event: SimEvent) -> None:
        """Observe what follows from an event that the replay has taken."""
        complaints: list[str] = []
        if isinstance(event, Started | Resumed):
            complaints += self._started(event)
        elif isinstance(event, Ended):
            self._ended(event)
        elif isinstance(event, RecordsLost):
            self._remains.clear()
            self._stored.clear()
            self._pruned_before_restore |= self._pruned
        elif isinstance(event, Committed) and not self._replay.restoring:
            for _, _, record in event.records:
                complaints += self._recorded(record)
        for complaint in complaints:
            self._cluster.observe(WrongUndelete(complaint))

    def _ended(self, event: Ended) -> None:
        state, vm = self._cluster.nodes[event.node].state, self._replay.vms.get(event.vm_id)
        domain = None if vm is None else state.domains.get(vm.domain_name)
        is_last = self._generations.get(event.vm_id) == event.generation
        is_owned = (event.vm_id, event.generation) not in self._replay.disowned
        if vm is None or domain is None or not (is_last and is_owned):
            return
        own = (file for file in domain.disks.values() if not names_volume(file.name))
        self._remains[vm.id] = Remains(
            event.node,
            vm.disks.rewound,
            {disk_of_file(file.name): state.storage.read(file) for file in own},
            self._firmware(event.node, vm) if self._reads_firmware else None,
        )

    def _started(self, event: Started | Resumed) -> Iterator[str]:
        if event.generation < self._generations.get(event.vm_id, 0):
            return
        self._generations[event.vm_id] = event.generation
        remains, vm = self._remains.pop(event.vm_id, None), self._replay.vms.get(event.vm_id)
        if not (remains and remains.is_undeleted and vm and vm.disks.rewound == remains.rewound):
            return
        self._outcomes["undeleted VM compared"] += 1
        state = self._cluster.nodes[event.node].state
        for file in state.domains[vm.domain_name].disks.values():
            had = remains.disks.get(disk_of_file(file.name))
            if had is not None and state.storage.read(file) != had:
                yield f"{vm.id} starts with other data in {file.name} than its last guest wrote"
        if remains.firmware is None:
            return
        secret, variables = self._firmware(event.node, vm)
        # A VM that had no secret may have been given a TPM since.
        firmware = (secret if remains.firmware[0] else b"", variables)
        if firmware != remains.firmware:
            yield f"{vm.id} starts with the firmware state {firmware}, and had {remains.firmware}"

    def _recorded(self, record: object) -> Iterator[str]:
        if isinstance(record, Operation) and record.kind in _REWINDS:
            self._remains.pop(record.target, None)
        elif isinstance(record, Operation) and record.kind == "vm.delete_snapshot":
            self._pruned.add(record.target)
        elif isinstance(record, Deleted) and record.id not in self._stored:
            self._stored[record.id] = dict(self._read(record.vm or record.volume, record.node))
        elif isinstance(record, Vm | Volume) and record.id in self._replay.kept.undeleted:
            yield from self._returned(record)

    def _returned(self, item: Vm | Volume) -> Iterator[str]:
        if (stored := self._stored.pop(item.id, None)) is None:
            return
        node_id = item.status.node if isinstance(item, Vm) else item.node
        found = dict(self._read(item, node_id))
        if (remains := self._remains.get(item.id)) is not None:
            remains.is_undeleted = True
            if remains.firmware and self._replay.names.get(node_id or "") != remains.node:
                remains.firmware = None
        if item.id in self._pruned_before_restore:
            recorded = {part for part, _ in _top_files(item)}
            stored = {part: blocks for part, blocks in stored.items() if part in recorded}
        for part, blocks in stored.items():
            self._outcomes["undeleted snapshot or volume compared"] += 1
            if found.get(part) != blocks:
                yield f"{part} of {item.id} is missing after its undelete, or has other data"

    def _read(self, item: Vm | Volume | None, node_id: str | None) -> Iterator[tuple[str, Blocks]]:
        """Yield the data of a volume, or of a VM's snapshots, as far as their files are whole."""
        node = self._cluster.nodes.get(self._replay.names.get(node_id or "", ""))
        if node is None or item is None:
            return
        storage: SimulatedStorage = node.state.storage
        for part, file in _top_files(item):
            if storage.is_whole(file):
                yield part, storage.read(file)

    def _firmware(self, node_name: str, vm: Vm) -> tuple[bytes, bytes]:
        state = self._cluster.nodes[node_name].state
        secret = secret_of(state.tpms.files.get(vm.domain_uuid, b""))
        return secret, state.uefi_variables.get(vm.domain_name, b"")


def _top_files(item: Vm | Volume) -> Iterator[tuple[str, PoolFile]]:
    if isinstance(item, Volume):
        yield "the data", PoolFile(pool=item.pool, name=item.files[-1])
        return
    pools = {disk.name: disk.pool for disk in item.spec.disks if disk.volume is None}
    # A node that was cut off may still take or delete a snapshot.
    for snapshot in item.disks.snapshots if item.disks_before is None else ():
        for chain in (chain for chain in snapshot.files if chain.disk in pools):
            file = PoolFile(pool=pools[chain.disk], name=chain.files[-1])
            yield f"disk {chain.disk} in {snapshot.id}", file
