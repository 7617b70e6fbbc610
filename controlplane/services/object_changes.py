"""Finds the objects whose rows may have changed since a revision.

A row also shows parts of other records: that of a VM has its node's state, that of a node the sums
of its VMs. So a change of one record marks all rows that depend on it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

from controlplane.commands.network.routing import backend_part
from controlplane.commands.node.fencing import FENCE
from controlplane.scheduler.vm_loads import loads_of
from controlplane.services.schemas.requests import ObjectKind
from controlplane.state.cluster_state import ClusterState, Versioned
from controlplane.state.record_kinds import RESOURCES
from shared.derived import standby_rules
from shared.derived.backup_coverage import covers
from shared.derived.quotas import COUNTED, amounts_of
from shared.derived.vm_properties import (
    has_migrated,
    images_of,
    is_deleted,
    is_watched,
    nodes_of,
    ports_of,
)
from shared.journals.migration import DrainJournal
from shared.model import Node, NodeState, Operation, Record, Vm
from shared.parts.inventory import Inventory
from shared.records.alerts import Alert, Silence, is_matched
from shared.records.backups import BackupPlan
from shared.records.identity import ServiceAccount, Share, Tenant, User
from shared.records.network.routers import FloatingIp, LoadBalancer, Router
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network
from shared.records.sign_on import IdentityProvider
from shared.records.standbys import Standby
from shared.records.vm_groups import VmGroup

R = TypeVar("R", bound=Record)
# Records by id as they were at a revision; None for those that did not exist.
Before = dict[str, Versioned[Any] | None]
# All that they have been since then, newest first, without the present ones.
Versions = dict[str, list[Versioned[Any] | None]]

RECORDS: dict[ObjectKind, type[Record]] = {
    ObjectKind.VM: Vm,
    ObjectKind.NODE: Node,
    ObjectKind.OPERATION: Operation,
    ObjectKind.ALERT: Alert,
    **{ObjectKind(name): kind for kind, name in RESOURCES.items()},
}


class ObjectChanges:
    """The changes after a revision that the state still keeps; valid until the next ``await``."""

    def __init__(self, state: ClusterState, revision: int) -> None:
        self._state = state
        self._revision = revision
        self._versions: dict[type[Record], Versions] = {}
        self._objects: dict[ObjectKind, Before] = {}
        self._unknown: dict[ObjectKind, bool] = {}
        self._dependents: dict[ObjectKind, Callable[[], Iterable[str]]] = {
            ObjectKind.VM: self._vms,
            ObjectKind.NODE: self._nodes,
            ObjectKind.OPERATION: self._operations,
            ObjectKind.ALERT: self._alerts,
            ObjectKind("image"): self._images,
            ObjectKind("volume"): self._volumes,
            ObjectKind("network"): self._networks,
            ObjectKind("security-group"): lambda: self._of_tenant_networks(SecurityGroup),
            ObjectKind("router"): lambda: self._of_tenant_networks(Router),
            ObjectKind("floating-ip"): lambda: self._of_tenant_networks(FloatingIp),
            ObjectKind("load-balancer"): lambda: self._of_tenant_networks(LoadBalancer),
            ObjectKind("vm-group"): self._vm_groups,
            ObjectKind("backup-plan"): self._plans,
            ObjectKind("standby"): self._standbys,
            ObjectKind("tenant"): self._tenants,
            ObjectKind("user"): lambda: self._accounts(User),
            ObjectKind("service-account"): lambda: self._accounts(ServiceAccount),
            ObjectKind("identity-provider"): self._providers,
            ObjectKind("maintenance-run"): self._maintenance_runs,
        }

    def objects(self, kind: ObjectKind) -> Before:
        """Return the objects whose rows may have changed, as their own records were."""
        found = self._objects.get(kind)
        if found is None:
            found = self._objects[kind] = dict(self.records(RECORDS[kind]))
            dependents = self._dependents.get(kind, tuple)
            for object_id in (*dependents(), *self.records(Share)):
                versioned = self._state.get(RECORDS[kind], object_id)
                if versioned is not None:
                    found.setdefault(object_id, versioned)
        return found

    def has_unknown(self, kind: ObjectKind) -> bool:
        """Return whether an object of a kind has come and gone, and nothing more is known of it.

        This replica has then applied both changes at once.
        """
        found = self._unknown.get(kind)
        if found is None:
            record = RECORDS[kind]
            found = self._unknown[kind] = any(
                not any(known) and self._state.get(record, object_id) is None
                for object_id, known in self.versions(record).items()
            )
        return found

    def versions(self, kind: type[Record]) -> Versions:
        """Return the records of a kind that have changed, with all that they have been."""
        found = self._versions.get(kind)
        if found is None:
            found = self._versions[kind] = self._state.past.versions(kind, self._revision)
        return found

    def records(self, kind: type[Record]) -> Before:
        """Return the records of a kind that have changed, as they were."""
        return {record_id: known[-1] for record_id, known in self.versions(kind).items()}

    def _changes(self, kind: type[R]) -> Iterator[tuple[R | None, R | None]]:
        """Yield the changed records of a kind, each as it was and as it is."""
        for record_id, before in self.records(kind).items():
            yield None if before is None else before.record, self._state.find(kind, record_id)

    def _vms(self) -> Iterator[str]:
        for before, now in self._changes(Node):
            node = now or before
            if node is not None and _shown_by_vms(before) != _shown_by_vms(now):
                on_it = self._state.vms_on(node.id)
                yield from (each.record.id for each in on_it if each.record.status.node == node.id)

    def _nodes(self) -> Iterator[str]:
        for before, now in self._changes(Vm):
            yield from _differing(_allocation(before), _allocation(now))
            # Whether an unreachable node needs an operator depends on what its VMs wait for.
            yield from (
                each for each in _nodes_of(before) | _nodes_of(now) if self._is_unreachable(each)
            )
        for earlier, operation in self._changes(Operation):
            yield from (each.target for each in (earlier, operation) if each and each.kind == FENCE)
        if any(cluster.revision > self._revision for cluster in self._state.clusters.values()):
            yield from self._state.nodes

    def _is_unreachable(self, node_id: str) -> bool:
        node = self._state.find(Node, node_id)
        return node is not None and node.state is NodeState.SILENT

    def _operations(self) -> Iterator[str]:
        """Yield the drains whose number of VMs has changed, and what may wait for another node."""
        for before, now in self._changes(Vm):
            for node_id in _nodes_of(before) ^ _nodes_of(now):
                for operation_id in self._state.operation_ids_on(node_id):
                    if isinstance(self._state.operations[operation_id].record.saga, DrainJournal):
                        yield operation_id
            vm = now or before
            if vm is not None and _in_order(before) != _in_order(now):
                yield from self._state.operation_ids_on(vm.id)
        for earlier, node in self._changes(Node):
            changed = node or earlier
            if changed is not None and _shown_by_vms(earlier) != _shown_by_vms(node):
                for object_id in (changed.id, *self._state.vm_ids_on(changed.id)):
                    yield from self._state.operation_ids_on(object_id)

    def _alerts(self) -> Iterator[str]:
        """Yield the alerts that are silenced since, or no longer."""
        for change in self._changes(Silence):
            for versioned in self._state.all_of(Alert):
                if any(each and is_matched(each.match, versioned.record) for each in change):
                    yield versioned.record.id

    def _images(self) -> Iterator[str]:
        for before, now in self._changes(Vm):
            yield from _set_of(images_of, before) ^ _set_of(images_of, now)

    def _volumes(self) -> Iterator[str]:
        for before, now in self._changes(Vm):
            if before is None or now is None or _place(before) != _place(now):
                vms = [each for each in (before, now) if each is not None]
                yield from (disk.volume for vm in vms for disk in vm.spec.disks if disk.volume)
                yield from (each.volume for vm in vms for each in vm.status.salvaged)

    def _networks(self) -> Iterator[str]:
        if any(_shown_by_networks(*change) for change in self._changes(Node)):
            yield from self._state.networks
        if any(self._changes(Network)):
            yield from (key for key, stored in self._state.networks.items() if stored.record.trunk)
        for before, now in self._changes(Vm):
            for key in _set_of(_networks_of, before) ^ _set_of(_networks_of, now):
                yield self._state.id_by_name(Network, key) or key

    def _of_tenant_networks(
        self, kind: type[SecurityGroup | Router | FloatingIp | LoadBalancer]
    ) -> Iterator[str]:
        """Yield the records of the tenants in which a NIC, a group or a route has changed.

        Routers and balancers also show the state of nodes, and of OVN.
        """
        if not self._state.count(kind):
            return
        related: tuple[type[Any], ...] = (Network, SecurityGroup, LoadBalancer, VmGroup)
        changes = [change for other in related for change in self._changes(other)]
        changes += (
            vms for vms in self._changes(Vm) if _connections(vms[0]) != _connections(vms[1])
        )
        tenants = {record.tenant for change in changes for record in change if record is not None}
        clusters = self._state.clusters.values()
        is_for_all = kind in (Router, LoadBalancer) and (
            self.records(Node) or any(cluster.revision > self._revision for cluster in clusters)
        )
        for stored in self._state.all_of(kind):
            if is_for_all or stored.record.tenant in tenants:
                yield stored.record.id

    def _vm_groups(self) -> Iterator[str]:
        """Yield the groups whose members have changed, or the nodes or balancers of these."""
        if self._state.count(VmGroup) and (self.records(Node) or self.records(LoadBalancer)):
            yield from (stored.record.id for stored in self._state.all_of(VmGroup))
        elif self._state.count(VmGroup):
            vms = (vm for change in self._changes(Vm) for vm in change if vm is not None)
            yield from (vm.member.group for vm in vms if vm.member is not None)

    def _plans(self) -> Iterator[str]:
        """Yield the backup plans that cover more VMs since, or fewer."""
        for before, now in self._changes(Vm):
            if _shown_by_plans(before) == _shown_by_plans(now):
                continue
            for versioned in self._state.all_of(BackupPlan):
                plan = versioned.record
                if len({vm is not None and covers(plan, vm) for vm in (before, now)}) > 1:
                    yield plan.id

    def _standbys(self) -> Iterator[str]:
        """Yield the standbys whose VMs may be others since, and those whose node is gone."""
        standbys = [versioned.record for versioned in self._state.all_of(Standby)]
        for before, now in self._changes(Vm) if standbys else ():
            if _shown_by_standbys(before) == _shown_by_standbys(now):
                continue
            vms = [vm for vm in (before, now) if vm is not None]
            for standby in standbys:
                if any(standby.vm == vm.id or standby_rules.covers(standby, vm) for vm in vms):
                    yield standby.id
        for earlier, node in self._changes(Node):
            if earlier is not None and node is None:
                yield from (standby.id for standby in standbys if standby.node == earlier.id)

    def _tenants(self) -> Iterator[str]:
        counted: tuple[type[Any], ...] = COUNTED
        for kind in counted:
            for before, now in self._changes(kind):
                if amounts_of(before) != amounts_of(now):
                    yield from (each.tenant for each in (before, now) if each is not None)

    def _accounts(self, kind: type[User] | type[ServiceAccount]) -> Iterator[str]:
        """Yield the accounts that show something of a changed provider, or of a tenant that is new
        or deleted.
        """
        tenants, providers = self._come_or_gone(), self.records(IdentityProvider)
        for versioned in self._state.all_of(kind) if tenants or providers else ():
            account = versioned.record
            has_provider = account.logins if isinstance(account, User) else account.trusts
            if has_provider or not tenants.isdisjoint(account.roles):
                yield account.id

    def _providers(self) -> Iterator[str]:
        """Yield all if a tenant of their rules may be gone, or the public URL have changed."""
        is_set = any(cluster.revision > self._revision for cluster in self._state.clusters.values())
        if is_set or self._come_or_gone():
            yield from (each.record.id for each in self._state.all_of(IdentityProvider))

    def _maintenance_runs(self) -> Iterator[str]:
        for change in self._changes(Node):
            yield from (node.maintenance.run for node in change if node and node.maintenance)

    def _come_or_gone(self) -> set[str]:
        """Return the tenants that are new or deleted."""
        return {
            tenant_id
            for tenant_id, before in self.records(Tenant).items()
            if (before is None) != (self._state.get(Tenant, tenant_id) is None)
        }


def _shown_by_vms(node: Node | None) -> object:
    """Return the parts of a node's record that the rows of its VMs depend on."""
    if node is None:
        return None
    has_power = node.power is not None and bool(node.power.devices)
    stalled = node.inventory.stalled_pools if node.inventory else {}
    watchdog = node.watchdog and (node.watchdog.enabled, node.watchdog.hold)
    return node.name, node.state, node.unreachable_since, node.off, has_power, watchdog, stalled


