"""Writes the changes of the records into OVN's databases, for as long as one service lasts.

All that has changed during one write goes into the next, so that ``ovn-northd`` never falls behind.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Mapping

from controlplane.commands.network.machines import hosts_of_node
from controlplane.commands.network.routing import backend_part
from controlplane.features.ovn.port import Binding, Central, CheckedPort
from controlplane.features.ovn.projection import (
    may_have_tunnels,
    ovn_networks,
    places_of,
    policy_for,
    switch_of,
    switch_ports_of,
    wiring_of,
)
from controlplane.features.ovn.wiring import LogicalRouter, Rewiring, Wiring, difference, rewire
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import has_moved, ovn_nics
from shared.model import AttemptState, Node, Record, Vm
from shared.records.admission import Admission
from shared.records.backups import Vault
from shared.records.network.routers import FloatingIp, LoadBalancer, ProtectedHosts, Router
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network
from shared.records.pools import Pool

log = logging.getLogger("controlplane.reconcilers.ovn.writer")

# A write without changes shows which nodes follow.
PROBE_S = 30.0
COMPARE_S = 300.0
# A node counts as one that follows now for so long after it has taken in a write.
FRESH_S = 3.0
# A node returns at once until it is locked out, and each return changes the tunnels of all others.
FORGET_S = 1.0
# The records that concern only the policy.
POLICY_KINDS = (SecurityGroup, Router, FloatingIp, LoadBalancer, ProtectedHosts, Vault, Pool)


class WiringWriter:
    """``number`` is that of the last write."""

    def __init__(self, state: ClusterState, written: Wiring) -> None:
        """``written`` is what the databases begin with: that of the present records."""
        self._state = state
        self._written = written.copy()
        # The VMs that have changed since the last write began, each with the ports that it had.
        self._changed: dict[str, set[str]] = {}
        self._being_written: Mapping[str, set[str]] = {}
        self._has_new_networks = self._has_new_policy = False
        # VMs without a record take the ports of others, so all rows are compared while they exist.
        self._compares_all = False
        # The first write, and the last one for each VM and router that has changed since.
        self._first = 0
        self._numbers: dict[str, int] = {}
        # By name: the last write that a node has taken in, and when that was seen.
        self._acknowledged: dict[str, tuple[int, float]] = {}
        self._written_s = self._forgotten_s = -math.inf
        self._compared_s = asyncio.get_running_loop().time()
        self.number = 0
        self._central: Central | None = None

    @property
    def nodes(self) -> Mapping[str, int]:
        return {} if self._central is None else self._central.nodes

    @property
    def bindings(self) -> Mapping[str, Binding]:
        return {} if self._central is None else self._central.bindings

    @property
    def health(self) -> Mapping[CheckedPort, bool]:
        return {} if self._central is None else self._central.health

    def note(self, before: Record | None, after: Record | None) -> None:
        """Note a change of a record for the next write."""
        record = after or before
        if _unrecorded_part(before) != _unrecorded_part(after):
            self._compares_all = True
        elif self._state.unrecorded and not isinstance(record, Node):
            self._compares_all |= bool(self._state.unrecorded.with_overlay_nics())
        if isinstance(record, (*POLICY_KINDS, Admission)):
            self._has_new_policy = True
        elif isinstance(record, Node) and self._state.count(Router):
            self._has_new_policy |= _routed_part(before) != _routed_part(after)
        if isinstance(record, Network):
            self._has_new_networks |= record.ovn is not None
            self._has_new_policy |= record.outside is not None and None not in (before, after)
        elif isinstance(record, Vm):
            self._note_vm(before if isinstance(before, Vm) else record)
        elif isinstance(record, Node | Admission) and _port_eligibility(
            before
        ) != _port_eligibility(after):
            node = record if isinstance(record, Node) else self._state.named(Node, record.id)
            for stored in () if node is None else self._state.vms_on(node.id):
                if ovn_nics(stored.record):
                    self._note_vm(stored.record)

    def has_applied(self, node: str, vm: Vm) -> bool:
        """Return whether the node of a name has all that the records now say about a VM."""
        if vm.id in self._changed or vm.id in self._being_written:
            return False
        return self.nodes.get(node, -1) >= self._numbers.get(vm.id, self._first)

    def has_followed(self, node: str) -> bool:
        """Return whether the node of a name has taken in any write of this service."""
        return self.nodes.get(node, -1) >= self._first

    def has_applied_gateway(self, node: str, router: Router) -> bool:
        """Return whether the node of a name knows which gateway a router's record has first."""
        written, first = (
            self._written.policy.get(router.id),
            self._state.find(Node, router.gateways[0]),
        )
        outer = written.outer if isinstance(written, LogicalRouter) else None
        if outer is None or first is None or outer.gateways[0] != first.name:
            return False
        return self.nodes.get(node, -1) >= self._numbers.get(router.id, self._first)

    def probe(self, node: str) -> bool:
        """Return whether a node has taken in a write just now. If not, it soon gets another."""
        number, acknowledged_s = self._acknowledged.get(node, (-1, -math.inf))
        if asyncio.get_running_loop().time() - acknowledged_s <= FRESH_S:
            return True
        if number >= self.number:
            self._written_s = -math.inf
        return False

    async def write(self, central: Central) -> None:
        """Do what is due. Raises Unavailable."""
        self._central = central
        central.check()
        now_s = asyncio.get_running_loop().time()
        if now_s - self._compared_s >= COMPARE_S:
            self._compared_s = now_s
            self._written = await central.read()
            await self._write(central, difference(self._written, wiring_of(self._state)))
        elif (change := self._change()) or self._changed or now_s - self._written_s >= PROBE_S:
            await self._write(central, change)
        if now_s - self._forgotten_s >= FORGET_S:
            for name in [node for node in self.nodes if not may_have_tunnels(self._state, node)]:
                self._forgotten_s = now_s
                log.debug("removing the tunnels of %s: it is not in overlay networks", name)
                await central.forget(name)
        self._note_answers()

    def _note_answers(self) -> None:
        now_s, earlier, self._acknowledged = (
            asyncio.get_running_loop().time(),
            self._acknowledged,
            {},
        )
        for name, number in self.nodes.items():
            known = earlier.get(name)
            self._acknowledged[name] = known if known and known[0] == number else (number, now_s)

    async def _write(self, central: Central, change: Rewiring) -> None:
        self._being_written, self._changed = self._changed, {}
        self.number = await central.write(change)
        rewire(self._written, change)
        self._first = self._first or self.number
        self._written_s = asyncio.get_running_loop().time()
        for vm_id in self._being_written:
            if vm_id in self._state.vms:
                self._numbers[vm_id] = self.number
            else:
                self._numbers.pop(vm_id, None)
        self._being_written = {}
        for key, item in change.policy.items():
            if isinstance(item, LogicalRouter):
                self._numbers[key] = self.number
            else:
                self._numbers.pop(key, None)

    def _change(self) -> Rewiring:
        """Return the difference for the records that have changed since the last call."""
        if self._compares_all:
            self._compares_all = self._has_new_networks = self._has_new_policy = False
            return difference(self._written, wiring_of(self._state))
        present, wanted = Wiring(), Wiring()
        if self._has_new_networks:
            present.switches.update(self._written.switches)
            wanted.switches.update(
                {network.id: switch_of(network) for network in ovn_networks(self._state)}
            )
        written = self._written.ports
        for vm_id, earlier in self._changed.items():
            vm = self._state.find(Vm, vm_id)
            ports = {} if vm is None else switch_ports_of(self._state, vm)
            wanted.ports.update(ports)
            present.ports.update(
                {key: written[key] for key in (*earlier, *ports) if key in written}
            )
        if self._changed or self._has_new_networks or self._has_new_policy:
            present.policy.update(self._written.policy)
            uuids = (written.keys() - present.ports.keys()) | wanted.ports.keys()
            wanted.policy.update(policy_for(self._state, uuids))
        self._has_new_networks = self._has_new_policy = False
        return difference(present, wanted)

    def _note_vm(self, vm: Vm) -> None:
        ports = (port.ovn.port for port in vm.ports if port.ovn is not None)
        self._changed.setdefault(vm.id, set()).update(ports)


