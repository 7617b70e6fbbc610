"""Watches security groups and routers: sends packets, and compares what passes with the records.

It uses nothing of the product's projection, or of its choice of gateways.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Iterator
from itertools import count, permutations
from typing import Any, TypeVar

from msgspec.structs import replace

from controlplane.features.ovn.simulated_nodes import ROUTER, Packet, Place, South
from controlplane.features.ovn.simulated_policy import Datagram
from controlplane.features.ovn.wiring import gateway_port
from shared.model import Node, NodeState, Power, Record, Vm
from shared.parts.firewall import IpProtocol
from shared.parts.membership import Health
from shared.records.admission import Admission
from shared.records.network.routers import FloatingIp, LoadBalancer, Router
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network
from tests.sim.cluster import SimCluster
from tests.sim.observers.events import Committed, RecordsLost, SimEvent
from tests.sim.observers.firewall_replay import FirewallReplay, are_connected
from tests.sim.observers.overlay_events import (
    AddressTwice,
    DeadUplink,
    Failback,
    ForbiddenPacket,
    StrayGateway,
)
from tests.sim.observers.overlay_witness import POLL_S, STRAY_LOOKS_MAX, Nic, nics_of
from tests.sim.observers.replay import Replay
from tests.sim.virtual_loop import true_time_s

R = TypeVar("R", bound=Record)

# The time that a leader may need to act on a record.
LAG_S = STRAY_LOOKS_MAX * POLL_S
# Packets are sent at every so many polls.
PACKETS_EVERY = 4
CLIENT = "203.0.113.9"
BALANCED_PORT = 80
PROBES = (
    *(Datagram(CLIENT, "", IpProtocol.TCP, port) for port in (22, BALANCED_PORT, 443, 8080)),
    Datagram(CLIENT, "", IpProtocol.UDP, 53),
    Datagram(CLIENT, "", IpProtocol.PING),
    Datagram(CLIENT, "", IpProtocol.TCP, source_port=443, opens=False),
)
_KINDS = (Network, SecurityGroup, Router, FloatingIp, LoadBalancer, Admission)


class RouterWitness:
    """``take`` gets every event after the replay. ``verdicts`` counts the packets judged."""

    def __init__(self, cluster: SimCluster, replay: Replay) -> None:
        self._cluster = cluster
        self._replay = replay
        self._records: dict[type[Record], dict[str, Any]] = {kind: {} for kind in _KINDS}
        self._firewalls = FirewallReplay(replay)
        # Every NIC that there ever was: a guest may outlive its record.
        self._known: dict[str, Nic] = {}
        # By name: when a node last had all flows of a replica that served.
        self._current_s: dict[str, float] = {}
        # By the ids of router and node: when there last was a reason to move the gateway away.
        self._troubled_s: dict[tuple[str, str], float] = {}
        self._polls: Counter[StrayGateway | DeadUplink] = Counter()
        self.verdicts: Counter[str] = Counter()

    def records(self, kind: type[R]) -> dict[str, R]:
        return self._records[kind]

    def take(self, event: SimEvent) -> None:
        if isinstance(event, RecordsLost):
            self._records = {kind: {} for kind in _KINDS}
        if not isinstance(event, Committed):
            return
        routers, kinds = dict(self.records(Router)), {kind for kind, _, _ in event.records}
        for kind, record_id, record in event.records:
            if isinstance(record, Vm):
                self._known |= {nic.uuid: nic for nic in nics_of(record)}
            elif isinstance(record, _KINDS):
                self._records[kind][record_id] = record
            elif kind in _KINDS:
                self._records[kind].pop(record_id, None)
        if kinds & {Vm, Network, SecurityGroup}:
            groups = self.records(SecurityGroup).values()
            self._firewalls.update(groups, self.records(Network), event.time_s)
        if kinds & {Node, Admission, Router, FloatingIp}:
            self._note_troubles(routers)
            for fault in (*self._failbacks(routers), *self._addresses_twice()):
                self._cluster.observe(fault)

    async def watch(self) -> None:
        for poll in count():
            await asyncio.sleep(POLL_S)
            flows = [databases.south.flows() for databases in self._cluster.ovn.serving()]
            for node in self._cluster.ovn.nodes.values():
                if any(node.flows is served for served in flows):
                    self._current_s[node.name] = true_time_s()
            self._note_troubles(self.records(Router))
            # Only the time counts in which a leader can commit.
            faults = () if self._leading_south() is None else self._gateway_faults()
            self._polls = Counter({fault: self._polls[fault] + 1 for fault in faults})
            lasting = [fault for fault, polls in self._polls.items() if polls > STRAY_LOOKS_MAX]
            for event in (*lasting, *(() if poll % PACKETS_EVERY else self._forbidden_packets())):
                self._cluster.observe(event)

    def carriers(self, router: Router) -> list[str]:
        """Return the names of the nodes that act as a router's gateway."""
        nodes = self._cluster.ovn.nodes.values()
        return [node.name for node in nodes if router.id in node.gateway_of()]

    def from_outside(self, datagram: Datagram) -> set[Place]:
        nodes = self._cluster.ovn.nodes.values()
        return {place for node in nodes for place in node.receive(datagram)}

    def complaints(self) -> Iterator[str]:
        """I36, at rest: exactly the allowed packets pass, through the recorded gateways."""
        yield from (fault.complaint for fault in self._gateway_faults())
        used = {network.router for network in self.records(Network).values()}
        for router in self.records(Router).values():
            first = [self._replay.names[node_id] for node_id in router.gateways[:1]]
            if router.outside and router.id in used and self.carriers(router) != first:
                yield f"{self.carriers(router)} carry {router.name}, whose gateway is {first}"
        # Where a migration is stuck, the records do not say which node has the guest.
        stuck = {uuid for uuid, nic in self._known.items() if nic.vm.status.migration}
        places = {place.port: place for place in self._places() if place.port not in stuck}
        for sender, receiver, datagram, got in self._between(list(places.values())):
            ends = self._known[sender.port], self._known[receiver.port]
            passes = are_connected(self.records(Network), *ends) and all(
                self._allows(nic, datagram, inbound=nic is ends[1]) for nic in ends
            )
            self.verdicts[f"packet at rest {'allowed' if passes else 'dropped'}"] += 1
            if got != ({receiver} if passes else set()):
                yield f"{datagram} from {ends[0]} for {ends[1]} gets to {sorted(got)}"
        for floating_ip in self.records(FloatingIp).values():
            for probe in PROBES:
                datagram = replace(probe, destination=floating_ip.name)
                wanted = {nic.uuid for nic in self._targets(floating_ip, datagram)} & places.keys()
                reached = {place.port for place in self.from_outside(datagram)} - stuck
                self.verdicts[f"outside packet at rest {'allowed' if wanted else 'dropped'}"] += 1
                if reached != wanted:
                    yield f"{datagram} gets to {sorted(reached)}, not {sorted(wanted)}"

    def _allows(self, nic: Nic, datagram: Datagram, *, inbound: bool) -> bool:
        return self._firewalls.allowed_since(math.inf, nic.uuid, datagram, inbound=inbound)

    def _targets(self, floating_ip: FloatingIp, datagram: Datagram) -> Iterator[Nic]:
        """Yield the NICs that the records let a packet for a floating IP reach."""
        for vm in self._replay.vms.values():
            if vm.id == floating_ip.vm:
                routed = (nic for nic in nics_of(vm) if nic.port.gateway)
                yield from (nic for nic in routed if self._allows(nic, datagram, inbound=True))
            for balancer in self._balancers(floating_ip, datagram):
                networks = self.records(Network)
                behind = (
                    n for n in nics_of(vm) if networks[n.port.network_key].router == balancer.router
                )
                nic, passed = next(behind, None), replace(datagram, port=balancer.target_port)
                is_backend = balancer.selector.items() <= vm.labels.items()
                if (member := vm.member) is not None and balancer.vm_group:
                    is_backend = (member.group, member.health) == (balancer.vm_group, Health.READY)
                is_backend &= member.removal is None if member else not balancer.vm_group
                serves = vm.spec.power is Power.RUNNING and balancer.health.get(vm.id, True)
                if nic and is_backend and serves and self._allows(nic, passed, inbound=True):
                    yield nic

    def _balancers(self, floating_ip: FloatingIp, datagram: Datagram) -> list[LoadBalancer]:
        called = floating_ip.id, datagram.protocol, datagram.port
        balancers = self.records(LoadBalancer).values()
        return [lb for lb in balancers if (lb.floating_ip, lb.protocol, lb.port) == called]

    def _places(self) -> list[Place]:
        nodes = self._cluster.ovn.nodes.values()
        return [Place(node.name, uuid) for node in nodes for uuid in node.active_ports()]

    def _between(self, places: list[Place]) -> Iterator[tuple[Place, Place, Datagram, set[Place]]]:
        """Send the probes between the VMs of each tenant; yield each with the taps that get it."""
        for sender, receiver in permutations(places, 2):
            here, there = self._known[sender.port], self._known[receiver.port]
            if here.vm.tenant != there.vm.tenant or here.vm.id == there.vm.id:
                continue
            to = there.port.mac if here.port.network_key == there.port.network_key else ROUTER
            node = self._cluster.ovn.nodes[sender.node]
            for probe in PROBES:
                datagram = replace(probe, source=here.address, destination=there.address)
                got = node.send(sender.port, Packet(to, datagram=datagram))
                yield sender, receiver, datagram, got

    def _forbidden_packets(self) -> Iterator[ForbiddenPacket]:
        passed: list[tuple[Place, Datagram, bool]] = []
        for sender, _, datagram, got in self._between(self._places()):
            passed += [(sender, datagram, False)] * bool(got)
            passed += [(place, datagram, True) for place in sorted(got)]
        for floating_ip in self.records(FloatingIp).values():
            # Balancers change the port, and a gateway may still have an earlier one.
            for probe in (probe for probe in PROBES if probe.port != BALANCED_PORT):
                datagram = replace(probe, destination=floating_ip.name)
                passed += [(place, datagram, True) for place in sorted(self.from_outside(datagram))]
        for place, datagram, inbound in passed:
            since_s = self._current_s.get(place.node, -math.inf) - LAG_S
            self.verdicts["packet passed"] += 1
            if not self._firewalls.allowed_since(since_s, place.port, datagram, inbound=inbound):
                nic, verb = self._known[place.port], "gets" if inbound else "sends"
                yield ForbiddenPacket(f"{nic} on {place.node} {verb} {datagram}")

    def _leading_south(self) -> South | None:
        leader = self._replay.leader and self._replay.leader.replica
        return next((db.south for db in self._cluster.ovn.serving() if db.machine == leader), None)

    def _gateway_faults(self) -> Iterator[StrayGateway | DeadUplink]:
        can_serve = any(map(self._is_sound, self._replay.nodes))
        for router in self.records(Router).values():
            name = f"{router.name} of {router.tenant}"
            if len(router.gateways) > 3 or len(set(router.gateways)) < len(router.gateways):
                yield StrayGateway(f"{name} has the gateways {router.gateways}")
            for node_id in router.gateways:
                if not self._is_admitted(node_id):
                    yield StrayGateway(f"{name} has {self._replay.names[node_id]}, which has left")
            if router.outside and can_serve and not any(map(self._has_uplink, router.gateways[:1])):
                yield DeadUplink(f"{name} has no uplink at {router.gateways[:1]}")

    def _is_admitted(self, node_id: str) -> bool:
        node = self._replay.nodes.get(node_id)
        admission = None if node is None else self.records(Admission).get(node.name)
        return node is not None and not node.lost and not (admission and admission.revoked_at)

    def _has_uplink(self, node_id: str) -> bool:
        node = self._replay.nodes.get(node_id)
        facts = node.inventory.ovn if node and node.inventory else None
        if node is None or facts is None or node.is_off:
            return False
        if facts.switch_down and "did not accept a guest's port" not in facts.fault:
            return False
        return any(not uplink.fault for uplink in facts.uplinks)

    def _is_sound(self, node_id: str) -> bool:
        """Return whether the records have no reason at all to take a gateway from a node."""
        if not (self._is_admitted(node_id) and self._has_uplink(node_id)):
            return False
        node = self._replay.nodes[node_id]
        has_fault = node.inventory and node.inventory.ovn and node.inventory.ovn.fault
        is_ready = node.state is NodeState.READY and not node.cordoned
        return is_ready and not has_fault and node.ovn_behind_since is None

    def _note_troubles(self, routers: dict[str, Router]) -> None:
        south = self._leading_south()
        bindings = {} if south is None else south.bindings()
        for router in routers.values():
            binding = bindings.get(gateway_port(router.id, router.outside))
            for node_id in router.gateways[:1]:
                is_replaced = binding and binding.node not in ("", self._replay.names[node_id])
                if is_replaced or not self._is_sound(node_id):
                    self._troubled_s[router.id, node_id] = true_time_s()

    def _failbacks(self, earlier: dict[str, Router]) -> Iterator[Failback]:
        for router in self.records(Router).values():
            before = earlier.get(router.id, router)
            is_by_user = before.updated_at != router.updated_at
            for node_id in () if is_by_user else before.gateways[:1]:
                calm_s = true_time_s() - self._troubled_s.get((router.id, node_id), -math.inf)
                if router.gateways[:1] != (node_id,) and calm_s > LAG_S:
                    yield Failback(
                        f"{router.name} leaves {self._replay.names[node_id]}, which works"
                    )

    def _addresses_twice(self) -> Iterator[AddressTwice]:
        used = Counter(router.address for router in self.records(Router).values() if router.outside)
        used.update(floating_ip.name for floating_ip in self.records(FloatingIp).values())
        for address, times in used.items():
            if times > 1:
                yield AddressTwice(f"{address} is assigned {times} times")