def _shown_by_networks(before: Node | None, now: Node | None) -> bool:
    """Return whether a node may have got or lost a network."""
    parts = [each and (each.name, _offered(each.inventory)) for each in (before, now)]
    return parts[0] != parts[1]


def _offered(has: Inventory | None) -> object:
    return has and (has.networks, has.bridges, has.ovn and (has.ovn.mtu, has.ovn.uplinks))


def _connections(vm: Vm | None) -> object:
    return vm and (vm.name, vm.spec.nics, vm.status.node, backend_part(vm))


def _shown_by_plans(vm: Vm | None) -> object:
    return vm and (vm.labels, is_deleted(vm), is_watched(vm), has_migrated(vm))


def _shown_by_standbys(vm: Vm | None) -> object:
    return vm and (vm.name, vm.labels, vm.deleting)


def _allocation(vm: Vm | None) -> dict[str, object]:
    """Return what a VM adds to the sums of each of its nodes."""
    if vm is None:
        return {}
    loads = loads_of(vm)
    counts = not is_deleted(vm), is_watched(vm)
    sizes = {node_id: (load.vcpus, load.memory_mib) for node_id, load in loads.items()}
    return {node_id: (sizes.get(node_id), counts) for node_id in nodes_of(vm)}


def _differing(before: dict[str, object], now: dict[str, object]) -> Iterator[str]:
    return (key for key in before.keys() | now.keys() if before.get(key) != now.get(key))


def _set_of(parts: Callable[[Vm], Iterable[str]], vm: Vm | None) -> set[str]:
    return set() if vm is None else set(parts(vm))


def _nodes_of(vm: Vm | None) -> set[str]:
    return _set_of(nodes_of, vm)


def _in_order(vm: Vm | None) -> tuple[str, ...]:
    return () if vm is None else nodes_of(vm)


def _networks_of(vm: Vm) -> Iterator[str]:
    return (port.network_key for port in ports_of(vm.id, vm.spec, vm.ports))


def _place(vm: Vm) -> object:
    return vm.name, vm.status.node
