"""Derives what OVN is told from the records. Pure.

The record alone says where a NIC may be, so that is right again after any crash:

| The VM | Its NICs may be on |
| --- | --- |
| has no node, or its node is revoked | no node: they are not in OVN |
| is bound to a node | that node |
| migrates, from ``prepare`` until it is known where the guest is | source and destination |
| is known only from a restored backup | the node that has its guest; unfiltered ones: see below |
| is newer than a restored backup | the node that reports its running guest |

A NIC that is unfiltered in the backup may have got security groups since. It is not in OVN until
the VM's node has reported them.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator

from controlplane.commands.resources.ovn_networks import ovn_vm_count
from controlplane.features.ovn.policy import policy_of
from controlplane.features.ovn.port import Revoked
from controlplane.features.ovn.unrecorded_nics import unrecorded_nics
from controlplane.features.ovn.wiring import PolicyItem, Switch, SwitchPort, Wiring
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import is_displaced
from shared.journals.migration import MigrationStage
from shared.model import Node, Vm
from shared.parts.attachments import Port
from shared.parts.ovn import is_older
from shared.records.network.routers import Router
from shared.records.networks import Network

_ON_BOTH_NODES = frozenset(
    {MigrationStage.PREPARE, MigrationStage.TRANSFER, MigrationStage.ABORT, MigrationStage.LOOK}
)


def wiring_of(state: ClusterState) -> Wiring:
    """Return the switches, ports and policy of all overlay networks."""
    ports: dict[str, SwitchPort] = {}
    for vm_id in ovn_vm_ids(state):
        ports |= switch_ports_of(state, state.vms[vm_id].record)
    if unrecorded := unrecorded_nics(state):
        # A stopped VM of the backup may have the same address, and so the same tunnel key.
        ports = {k: p for k, p in ports.items() if (p.switch, p.address) not in unrecorded}
        for nic in unrecorded.values():
            if is_admitted(state, nic.node):
                ports |= _switch_ports((nic.port,), (nic.node.name,))
    switches = {network.id: switch_of(network) for network in ovn_networks(state)}
    return Wiring(switches, ports, policy_for(state, ports))


def policy_for(state: ClusterState, ports: Container[str]) -> dict[str, PolicyItem]:
    """Return the filters and routers for the ports with some UUIDs."""
    vms = (state.vms[vm_id].record for vm_id in ovn_vm_ids(state))
    return policy_of(state, vms, ports, lambda node: is_admitted(state, node))


def ovn_networks(state: ClusterState) -> Iterator[Network]:
    return (state.networks[each].record for each in sorted(state.ovn_network_ids()))


def ovn_vm_ids(state: ClusterState) -> list[str]:
    """Return the VMs with a NIC in an overlay network, oldest first."""
    return sorted({vm for each in state.ovn_network_ids() for vm in state.vm_ids_in_network(each)})


def switch_of(network: Network) -> Switch:
    assert network.ovn is not None, "only an overlay network has a switch"
    assert network.subnet is not None, "an overlay network has a subnet"
    assert network.gateway is not None, "an overlay network reserves its gateway"
    return Switch(
        key=network.ovn.key,
        subnet=network.subnet,
        gateway=network.gateway,
        mtu=network.ovn.mtu,
        dns=network.dns,
    )


def switch_ports_of(state: ClusterState, vm: Vm) -> dict[str, SwitchPort]:
    """Return the ports of a VM's NICs in overlay networks, by their UUIDs."""
    nodes: tuple[str, ...] = ()
    if vm.status.unproven is None:
        found = (state.find(Node, node_id) for node_id in places_of(vm))
        nodes = tuple(each.name for each in found if each and is_admitted(state, each))
        if not nodes:
            return {}
    elif _awaits_report(state, vm):
        nics = zip(vm.spec.nics, vm.ports, strict=False)
        return _switch_ports((port for nic, port in nics if nic.groups), nodes)
    return _switch_ports(vm.ports, nodes)


