"""Watches overlay networks: sends packets from every guest, and compares OVN with the records.

It uses nothing of the product's projection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from itertools import permutations

from msgspec import Struct

from controlplane.features.ovn.simulated import SimulatedDatabases
from controlplane.features.ovn.simulated_nodes import Packet, Place
from shared.derived.vm_properties import CONNECTED, condition
from shared.journals.migration import MigrationStage
from shared.model import Vm
from shared.parts.attachments import Port, bare_address
from shared.parts.ovn import OvnService, OvnState
from shared.records.cluster import Cluster
from shared.records.networks import Network
from tests.sim.cluster import SimCluster
from tests.sim.observers.events import Committed, RecordsLost, SimEvent
from tests.sim.observers.overlay_events import EarlyTransfer, StrayPacket, StrayPort
from tests.sim.observers.replay import Replay

POLL_S = 1.0
# A write may hang for 10 s, and a leader needs as long to find that it has lost its term.
STRAY_LOOKS_MAX = 25


class Nic(Struct, frozen=True):
    """A NIC in an overlay network, as the record of its VM has it."""

    vm: Vm
    port: Port
    uuid: str
    groups: tuple[str, ...]

    @property
    def address(self) -> str:
        return bare_address(self.port.address or "")

    def __str__(self) -> str:
        return f"{self.vm.name} of {self.vm.tenant} in {self.port.network_key}"


class OverlayWitness:
    """``take`` gets every event after the replay. ``service`` is what the leader has recorded."""

    def __init__(self, cluster: SimCluster, replay: Replay) -> None:
        self._cluster = cluster
        self._replay = replay
        self.networks: dict[str, Network] = {}
        self._outside: set[str] = set()
        self.service: OvnService | None = None
        # Every NIC that there ever was: a guest may outlive its record.
        self._known: dict[str, Nic] = {}
        self._stray_looks: dict[tuple[str, str], int] = {}

    def take(self, event: SimEvent) -> None:
        if isinstance(event, RecordsLost):
            self.networks.clear()
            self._outside.clear()
            self.service = None
        for kind, record_id, record in event.records if isinstance(event, Committed) else ():
            if isinstance(record, Network) and record.ovn is not None:
                self.networks[record_id] = record
            elif isinstance(record, Network) and record.outside is not None:
                self._outside.add(record_id)
            elif kind is Network:
                self._outside.discard(record_id)
                self.networks.pop(record_id, None)
            elif isinstance(record, Cluster):
                self.service = record.ovn
            elif isinstance(record, Vm):
                for nic in nics_of(record):
                    self._check_transfer(nic)
                    self._known[nic.uuid] = nic

    async def watch(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            for event in (*self._stray_packets(), *self._stray_ports()):
                self._cluster.observe(event)

    def reaches(self, sender: Nic, receiver: Nic) -> bool:
        """Return whether a packet from one guest gets to another, wherever they run."""
        for node in self._cluster.ovn.nodes.values():
            got = node.send(sender.uuid, Packet(to=receiver.port.mac))
            if any(place.port == receiver.uuid for place in got):
                return True
        return False

    def complaints(self) -> Iterator[str]:
        """I30, at rest: OVN equals the records, and every running guest reaches its peers."""
        replicas = [each.ovn for each in self._cluster.replicas.values()]
        if not self.networks and not self._outside:
            yield from (f"OVN runs on {each.machine}" for each in replicas if each.is_running)
            if self.service is not None:
                yield f"OVN is recorded as {self.service.state.value} without a network"
            return
        leader = None if self._replay.leader is None else self._replay.leader.replica
        serving = self._cluster.ovn.serving()
        if [each.machine for each in serving] != [leader]:
            yield f"{leader} leads, and {[each.machine for each in serving]} serve OVN"
            return
        recorded = self.service and (self.service.state, self.service.replica)
        if recorded != (OvnState.SERVING, leader):
            yield f"{leader} serves OVN, but the record says {self.service}"
        for each in replicas:
            if each.machine != leader and not each.is_copy_current:
                yield f"{each.machine} has no copy of OVN's database"
        for node in self._replay.nodes.values():
            if node.ovn_behind_since is not None:
                yield f"{node.name} is recorded as behind"
        yield from self._differences(serving[0])
        yield from self._unconnected()

    def _differences(self, databases: SimulatedDatabases) -> Iterator[str]:
        wiring = databases.south.wiring
        keys = {key: each.ovn and each.ovn.key for key, each in self.networks.items()}
        if {key: each.key for key, each in wiring.switches.items()} != keys:
            yield f"OVN has the switches {sorted(wiring.switches)}, not {sorted(keys)}"
        bound = {nic.uuid: nic for nic in self._nics() if nic.vm.status.node is not None}
        for uuid in sorted(wiring.ports.keys() ^ bound.keys()):
            if uuid in bound or not self._reporters(uuid):
                yield f"OVN {'lacks' if uuid in bound else 'still has'} {self._known[uuid]}"
        for uuid in sorted(wiring.ports.keys() & bound.keys()):
            row, port, vm = wiring.ports[uuid], bound[uuid].port, bound[uuid].vm
            wanted = (port.network_key, port.mac, bare_address(port.address or ""), port.guarded)
            is_equal = (row.switch, row.mac, row.address, row.guarded) == wanted
            is_home = row.nodes[:1] == (self._replay.names[vm.status.node or ""],)
            if not (is_equal and is_home and self._may_be_on(uuid, row.nodes)):
                yield f"OVN has {row} for {bound[uuid]}"

    def _unconnected(self) -> Iterator[str]:
        places: dict[str, Place] = {}
        for nic in self._nics():
            node = self._cluster.nodes.get(self._replay.names.get(nic.vm.status.node or "", ""))
            if node is None or nic.vm.status.migration or not node.state.ovn_taps().get(nic.uuid):
                continue
            places[nic.uuid] = Place(node.name, nic.uuid)
            lease = node.ovn.chassis.dhcp(nic.uuid)
            if lease is None or lease.address != nic.address:
                yield f"DHCP answers {nic} with {lease}"
            if (said := condition(nic.vm, CONNECTED)) is not None:
                yield f"{nic} is said to be unconnected: {said.message}"
        for sender, receiver in permutations((self._known[uuid] for uuid in places), 2):
            if sender.port.network_key == receiver.port.network_key:
                node = self._cluster.nodes[places[sender.uuid].node]
                got = node.ovn.chassis.send(sender.uuid, Packet(to=receiver.port.mac))
                if got != {places[receiver.uuid]}:
                    yield f"a packet from {sender} for {receiver} gets to {sorted(got)}"

    def _stray_packets(self) -> Iterator[StrayPacket]:
        for node in self._cluster.ovn.nodes.values():
            for uuid in node.active_ports():
                sender = self._known[uuid]
                for place in sorted(node.send(uuid, Packet())):
                    receiver = self._known[place.port]
                    if receiver.port.network_key != sender.port.network_key:
                        yield StrayPacket(f"{receiver} gets a broadcast of {sender} on {node.name}")

    def _stray_ports(self) -> Iterator[StrayPort]:
        earlier, self._stray_looks = self._stray_looks, {}
        for databases in self._cluster.ovn.serving():
            for uuid, port in databases.south.wiring.ports.items():
                if self._may_be_on(uuid, port.nodes):
                    continue
                key = (databases.machine, uuid)
                looks = self._stray_looks[key] = earlier.get(key, 0) + 1
                if looks > STRAY_LOOKS_MAX:
                    where = " and ".join(port.nodes) or "any node"
                    yield StrayPort(f"{databases.machine} lets {self._known[uuid]} be on {where}")

    def _may_be_on(self, uuid: str, nodes: tuple[str, ...]) -> bool:
        """Return whether the records allow a NIC on nodes; none stands for any."""
        vm = self._replay.vms.get(self._known[uuid].vm.id)
        if vm is None or vm.status.unproven is not None:
            return vm is not None or (bool(nodes) and set(nodes) <= self._reporters(uuid))
        claim = vm.status.migration
        ids = (vm.status.node, *((claim.source, claim.destination) if claim else ()))
        return bool(nodes) and set(nodes) <= {self._replay.names.get(each or "") for each in ids}

    def _reporters(self, uuid: str) -> set[str]:
        """Return the nodes that have reported a NIC's VM as one without a record."""
        vm_id = self._known[uuid].vm.id
        return {n.name for n in self._replay.nodes.values() if vm_id in n.recovery.unrecorded}

    def _check_transfer(self, nic: Nic) -> None:
        """Look at the destination's flows in the moment in which a record begins a transfer."""
        claim, before = nic.vm.status.migration, self._known.get(nic.uuid)
        earlier = None if before is None else before.vm.status.migration
        stages = (earlier and earlier.stage, claim and claim.stage)
        if claim is None or stages != (MigrationStage.PREPARE, MigrationStage.TRANSFER):
            return
        node = self._cluster.nodes[self._replay.names[claim.destination or ""]]
        port = node.ovn.chassis.flows.wiring.ports.get(nic.uuid)
        has_rebooted = not node.powered or node.libvirtd.boot_id != claim.boot_id
        if not has_rebooted and (port is None or node.name not in port.nodes):
            self._cluster.observe(EarlyTransfer(f"{node.name} does not await {nic}"))

    def _nics(self) -> Iterator[Nic]:
        return (nic for vm in self._replay.vms.values() for nic in nics_of(vm))


def nics_of(vm: Vm) -> list[Nic]:
    nics = zip(vm.ports, vm.spec.nics, strict=False)
    return [Nic(vm, port, port.ovn.port, nic.groups) for port, nic in nics if port.ovn is not None]
