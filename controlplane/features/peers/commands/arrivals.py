"""Writes the destination's side of a migration: a VM with a hold, which is lifted or deleted.

Until the hold is lifted, the copies are files of a series that no record names, and the VM has no
disks. So an undo deletes only that series, and no start finds a disk to boot from.
"""

from __future__ import annotations

from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.resources.library import make_named
from controlplane.commands.restored import check_recovered
from controlplane.commands.returns.identity import give_way, predecessor, take_floating_ips
from controlplane.commands.sagas import new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.snapshots import with_new_overlays
from controlplane.commands.vm.vms import CreateVm, DeleteVm
from controlplane.features.peers.rules import check_no_key, why_doubtful
from shared.errors import StateConflict
from shared.journals.backups import BackupClaim
from shared.journals.peers import (
    Arrival,
    Counterpart,
    MovedVolume,
    PeerJournal,
    Transit,
    TransitStage,
)
from shared.model import DisksBefore, DiskSpec, Power, Vm
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.records.volumes import Volume

MIGRATE = "vm.peer_migrate"
# 10 TiB take five days at 25 MiB/s.
DEADLINE = timedelta(days=7)


class BeginArrival(Struct, frozen=True, kw_only=True, tag="begin_arrival"):
    """Creates the VM, and returns the operation's id. Raises what ``CreateVm`` raises.

    ``source`` and ``arrival`` lack the ids that are made here.
    """

    vm: CreateVm
    domain_uuid: str
    generation_id: str
    instance_id: str
    source: Counterpart
    arrival: Arrival
    journal: PeerJournal
    notes: tuple[str, ...] = ()
    steps: tuple[str, ...]
    no_return: frozenset[str]

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "a migration from another cluster")
        by, arrival = self.vm.by, replace(self.arrival, series=transaction.new_id("standby-series"))
        if (old := predecessor(transaction, self.vm.tenant, self.domain_uuid)) is not None:
            give_way(transaction, old, by)
            arrival = replace(arrival, uuid=self.domain_uuid)
        check_no_key(transaction, self.vm.tenant)
        vm = self.vm.make(transaction)
        operation = new_saga(
            transaction,
            MIGRATE,
            target=vm.id,
            tenant=vm.tenant,
            steps=self.steps,
            no_return=self.no_return,
            by=by,
            within=DEADLINE,
            journal=self.journal,
            notes=self.notes,
        )
        open_saga(transaction, operation)
        transaction.audit(MIGRATE, vm.id, by, vm.tenant)
        transaction.event("vm.created", vm.id, by, tenant=vm.tenant, name=vm.name)
        transit = Transit(
            stage=TransitStage.ARRIVING,
            other=replace(self.source, operation=operation.id),
            since=transaction.now,
            arrival=arrival,
        )
        held = replace(
            vm,
            spec=replace(vm.spec, power=Power.RUNNING),  # Only such a VM gets a node.
            domain_uuid=self.domain_uuid if old is None else vm.domain_uuid,
            generation_id=self.generation_id,
            instance_id=self.instance_id,
            transit=transit,
            status=replace(vm.status, backup=BackupClaim(operation=operation.id, restores=True)),
        )
        put_vm(transaction, held)
        return operation.id


class LiftHold(Struct, frozen=True, kw_only=True):
    """Makes the last copy the VM's disks, and gives it the right to start. Raises StateConflict.

    Only for a VM whose source has answered ``migrated``, or is confirmed off. ``chains`` and
    ``other_files`` are as its node has just confirmed them, while it had ``transit``.
    """

    vm_id: str
    transit: Transit
    chains: tuple[DiskFiles, ...]
    other_files: tuple[PoolFile, ...]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm, arrival = transaction.vm(self.vm_id), self.transit.arrival
        is_received = self.transit.stage is TransitStage.RECEIVED and vm.transit == self.transit
        if arrival is None or not is_received or vm.deleting or vm.status.node != arrival.node:
            raise StateConflict(f"{vm.name!r} is not waiting for its source's decision")
        check_recovered(transaction, vm)
        if why := why_doubtful(transaction, vm):
            raise StateConflict(f"{vm.name!r} keeps its hold: {why}")
        volumes = {volume.disk: volume for volume in arrival.volumes}
        disks = tuple(
            replace(disk, volume=self._volume(transaction, vm, disk, volumes.get(disk.name)))
            for disk in vm.spec.disks
        )
        power = Power.RUNNING if self.transit.was_running else Power.STOPPED
        vm = replace(vm, spec=replace(vm.spec, disks=disks, power=power))
        number, chains = vm.disks.change + 1, {chain.disk: chain for chain in self.chains}
        state = DiskState(change=number, rewound=number, discarded=self.other_files)
        state = with_new_overlays(vm, state, tuple(chains[disk.name] for disk in disks))
        for disk, made_of in zip(disks, state.files, strict=True):
            if (volume := transaction.find(Volume, disk.volume or "")) is not None:
                transaction.put(replace(volume, files=made_of.files))
        peer = self.transit.other.peer
        transaction.event("vm.arrived", vm.id, self.by, tenant=vm.tenant, peer=peer)
        arrived = replace(
            vm,
            disks=state,
            disks_before=DisksBefore(disks=disks, state=state, cdroms=vm.spec.cdroms),
            protected=vm.protected or arrival.protected,
            transit=None,
            status=replace(vm.status, backup=None, has_run=True),
        )
        put_vm(transaction, arrived)
        if arrival.uuid:
            take_floating_ips(transaction, arrived, self.by)
        return ""

    def _volume(
        self, transaction: Transaction, vm: Vm, disk: DiskSpec, moved: MovedVolume | None
    ) -> str | None:
        """Create a disk's volume; under its id, if its name was taken during the copy."""
        if moved is None:
            return None
        volume_id = transaction.new_id("volume")
        is_taken = transaction.by_name(Volume, moved.name, vm.tenant) is not None
        volume = Volume(
            id=volume_id,
            name=f"{moved.name[:50].rstrip('-.')}-{volume_id[-8:]}" if is_taken else moved.name,
            tenant=vm.tenant,
            created_at=transaction.now,
            updated_at=transaction.now,
            size_gib=disk.size_gib,
            pool=disk.pool,
            node=vm.status.node,
            vm=vm.id,
            disk=disk.name,
            protected=moved.protected,
            limits=disk.limits,
        )
        return make_named(transaction, volume, self.by)


class DiscardArrival(Struct, frozen=True, kw_only=True):
    """Deletes a held VM with its copies. Raises StateConflict.

    Only for one whose source has answered ``cancelled``, or was never told of ``operation``.
    """

    vm_id: str
    operation: str
    by: Author

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        transit = None if vm is None or vm.deleting else vm.transit
        if not (vm and transit and transit.arrival and transit.other.operation == self.operation):
            return
        check_recovered(transaction, vm)
        void = replace(transit, arrival=replace(transit.arrival, is_void=True))
        status = replace(vm.status, backup=None)
        put_vm(transaction, replace(vm, transit=void, protected=False, status=status))
        DeleteVm(vm_id=vm.id, by=self.by, purge=True).decide(transaction)
