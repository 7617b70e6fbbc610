"""Adds the rules of a VM's security groups to its desired state, for its NICs on bridges."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.state import ClusterState
from shared.derived.vm_properties import filtered_nics, has_moved
from shared.messages.protocol import Desired
from shared.model import Vm
from shared.parts.firewall import NicFirewall
from shared.records.security_groups import SecurityGroup


def with_firewalls(desired: Desired, vm: Vm, node_id: str, state: ClusterState) -> Desired:
    """Return the message with a firewall for each such NIC; a missing group allows nothing."""
    firewalls = []
    for nic, port in filtered_nics(vm):
        found = (state.named(SecurityGroup, name, vm.tenant) for name in nic.groups)
        groups = [group for group in found if group is not None]
        firewall = NicFirewall(
            mac=port.mac,
            inbound=tuple(dict.fromkeys(rule for group in groups for rule in group.inbound)),
            outbound=tuple(dict.fromkeys(rule for group in groups for rule in group.outbound)),
            moved=has_moved(vm) and not _started_on(vm, node_id),
        )
        firewalls.append(firewall)
    return replace(desired, firewalls=tuple(firewalls)) if firewalls else desired


def _started_on(vm: Vm, node_id: str) -> bool:
    """Such a node has tracked all connections, and need not rebuild its rules for a migration."""
    attempt = vm.status.attempt
    return attempt is not None and attempt.node == node_id and not attempt.arrived