def wired_part(vm: Record | None) -> object:
    """Return the part of a VM's record whose change needs a write.

    A new guest needs one although no row changes: only a node that takes it in proves that the
    binding is not that of the guest before.
    """
    if not isinstance(vm, Vm) or not ovn_nics(vm):
        return None
    attempt = vm.status.attempt
    runs = attempt is not None and attempt.state is AttemptState.RUNNING and attempt.generation
    for_policy = vm.spec.nics, has_moved(vm), backend_part(vm)
    return vm.ports, places_of(vm), vm.status.unproven is None, runs, for_policy


def _unrecorded_part(node: Record | None) -> object:
    """Return the part of a node's record that the ports of its VMs without a record depend on."""
    return (node.recovery.vms, node.lost) if isinstance(node, Node) and node.recovery.vms else None


def _routed_part(node: Record | None) -> object:
    """Return the part of a node's record that routers and load balancers depend on."""
    if not isinstance(node, Node):
        return None
    facts = node.inventory and node.inventory.ovn
    return node.name, node.lost, node.state, tuple(hosts_of_node(node)), facts and facts.uplinks


def _port_eligibility(record: Record | None) -> object:
    """Return the part of a node's records that says whether it may have ports."""
    if isinstance(record, Admission):
        return record.revoked_at
    return (record.name, record.lost, record.recovery.told) if isinstance(record, Node) else None
