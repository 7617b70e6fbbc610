"""Maintains the secondary indexes of ``ClusterState`` over VMs."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from msgspec.structs import replace

from shared.derived.vm_properties import (
    group_names,
    held_addresses,
    images_of,
    is_watched,
    may_run_elsewhere,
    nodes_of,
    ovn_nics,
    ports_of,
)
from shared.model import AttemptState, Node, Power, Record, Vm

K = TypeVar("K")
VmFilter = Callable[[Vm, Node], bool]


class VmIndex:
    """Maps keys to VM ids. To update a VM, remove its old record and add the new one."""

    def __init__(self) -> None:
        self.by_image: dict[str, set[str]] = {}
        self.by_network: dict[str, set[str]] = {}
        self.by_group: dict[tuple[str, str], set[str]] = {}
        self.by_vm_group: dict[str, set[str]] = {}
        self.by_cloud: dict[str, set[str]] = {}
        self.ovn_nics = 0
        self.by_address: dict[tuple[str, str], str] = {}
        self.by_virtual_ip: dict[tuple[str, str], set[str]] = {}
        self.by_mac: dict[str, str] = {}
        self.by_domain: dict[str, str] = {}
        self.by_node: dict[str, set[str]] = {}
        # By node id: each filter's cached matches, with the node record that they are valid for.
        self.matches: dict[str, dict[VmFilter, tuple[Node, tuple[str, ...]]]] = {}
        self.unbound: set[str] = set()
        # Counts the changes of VMs that wait for a node.
        self.unbound_changes = 0
        self.to_start: set[str] = set()
        self.open_attempts: dict[tuple[str, str], set[str]] = {}
        self.claimed: set[str] = set()
        self.unproven: set[str] = set()
        self.with_next_size: dict[str, None] = {}
        self.expiring: set[str] = set()
        self.in_start_order: set[str] = set()
        # By tenant: the VMs with a start delay.
        self.delaying: dict[str, set[str]] = {}

    def add(self, vm: Vm) -> None:
        self._add_status(vm)
        self._add_parts(vm)

    def remove(self, vm: Vm) -> None:
        self._remove_status(vm)
        self._remove_parts(vm)

    def put_status(self, before: Record, after: Record) -> bool:
        """Update a VM of which only the status has changed, as in most writes; False for others."""
        if not (isinstance(before, Vm) and isinstance(after, Vm)):
            return False
        same = replace(before, status=after.status, updated_at=after.updated_at)
        # An adopted VM holds the addresses in its status.
        if after.adoption is not None or same != after:
            return False
        self._remove_status(before)
        self._add_status(after)
        # A twin that had the same addresses may be gone by now.
        for port in ports_of(after.id, after.spec, after.ports):
            self.by_mac[port.mac] = after.id
        for held in held_addresses(after):
            self.by_address.setdefault(held, after.id)
        return True

    def _remove_status(self, vm: Vm) -> None:
        self.unbound.discard(vm.id)
        self.to_start.discard(vm.id)
        self.claimed.discard(vm.id)
        self.unproven.discard(vm.id)
        self.with_next_size.pop(vm.id, None)
        self.expiring.discard(vm.id)
        self.in_start_order.discard(vm.id)
        for node_id in nodes_of(vm):
            discard_member(self.by_node, node_id, vm.id)
            self.matches.pop(node_id, None)
        if vm.status.attempt is not None:
            attempt = vm.status.attempt
            discard_member(self.open_attempts, (attempt.node, attempt.boot_id), vm.id)

    def _add_status(self, vm: Vm) -> None:
        attempt = vm.status.attempt
        has_ended = attempt is None or attempt.state is AttemptState.ENDED
        unproven = vm.status.unproven is not None
        if attempt is not None and not has_ended and not unproven:
            key = (attempt.node, attempt.boot_id)
            self.open_attempts.setdefault(key, set()).add(vm.id)
        for node_id in nodes_of(vm):
            self.by_node.setdefault(node_id, set()).add(vm.id)
            self.matches.pop(node_id, None)
        if vm.status.migration is not None:
            self.claimed.add(vm.id)
        if unproven:
            self.unproven.add(vm.id)
        if vm.next_size is not None:
            self.with_next_size[vm.id] = None
        if vm.expiry is not None and not vm.deleting:
            self.expiring.add(vm.id)
        if vm.status.start_order is not None:
            self.in_start_order.add(vm.id)
        held = (
            vm.status.migration is not None or may_run_elsewhere(vm) or unproven or is_watched(vm)
        )
        if vm.spec.power is Power.STOPPED or vm.deleting or not has_ended or held:
            return
        if vm.status.node is None:
            self.unbound.add(vm.id)
            self.unbound_changes += 1
        elif (claim := vm.status.backup) is None or not (claim.restores or claim.reverts):
            self.to_start.add(vm.id)

    def _add_parts(self, vm: Vm) -> None:
        if vm.adoption is not None:
            self.by_domain[vm.domain_uuid] = vm.id
        for image in images_of(vm):
            self.by_image.setdefault(image, set()).add(vm.id)
        for port in ports_of(vm.id, vm.spec, vm.ports):
            self.by_network.setdefault(port.network_key, set()).add(vm.id)
            self.by_mac[port.mac] = vm.id
            for address in port.reserved_ips:
                self.by_virtual_ip.setdefault((port.network_key, address), set()).add(vm.id)
        for name in group_names(vm):
            self.by_group.setdefault((vm.tenant, name), set()).add(vm.id)
        if vm.member is not None:
            self.by_vm_group.setdefault(vm.member.group, set()).add(vm.id)
        if vm.cloud is not None:
            self.by_cloud.setdefault(vm.cloud.cloud, set()).add(vm.id)
        if vm.spec.ha.start_delay_s:
            self.delaying.setdefault(vm.tenant, set()).add(vm.id)
        self.ovn_nics += ovn_nics(vm)
        for held in held_addresses(vm):
            # Around a migration back, a commit may name the new holder before the old one.
            if vm.transit is not None or held not in self.by_address:
                self.by_address[held] = vm.id

    def _remove_parts(self, vm: Vm) -> None:
        if self.by_domain.get(vm.domain_uuid) == vm.id:
            del self.by_domain[vm.domain_uuid]
        for image in images_of(vm):
            discard_member(self.by_image, image, vm.id)
        for port in ports_of(vm.id, vm.spec, vm.ports):
            discard_member(self.by_network, port.network_key, vm.id)
            if self.by_mac.get(port.mac) == vm.id:
                del self.by_mac[port.mac]
            for address in port.reserved_ips:
                discard_member(self.by_virtual_ip, (port.network_key, address), vm.id)
        for name in group_names(vm):
            discard_member(self.by_group, (vm.tenant, name), vm.id)
        if vm.member is not None:
            discard_member(self.by_vm_group, vm.member.group, vm.id)
        if vm.cloud is not None:
            discard_member(self.by_cloud, vm.cloud.cloud, vm.id)
        discard_member(self.delaying, vm.tenant, vm.id)
        self.ovn_nics -= ovn_nics(vm)
        for held in held_addresses(vm):
            if self.by_address.get(held) == vm.id:
                del self.by_address[held]


def discard_member(index: dict[K, set[str]], key: K, member: str) -> None:
    if key not in index:
        return
    index[key].discard(member)
    if not index[key]:
        del index[key]