def _awaits_report(state: ClusterState, vm: Vm) -> bool:
    """Return whether the node of an unproven VM has not reported since the restore."""
    cluster, node = state.cluster(), state.find(Node, vm.status.node or "")
    if cluster is None or cluster.restored is None or node is None or is_displaced(vm):
        return False
    return node.recovery.told != cluster.epoch


def _switch_ports(nics: Iterable[Port], nodes: tuple[str, ...]) -> dict[str, SwitchPort]:
    ports = {}
    for port in nics:
        if port.ovn is not None and port.address is not None:
            address, _, prefix = port.address.partition("/")
            ports[port.ovn.port] = SwitchPort(
                switch=port.ovn.network,
                key=_place_in_subnet(address, int(prefix)),
                mac=port.mac,
                address=address,
                guarded=port.guarded,
                routed=port.gateway is not None,
                nodes=nodes,
            )
    return ports


def _place_in_subnet(address: str, prefix: int) -> int:
    """Return a number that no other NIC of the network has; subnets are at most a /17."""
    _, third, fourth = address.rsplit(".", 2)
    return (int(third) << 8 | int(fourth)) % (1 << 32 - prefix)


def places_of(vm: Vm) -> tuple[str, ...]:
    """Return the ids of the nodes on which the guest may run: its own one first."""
    node_id, claim = vm.status.node, vm.status.migration
    if node_id is None:
        return ()
    if claim is None or claim.destination is None or claim.stage not in _ON_BOTH_NODES:
        return (node_id,)
    return node_id, claim.destination


def is_admitted(state: ClusterState, node: Node) -> bool:
    """Return whether a node is neither revoked nor being removed."""
    admission = state.admissions.get(node.name)
    return not node.lost and (admission is None or admission.record.revoked_at is None)


def revoked_names(state: ClusterState, exempt: Container[str] = ()) -> Revoked:
    """Return the revoked or removed nodes, and the earlier enrolments of those that came back."""
    known = [stored.record for name, stored in state.admissions.items() if name not in exempt]
    earlier = ((node.id, number) for node in known for number in range(node.enrolment))
    return frozenset(earlier) | {node.id for node in known if node.revoked_at is not None}


def may_have_tunnels(state: ClusterState, name: str) -> bool:
    """Return whether the node of a name belongs into overlay networks."""
    node = state.named(Node, name)
    if node is None or not is_admitted(state, node):
        return False
    has_ovn = node.inventory is not None and node.inventory.ovn is not None
    return has_ovn or ovn_vm_count(state, node) > 0


def tunnels_of(state: ClusterState) -> dict[str, str]:
    """Return the addresses of the nodes' tunnels, by their names."""
    nodes = (stored.record for stored in state.nodes.values())
    return {
        node.name: node.inventory.ovn.address
        for node in nodes
        if node.inventory and node.inventory.ovn and is_admitted(state, node)
    }


def nodes_cut_off_by(state: ClusterState, release: str) -> list[str]:
    """Return the names of the nodes whose guests would lose all traffic by a release's flows.

    Stopped VMs count, since a start never waits. Empty nodes and those that are off do not, or the
    last one could never be upgraded. A gateway counts if its router has none that is new enough.
    """
    needed: set[str] = set()
    for router in (stored.record for stored in state.all_of(Router)):
        gateways = filter(None, (state.find(Node, node_id) for node_id in router.gateways))
        if all(has_older_ovn(node, release) for node in gateways):
            needed.update(router.gateways)
    return sorted(
        node.name
        for node in (stored.record for stored in state.nodes.values())
        if has_older_ovn(node, release)
        and not node.is_off
        and is_admitted(state, node)
        and (node.id in needed or ovn_vm_count(state, node))
    )


def has_older_ovn(node: Node, release: str) -> bool:
    facts = None if node.inventory is None else node.inventory.ovn
    return facts is not None and is_older(facts.release, release)
