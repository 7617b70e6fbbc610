"""Reads the records, with the changes of a transaction laid over them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeVar

from controlplane.state.cluster_state import ClusterState, name_of
from controlplane.state.record_kinds import RESOURCES
from controlplane.state.unrecorded_index import UnrecordedIndex
from shared.catalog.index import CATALOG
from shared.derived.quotas import COUNTED, Amounts, added, growth
from shared.derived.vm_properties import (
    group_names,
    held_addresses,
    images_of,
    nodes_of,
    ovn_nics,
    ports_of,
)
from shared.errors import NotFound
from shared.journals.migration import MigrationClaim
from shared.model import DEFAULT_TENANT, Node, Operation, Record, Vm
from shared.records.cluster import Cluster
from shared.records.identity import Share, Tenant
from shared.records.images import Image
from shared.records.networks import Network
from shared.records.peering.recovery import RecoverySource
from shared.records.standbys import StandbySeries

R = TypeVar("R", bound=Record)

# Since this level, cluster-scoped objects have no tenant in history; release 0.4 shows only entries
# of the default tenant.
OWNERS_LEVEL = 4


def word_of(kind: type[Record]) -> str:
    """Return the word for a kind of resource in messages: as in commands, but with capitals."""
    noun, spaced = CATALOG.noun(RESOURCES[kind]), RESOURCES[kind].replace("-", " ")
    return noun if noun.lower() == spaced else spaced


class RecordView:
    """Without a transaction's changes, it shows the state as it is at each call."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._changes: dict[tuple[type[Record], str], Record | None] = {}
        # The kinds of all changes, also of those that were rolled back: most commands ask about
        # kinds of which nothing has changed.
        self._kinds: set[type[Record]] = set()
        # By node: the VMs whose changes concern it, also those that were rolled back.
        self._vms_changed_on: dict[str, set[str]] = {}
        # By kind, and by target: the operations that were written, also those rolled back.
        self._operations_written: dict[str, set[str]] = {}
        self._operations_written_on: dict[str, set[str]] = {}

    @staticmethod
    def without(state: ClusterState, kind: type[Record], record_id: str) -> RecordView:
        """Return the records as if one of them had been deleted."""
        view = RecordView(state)
        view._changes[kind, record_id] = None
        view._kinds.add(kind)
        return view

    def find(self, kind: type[R], record_id: str) -> R | None:
        if (kind, record_id) in self._changes:
            changed: R | None = self._changes[kind, record_id]  # type: ignore[assignment]
            return changed
        stored = self._state.get(kind, record_id)
        return None if stored is None else stored.record

    def revision_of(self, record_id: str) -> int | None:
        """Return the revision at which an object is stored: 0 once this transaction has changed it.

        None when there is no VM, node, operation, image or recovery source of that id.
        """
        for kind in (Vm, Node, Operation, Image, RecoverySource):
            if self.find(kind, record_id) is None:
                continue
            stored = self._state.get(kind, record_id)
            return 0 if stored is None or (kind, record_id) in self._changes else stored.revision
        return None

    def count(self, kind: type[Record]) -> int:
        """Return the number of records of a kind, including those that this transaction deletes."""
        new = sum(self._state.get(k, i) is None for k, i in self._changes if k is kind)
        return self._state.count(kind) + new

    def cluster(self) -> Cluster | None:
        return next(self._changed(Cluster), None) or self._state.cluster()

    @property
    def unrecorded(self) -> UnrecordedIndex:
        """The VMs without a record, as they were before this transaction."""
        return self._state.unrecorded

    def tenant_of_cell(self) -> str:
        """Return the tenant that history entries record for cluster-scoped objects."""
        cluster = self.cluster()
        is_finalized = cluster is not None and cluster.schema_level >= OWNERS_LEVEL
        return "" if is_finalized else DEFAULT_TENANT

    def vm(self, vm_id: str) -> Vm:
        """Return a VM. Raises NotFound."""
        vm = self.find(Vm, vm_id)
        if vm is None:
            raise NotFound(f"there is no VM {vm_id}")
        return vm

    def node(self, node_id: str) -> Node:
        """Return a node. Raises NotFound."""
        node = self.find(Node, node_id)
        if node is None:
            raise NotFound(f"there is no node {node_id}")
        return node

    def resource(self, kind: type[R], resource_id: str) -> R:
        """Return a resource, such as a flavor. Raises NotFound."""
        resource = self.find(kind, resource_id)
        if resource is None:
            raise NotFound(f"there is no {word_of(kind)} {resource_id}")
        return resource

    def vm_by_name(self, tenant: str, name: str) -> Vm | None:
        return self.by_name(Vm, name, tenant)

    def node_by_name(self, name: str) -> Node | None:
        return self.by_name(Node, name)

    def by_name(self, kind: type[R], name: str, tenant: str = "") -> R | None:
        """Return the record with a name; cluster-scoped records have no tenant."""
        for record in self._changed(kind):
            if getattr(record, "name", None) == name and name_of(record) == (kind, tenant, name):
                return record
        record_id = self._state.id_by_name(kind, name, tenant)
        found = None if record_id is None else self.find(kind, record_id)
        return found if found is not None and name_of(found) == (kind, tenant, name) else None

    def named(self, kind: type[R], reference: str, tenant: str = "") -> R | None:
        """Return the record with a name or an id; records of other tenants are not found."""
        found = self.by_name(kind, reference, tenant) or self.find(kind, reference)
        return None if found is None or name_of(found)[1] != tenant else found

    def vms_in_network(self, network: str) -> Iterator[Vm]:
        """Yield the VMs that have a NIC in a network, by the network's ``key``."""
        for vm in self._changed(Vm):
            if any(port.network_key == network for port in ports_of(vm.id, vm.spec, vm.ports)):
                yield vm
        for vm_id in self._state.vm_ids_in_network(network):
            if (Vm, vm_id) not in self._changes:
                yield self._state.vms[vm_id].record

    def vms_in_group(self, tenant: str, name: str) -> Iterator[Vm]:
        """Yield the VMs that have a NIC with a security group."""
        for vm in self._changed(Vm):
            if vm.tenant == tenant and name in group_names(vm):
                yield vm
        for vm_id in self._state.vm_ids_in_group(tenant, name):
            if (Vm, vm_id) not in self._changes:
                yield self._state.vms[vm_id].record

    def members_of(self, group_id: str) -> Iterator[Vm]:
        """Yield the members of a VM group, with this transaction's changes."""
        yield from (vm for vm in self._changed(Vm) if vm.member and vm.member.group == group_id)
        for vm in self._state.members_of(group_id):
            if (Vm, vm.id) not in self._changes:
                yield vm

    def has_start_delays(self, tenant: str) -> bool:
        """Return whether a VM of a tenant had a start delay before this transaction."""
        return bool(self._state.delaying_vm_ids(tenant))

    def vms_at(self, cloud_id: str) -> Iterator[Vm]:
        """Yield the VMs at a cloud, with this transaction's changes."""
        yield from (vm for vm in self._changed(Vm) if vm.cloud and vm.cloud.cloud == cloud_id)
        yield from (vm for vm in self._state.vms_at(cloud_id) if (Vm, vm.id) not in self._changes)

    def outside_networks(self) -> list[Network]:
        """Return the networks with an uplink, with this transaction's changes."""
        stored = (n for n in self._state.outside_networks() if (Network, n.id) not in self._changes)
        return [*stored, *(network for network in self._changed(Network) if network.outside)]

    def is_node_address(self, address: str) -> bool:
        return self._state.is_node_address(address)

    def ovn_nic_count(self) -> int:
        """Return the number of NICs in all overlay networks, with this transaction's changes."""
        more = sum(ovn_nics(after) - ovn_nics(before) for before, after in self.changes_of(Vm))
        return self._state.ovn_nic_count() + more

    def vm_id_by_mac(self, mac: str) -> str | None:
        for vm in self._changed(Vm):
            for port in ports_of(vm.id, vm.spec, vm.ports):
                if port.mac == mac:
                    return vm.id
        return self._unless_changed(self._state.vm_id_by_mac(mac))

    def vm_by_domain(self, domain_uuid: str) -> Vm | None:
        """Return the adopted VM whose domain has a UUID."""
        for vm in self._changed(Vm):
            if vm.adoption is not None and vm.domain_uuid == domain_uuid:
                return vm
        vm_id = self._state.vm_id_by_domain(domain_uuid)
        return None if vm_id is None else self.find(Vm, vm_id)

    def vm_id_by_address(self, network: str, address: str) -> str | None:
        """Return the VM that has an address (without its prefix length), by network key."""
        for vm in self._changed(Vm):
            if (network, address) in held_addresses(vm):
                return vm.id
        return self._unless_changed(self._state.vm_id_by_address(network, address))

    def vms_with_virtual_ip(self, network: str, address: str) -> list[Vm]:
        """Return the VMs that reserve an address as a virtual IP, by network key."""
        stored = self._state.vms_with_virtual_ip(network, address)
        return [vm for vm in stored if (Vm, vm.id) not in self._changes] + [
            vm
            for vm in self._changed(Vm)
            if any(p.network_key == network and address in p.reserved_ips for p in vm.ports)
        ]

    def _unless_changed(self, vm_id: str | None) -> str | None:
        return None if vm_id is None or (Vm, vm_id) in self._changes else vm_id

    def all_of(self, kind: type[R]) -> Iterator[R]:
        """Yield every record of a kind, with this transaction's changes, in no order."""
        yield from self._changed(kind)
        for stored in self._state.all_of(kind):
            if (kind, stored.record.id) not in self._changes:
                yield stored.record

    def shares(self) -> Iterator[Share]:
        """Yield every share, with this transaction's changes, in no order."""
        return self.all_of(Share)

    def nodes(self) -> Iterator[Node]:
        """Yield every node, with this transaction's changes, in no order."""
        return self.all_of(Node)

    def configures(self, network: str) -> bool:
        """Return whether the configuration of any node has a network of that name."""
        return any(node.inventory and network in node.inventory.networks for node in self.nodes())

    def vms_on(self, node_id: str) -> Iterator[Vm]:
        """Yield the VMs that a node may have anything of, with this transaction's changes."""
        for vm in self._changed(Vm):
            if node_id in nodes_of(vm):
                yield vm
        for vm_id in self._state.vm_ids_on(node_id):
            if (Vm, vm_id) not in self._changes:
                yield self._state.vms[vm_id].record

    def vms_of_image(self, image_id: str) -> Iterator[Vm]:
        """Yield the VMs that use an image, with this transaction's changes."""
        for vm in self._changed(Vm):
            if image_id in images_of(vm):
                yield vm
        for vm_id in self._state.vm_ids_of_image(image_id):
            if (Vm, vm_id) not in self._changes:
                yield self._state.vms[vm_id].record

    def claims(self) -> Iterator[MigrationClaim]:
        """Yield the open migrations, with this transaction's changes."""
        for vm in self._changed(Vm):
            if vm.status.migration is not None:
                yield vm.status.migration
        for vm_id in self._state.claimed_vm_ids():
            claim = self._state.vms[vm_id].record.status.migration
            if (Vm, vm_id) not in self._changes and claim is not None:
                yield claim

    def operations_on(self, target: str) -> list[Operation]:
        """Return the open operations on an object, oldest first."""
        ids = {*self._state.operation_ids_on(target), *self._operations_written_on.get(target, ())}
        found = [self.find(Operation, operation_id) for operation_id in sorted(ids)]
        return [op for op in found if op is not None and op.target == target]

    def standby_series_of(self, vm_id: str) -> list[StandbySeries]:
        """Return the series of copies that nodes keep of a VM, oldest first."""
        found = [each for each in self._changed(StandbySeries) if each.vm == vm_id]
        for each in self._state.standby_series_of(vm_id):
            if (StandbySeries, each.id) not in self._changes:
                found.append(each)
        return sorted(found, key=lambda series: series.id)

    def changes_of(self, kind: type[R]) -> Iterator[tuple[R | None, R | None]]:
        """Yield (before, after) of each record of a kind that this transaction changes."""
        if kind not in self._kinds:
            return
        for (changed_kind, record_id), after in self._changes.items():
            if changed_kind is kind:
                stored = self._state.get(kind, record_id)
                yield None if stored is None else stored.record, after  # type: ignore[misc]

    def written_operation_ids(self, kind: str) -> list[str]:
        """Return the ids of the operations of a kind that this transaction may have written."""
        return sorted(self._operations_written.get(kind, ()))

    def vm_changes_on(self, node_id: str) -> Iterator[tuple[Vm | None, Vm | None]]:
        """Yield (before, after) of each changed VM that a node may have, or had, anything of."""
        for vm_id in self._vms_changed_on.get(node_id, ()):
            if (Vm, vm_id) in self._changes:
                stored = self._state.get(Vm, vm_id)
                yield None if stored is None else stored.record, self.find(Vm, vm_id)

    def has_quotas(self) -> bool:
        """Return whether any tenant may have a quota."""
        return self._state.has_quotas() or Tenant in self._kinds

    def usage(self, tenant: str) -> Amounts:
        """Return what a tenant uses of its quota, with this transaction's changes."""
        usage = self._state.usage(tenant)
        for kind in COUNTED:
            for before, after in self.changes_of(kind):
                record = after or before
                if isinstance(record, COUNTED) and record.tenant == tenant:
                    usage = added(usage, growth(before, after))
        return usage

    def _changed(self, kind: type[R]) -> Iterator[R]:
        if kind not in self._kinds:
            return
        for (changed_kind, _), record in self._changes.items():
            if changed_kind is kind and record is not None:
                yield record  # type: ignore[misc]
