"""Derives from the records what each overlay NIC may send and receive, and what it once might.

It uses nothing of the product's policy or of OVN's model.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address, ip_network

from msgspec import Struct

from controlplane.features.ovn.simulated_policy import Datagram
from shared.model import AttemptState, Vm
from shared.parts.firewall import FirewallRule
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network
from tests.sim.observers.overlay_witness import Nic, nics_of
from tests.sim.observers.replay import Replay

_NAMES_FOR = {"ping": ("ping", "icmp", "any")}


class Permit(Struct, frozen=True):
    """A rule, with the addresses of its group's ``members``."""

    inbound: bool
    rule: FirewallRule
    members: frozenset[str]

    def matches(self, protocol: str, port: int, peer: str) -> bool:
        rule = self.rule
        first, last = rule.ports or (port, port)
        if rule.protocol.value not in _NAMES_FOR.get(protocol, (protocol, "any")):
            return False
        if not first <= port <= last or (rule.group and peer not in self.members):
            return False
        return not rule.subnet or ip_address(peer) in ip_network(rule.subnet)


class Firewall(Struct, frozen=True):
    """``permits`` is None for an unfiltered NIC. ``moved``: it may have untracked connections."""

    permits: tuple[Permit, ...] | None
    moved: bool

    def allows(self, datagram: Datagram, *, inbound: bool) -> bool:
        peer = datagram.source if inbound else datagram.destination
        for permit in self.permits or ():
            is_reply = permit.inbound != inbound
            port = datagram.source_port if is_reply else datagram.port
            applies = not is_reply or (self.moved and not datagram.opens)
            if applies and permit.matches(datagram.protocol.value, port, peer):
                return True
        return self.permits is None


class FirewallReplay:
    """``present`` has the firewall of each NIC, by its UUID."""

    def __init__(self, replay: Replay) -> None:
        self._replay = replay
        self.present: dict[str, Firewall] = {}
        self._until_s: dict[str, dict[Firewall, float]] = {}

    def update(
        self, groups: Iterable[SecurityGroup], networks: Mapping[str, Network], time_s: float
    ) -> None:
        for uuid, firewall in self.present.items():
            self._until_s[uuid][firewall] = time_s
        nics = [nic for vm in self._replay.vms.values() for nic in nics_of(vm)]
        by_name = {(group.tenant, group.name): group for group in groups}
        self.present = {}
        for nic in nics:
            peers = [other for other in nics if are_connected(networks, nic, other)]
            own = filter(None, (by_name.get((nic.vm.tenant, name)) for name in nic.groups))
            permits = tuple(permit for group in own for permit in _permits(group, peers))
            firewall = Firewall(permits if nic.groups else None, self._has_moved(nic.vm))
            self.present[nic.uuid] = firewall
            self._until_s.setdefault(nic.uuid, {})[firewall] = math.inf

    def allowed_since(
        self, since_s: float, uuid: str, datagram: Datagram, *, inbound: bool
    ) -> bool:
        """Return whether the records have allowed a packet at a NIC at any moment since a time."""
        return any(
            until_s >= since_s and firewall.allows(datagram, inbound=inbound)
            for firewall, until_s in self._until_s[uuid].items()
        )

    def _has_moved(self, vm: Vm) -> bool:
        attempt = vm.status.attempt
        if vm.status.migration is not None or vm.status.unproven is not None:
            return True
        if attempt is None or attempt.state is AttemptState.ENDED:
            return False
        has_booted = (vm.id, attempt.generation) in self._replay.started
        return attempt.arrived or (attempt.state is AttemptState.RUNNING and not has_booted)


def are_connected(networks: Mapping[str, Network], one: Nic, other: Nic) -> bool:
    """Return whether two NICs share a network or a router."""
    here, there = (networks.get(nic.port.network_key) for nic in (one, other))
    if here is None or there is None:
        return False
    return here is there or here.router == there.router != ""


def _permits(group: SecurityGroup, peers: list[Nic]) -> Iterator[Permit]:
    for inbound, rules in ((True, group.inbound), (False, group.outbound)):
        for rule in rules:
            members = frozenset(peer.address for peer in peers if rule.group in peer.groups)
            yield Permit(inbound, rule, members)
