"""The cluster's records in memory, with the indexes that decisions need.

The leader's copy is advanced by its own commits; a follower's by the informer. Both call ``put``
and ``remove``, record by record, with etcd's revision.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, Generic, TypeVar

from msgspec import Struct

from controlplane.state.node_addresses import NodeAddresses
from controlplane.state.record_history import RecordHistory
from controlplane.state.record_kinds import IDENTITY, LISTED, NAMED, OTHERS, RESOURCES
from controlplane.state.unrecorded_index import UnrecordedIndex
from controlplane.state.vm_index import VmFilter, VmIndex, discard_member
from shared.derived.quotas import (
    COUNTED,
    NOTHING,
    UNLIMITED,
    Amounts,
    added,
    amounts_of,
    subtracted,
)
from shared.derived.vm_sizes import CommonSizes, SizeCounts
from shared.model import Node, Operation, Record, Vm
from shared.parts.placement_policies import PlacementPolicy
from shared.records.admission import Admission, JoinToken
from shared.records.cloud_init import SealedSeed, SshKey
from shared.records.cluster import Cluster
from shared.records.flavors import Flavor
from shared.records.history_entries import HistoryEntry
from shared.records.idempotency import IdempotencyRecord
from shared.records.identity import (
    ApiKey,
    Share,
    Tenant,
)
from shared.records.images import Image, ImageState
from shared.records.networks import Network
from shared.records.standbys import StandbySeries
from shared.records.templates import Template
from shared.records.volumes import Volume
from shared.text.names import normal_name

R = TypeVar("R", bound=Record)
Observer = Callable[[Record | None, Record | None], None]
HistoryObserver = Callable[[HistoryEntry], None]


class Versioned(Struct, Generic[R], frozen=True, gc=False):
    """A record and the revision at which etcd stored it."""

    record: R
    revision: int


class RecordsAt(Struct, Generic[R], frozen=True):
    """The records of one kind as they were at a revision; valid until the next ``await``.

    ``ids_now`` returns the present ids, oldest first.
    """

    now: dict[str, Versioned[R]]
    before: dict[str, Versioned[R] | None]
    ids_now: Callable[[], Sequence[str]]

    def get(self, record_id: str) -> Versioned[R] | None:
        if record_id in self.before:
            return self.before[record_id]
        return self.now.get(record_id)

    def finder(self) -> Callable[[str], Versioned[R] | None]:
        """Return ``get``, or a faster equivalent if no record has changed since the revision."""
        return self.get if self.before else self.now.get

    def ids(self) -> Sequence[str]:
        """Return all ids, oldest first."""
        gone = [
            i for i, versioned in self.before.items() if versioned is not None and i not in self.now
        ]
        new = {i for i, versioned in self.before.items() if versioned is None and i in self.now}
        if not gone and not new:
            return self.ids_now()
        return sorted([*(i for i in self.ids_now() if i not in new), *gone])


class Changes:
    """Wakes all tasks that wait for the next change, without saying what changed."""

    def __init__(self) -> None:
        self._waiters: dict[asyncio.Future[None], None] = {}

    def notify(self) -> None:
        waiters, self._waiters = self._waiters, {}
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    def next(self) -> asyncio.Future[None]:
        """Return a future that is done at the next change; cancel it if unused."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[waiter] = None
        # Remove cancelled waiters at once: in an idle cluster they would accumulate.
        waiter.add_done_callback(lambda done: self._waiters.pop(done, None))
        return waiter

    async def wait(self) -> None:
        await self.next()


class ClusterState:
    """All records, and the part of history that etcd still holds.

    ``revision`` is the moment that they show; 0 until the first listing is whole.
    """

    def __init__(self) -> None:
        self.revision = 0
        self.changes = Changes()
        # Set by the informer: whether etcd has a record of a kind that cannot be decoded.
        self.has_unreadable: Callable[[type[Record]], bool] = lambda kind: False
        self._first_records = Changes()
        self._tables: dict[type[Record], dict[str, Versioned[Any]]] = {
            kind: {} for kind in (*OTHERS, *RESOURCES)
        }
        # Short names for the tables that are read most; ``all_of`` and ``get`` reach every one.
        self.clusters = self._table(Cluster)
        self.vms = self._table(Vm)
        self.nodes = self._table(Node)
        self.operations = self._table(Operation)
        self.api_keys = self._table(ApiKey)
        self.idempotency = self._table(IdempotencyRecord)
        self.join_tokens = self._table(JoinToken)
        self.admissions = self._table(Admission)
        self.images = self._table(Image)
        self.networks = self._table(Network)
        self.ssh_keys = self._table(SshKey)
        self.seeds = self._table(SealedSeed)
        self.volumes = self._table(Volume)
        self.flavors = self._table(Flavor)
        self.templates = self._table(Template)
        # Changes whenever somebody may have other permissions than before.
        self.identity_version = 0
        self.history: dict[int, HistoryEntry] = {}
        self.last_seq = 0
        self.past: RecordHistory[Versioned[Any]] = RecordHistory()
        self._observers: list[Observer] = []
        self._history_observers: list[HistoryObserver] = []
        # The ids of the kinds that were listed since the last creation or deletion.
        self._sorted_ids: dict[type[Record], tuple[str, ...]] = {}
        self._names: dict[tuple[type[Record], str, str], str] = {}
        self._usage: dict[str, Amounts] = {}
        self._limited: set[str] = set()
        self._policies: dict[str, PlacementPolicy] = {}
        self._sizes = SizeCounts()
        # The VMs of each tenant, in the order in which they came, so that sorting them is quick.
        self._vms_of: dict[str, dict[str, None]] = {}
        self._vm_index = VmIndex()
        self.unrecorded = UnrecordedIndex()
        self._node_addresses = NodeAddresses()
        self._ovn_networks: set[str] = set()
        self._outside_networks: dict[str, Network] = {}
        self._unready_images: set[str] = set()
        self._operations_on: dict[str, set[str]] = {}
        self._sagas: set[str] = set()
        self._series_of: dict[str, set[str]] = {}
        self._series_on: dict[str, set[str]] = {}

    @property
    def unbound_changes(self) -> int:
        """The number of changes so far to VMs that wait for a node."""
        return self._vm_index.unbound_changes

    def id_by_name(self, kind: type[Record], name: str, tenant: str = "") -> str | None:
        """Return the id of the record with a name; cluster-scoped records have no tenant."""
        return self._names.get((kind, tenant, name))

    def named(self, kind: type[R], reference: str, tenant: str = "") -> R | None:
        """Return the record of ``get_named`` without its revision."""
        versioned = self.get_named(kind, reference, tenant)
        return None if versioned is None else versioned.record

    def get_named(self, kind: type[R], reference: str, tenant: str = "") -> Versioned[R] | None:
        """Return the record with an id or a name, unless it belongs to another tenant.

        Names of accounts, tenants and providers may have capitals, and spaces around them.
        """
        table = self._table(kind)
        versioned = table.get(self._names.get((kind, tenant, reference), reference))
        if versioned is None and kind in IDENTITY:
            versioned = table.get(self.id_by_name(kind, normal_name(reference), tenant) or "")
        if versioned is None or name_of(versioned.record)[1] != tenant:
            return None
        return versioned

    def vm_id_by_name(self, tenant: str, name: str) -> str | None:
        return self.id_by_name(Vm, name, tenant)

    def vm_ids_of_image(self, image_id: str) -> Iterable[str]:
        """Return the VMs that have a disk that began with an image, in no order."""
        return self._vm_index.by_image.get(image_id, ())

    def vm_ids_in_network(self, network: str) -> Iterable[str]:
        """Return the VMs that have a NIC in the network with a ``key``, in no order."""
        return self._vm_index.by_network.get(network, ())

    def used_network_keys(self) -> Collection[str]:
        """Return the keys of the networks that have NICs, also of those without a record."""
        return self._vm_index.by_network.keys()

    def ovn_network_ids(self) -> Collection[str]:
        """Return the overlay networks of all tenants, in no order."""
        return self._ovn_networks

    def outside_networks(self) -> Collection[Network]:
        """Return the networks with an uplink, in no order."""
        return self._outside_networks.values()

    def is_node_address(self, address: str) -> bool:
        return address in self._node_addresses

    def vm_ids_in_group(self, tenant: str, name: str) -> Collection[str]:
        """Return the VMs that have a NIC with a security group, in no order."""
        return self._vm_index.by_group.get((tenant, name), ())

    def members_of(self, group_id: str) -> Iterator[Vm]:
        """Yield the members of a VM group, in no order."""
        return (self.vms[vm_id].record for vm_id in self._vm_index.by_vm_group.get(group_id, ()))

    def vms_at(self, cloud_id: str) -> Iterator[Vm]:
        """Yield the VMs at a cloud, in no order."""
        return (self.vms[vm_id].record for vm_id in self._vm_index.by_cloud.get(cloud_id, ()))

    def ovn_nic_count(self) -> int:
        """Return the number of NICs in all overlay networks."""
        return self._vm_index.ovn_nics

    def unready_image_ids(self) -> list[str]:
        """Return the images that are still to come, oldest first."""
        return sorted(self._unready_images)

    def vm_id_by_mac(self, mac: str) -> str | None:
        return self._vm_index.by_mac.get(mac)

    def vm_id_by_domain(self, domain_uuid: str) -> str | None:
        """Return the adopted VM whose domain has a UUID."""
        return self._vm_index.by_domain.get(domain_uuid)

    def vm_id_by_address(self, network: str, address: str) -> str | None:
        """Return the VM that was given an address, without its prefix length, by network key."""
        return self._vm_index.by_address.get((network, address))

    def vms_with_virtual_ip(self, network: str, address: str) -> list[Vm]:
        """Return the VMs that reserve an address as a virtual IP, by network key."""
        vm_ids = self._vm_index.by_virtual_ip.get((network, address), ())
        return [self.vms[vm_id].record for vm_id in sorted(vm_ids)]

    def usage(self, tenant: str) -> Amounts:
        """Return what a tenant uses of its quota."""
        return self._usage.get(tenant, NOTHING)

    def has_quotas(self) -> bool:
        """Return whether any tenant has a limit."""
        return bool(self._limited)

    def tenant_policies(self) -> dict[str, PlacementPolicy]:
        """Return the placement policies of the tenants that have one, by their ids."""
        return dict(self._policies)

    def common_sizes(self) -> CommonSizes:
        """Return the most frequent sizes of VMs; they change only with many VMs."""
        return self._sizes.common()

    def vm_count(self, tenant: str) -> int:
        """Return how many VMs a tenant has, without those at clouds."""
        return self.usage(tenant)[0]

    def vm_ids_of(self, tenant: str) -> Collection[str]:
        """Return the VMs of a tenant, roughly the oldest first."""
        return self._vms_of.get(tenant, {})

    def node_id_by_name(self, name: str) -> str | None:
        return self.id_by_name(Node, name)

    def vcpus_of(self, vm_id: str) -> int:
        """Return the vCPUs of a VM; 0 if there is no such VM."""
        stored = self.vms.get(vm_id)
        return 0 if stored is None else stored.record.spec.vcpus

    def vm_ids_on(self, node_id: str) -> list[str]:
        """Return the VMs of which a node holds, or may hold, something, oldest first."""
        return sorted(self._vm_index.by_node.get(node_id, ()))

    def matching_vm_ids_on(self, node: Node, matches: VmFilter) -> tuple[str, ...]:
        """Return those of ``vm_ids_on`` that match a pure, module-level function.

        The result is cached until the node or one of its VMs changes. After an outage, a scan of
        all unreachable nodes for each request would leave the leader no time to greet their agents.
        """
        if node.id not in self._vm_index.by_node:
            return ()
        cache = self._vm_index.matches.setdefault(node.id, {})
        if matches not in cache or cache[matches][0] is not node:
            vms = (self.vms[vm_id].record for vm_id in self.vm_ids_on(node.id))
            cache[matches] = node, tuple(vm.id for vm in vms if matches(vm, node))
        return cache[matches][1]

    def claimed_vm_ids(self) -> Iterable[str]:
        """Return the VMs with an open migration, in no order."""
        return self._vm_index.claimed

    def unproven_vm_ids(self) -> list[str]:
        """Return the VMs of which only a restored backup says where they are, oldest first."""
        return sorted(self._vm_index.unproven)

    def vm_ids_with_next_size(self) -> Iterable[str]:
        """Return the VMs that wait for another size, the one that changed last at the end."""
        return self._vm_index.with_next_size

    def expiring_vm_ids(self) -> Collection[str]:
        """Return the VMs that have an expiry and are not being deleted, in no order."""
        return self._vm_index.expiring

    def standby_series_of(self, vm_id: str) -> list[StandbySeries]:
        """Return the series of copies that nodes keep of a VM, oldest first."""
        table = self._table(StandbySeries)
        return [table[each].record for each in sorted(self._series_of.get(vm_id, ()))]

    def standby_series_on(self, node_id: str) -> list[StandbySeries]:
        """Return the series of copies that a node stores, oldest first."""
        table = self._table(StandbySeries)
        return [table[each].record for each in sorted(self._series_on.get(node_id, ()))]

    def standby_nodes(self) -> dict[str, tuple[str, ...]]:
        """Return the nodes that store or receive standby copies, by the id of the VM."""
        found: dict[str, tuple[str, ...]] = {}
        for stored in self.all_of(StandbySeries):
            if (series := stored.record).node and not series.deleting:
                found[series.vm] = (*found.get(series.vm, ()), series.node)
        return found

    def saga_ids(self) -> list[str]:
        """Return the open operations that are sagas, oldest first."""
        return sorted(self._sagas)

    def vm_ids_to_place(self) -> list[str]:
        """Return the VMs that should run and have no node, oldest first."""
        return sorted(self._vm_index.unbound)

    def vm_ids_to_start(self) -> list[str]:
        """Return the VMs that should run, have a node and no open attempt, oldest first."""
        return sorted(self._vm_index.to_start)

    def vm_ids_in_start_order(self) -> list[str]:
        """Return the VMs that have ``status.start_order``, oldest first."""
        return sorted(self._vm_index.in_start_order)

    def delaying_vm_ids(self, tenant: str) -> Collection[str]:
        """Return a tenant's VMs with a start delay, in no order."""
        return self._vm_index.delaying.get(tenant, ())

    def lost_attempts(self) -> list[str]:
        """Return the VMs whose node has booted since their open attempt began, oldest first."""
        lost: list[str] = []
        for (node_id, boot_id), vm_ids in self._vm_index.open_attempts.items():
            node = self.nodes.get(node_id)
            if node is not None and node.record.boot_id != boot_id:
                lost += vm_ids
        return sorted(lost)

    def observe(self, observer: Observer) -> None:
        """Call ``observer(before, after)`` for every record that is put or removed from now on."""
        self._observers.append(observer)

    def unobserve(self, observer: Observer) -> None:
        self._observers.remove(observer)

    def operation_ids_on(self, target: str) -> Iterable[str]:
        return self._operations_on.get(target, ())

    def newest_operation_on(self, target: str) -> Operation | None:
        """Return the open operation on an object that began last."""
        newest = max(self.operation_ids_on(target), default=None)
        return None if newest is None else self.operations[newest].record

    def vms_on(self, node_id: str) -> Iterator[Versioned[Vm]]:
        for vm_id in self.vm_ids_on(node_id):
            yield self.vms[vm_id]

    def cluster(self) -> Cluster | None:
        """Return the cluster record; None until the cluster has been bootstrapped."""
        # Each request calls this several times, and a generator would be slower.
        for versioned in self.clusters.values():
            return versioned.record
        return None

    def record_ids(self) -> Iterator[tuple[type[Record], str]]:
        for kind, table in self._tables.items():
            for record_id in table:
                yield kind, record_id

    def get(self, kind: type[R], record_id: str) -> Versioned[R] | None:
        return self._table(kind).get(record_id)

    def find(self, kind: type[R], record_id: str) -> R | None:
        """Return a record without its revision."""
        versioned = self.get(kind, record_id)
        return None if versioned is None else versioned.record

    def shares(self) -> Iterator[Share]:
        """Yield every share, in no order."""
        return (versioned.record for versioned in self.all_of(Share))

    def all_of(self, kind: type[R]) -> Iterable[Versioned[R]]:
        """Return every record of a kind, in no order."""
        return self._table(kind).values()

    def record_count(self) -> int:
        return sum(map(len, self._tables.values()))

    def count(self, kind: type[Record]) -> int:
        return len(self._table(kind))

    async def until_any(self, *kinds: type[Record]) -> None:
        """Wait until there is a record of one of these kinds."""
        while not any(map(self.count, kinds)):
            await self._first_records.wait()

    def put(self, record: Record, revision: int) -> None:
        """Store a record that etcd has at ``revision``."""
        table = self._table(type(record))
        before = table.get(record.id)
        if type(record) in LISTED and (before is None or before.revision != revision):
            self.past.note(type(record), record.id, before)
        table[record.id] = Versioned(record, revision)
        if before is None:
            self._sorted_ids.pop(type(record), None)
            self._index(record)
            if len(table) == 1:
                self._first_records.notify()
        elif not self._vm_index.put_status(before.record, record):
            self._unindex(before.record)
            self._index(record)
        self._note_change(None if before is None else before.record, record)

    def remove(self, kind: type[Record], record_id: str) -> None:
        before = self._table(kind).pop(record_id, None)
        if before is not None:
            self._sorted_ids.pop(kind, None)
            if kind in LISTED:
                self.past.note(kind, record_id, before)
            self._unindex(before.record)
            self._note_change(before.record, None)

    def observe_history(self, observer: HistoryObserver) -> None:
        """Call ``observer(entry)`` for every entry that is new from now on."""
        self._history_observers.append(observer)

    def put_history(self, entry: HistoryEntry) -> None:
        if entry.seq > self.last_seq:
            for observer in self._history_observers:
                observer(entry)
        self.history[entry.seq] = entry
        self.last_seq = max(self.last_seq, entry.seq)

    def remove_history(self, seq: int) -> None:
        self.history.pop(seq, None)

    def advanced(self, revision: int, *, is_listed: bool = False) -> None:
        """Declare that everything up to ``revision`` is applied, and wake the waiters.

        ``is_listed``: the records came from a listing, not from a watch.
        """
        since, self.revision = self.revision, max(self.revision, revision)
        self.past.end_revision(since, self.revision, is_whole=not is_listed)
        self.changes.notify()

    def then(self, kind: type[R], revision: int) -> RecordsAt[R] | None:
        """Return the records of a kind as they were at a revision; None if it is too old."""
        before = self.past.since(kind, revision)
        if before is None:
            return None
        return RecordsAt(self._table(kind), before, functools.partial(self._ids, kind))

    def _ids(self, kind: type[Record]) -> tuple[str, ...]:
        """Return the ids of a kind, oldest first; to sort 50,000 takes as long as a request."""
        ids = self._sorted_ids.get(kind)
        if ids is None:
            ids = self._sorted_ids[kind] = tuple(sorted(self._table(kind)))
        return ids

    def _table(self, kind: type[R]) -> dict[str, Versioned[R]]:
        return self._tables[kind]

    def _note_change(self, before: Record | None, after: Record | None) -> None:
        kind = type(after or before)
        if kind in COUNTED:
            self._recount(before, after)
        if kind in IDENTITY:
            self.identity_version += 1
        if kind is Vm:
            self._note_owner(before, after)
            self._note_size(before, after)
            self._note_unrecorded_nics(before, after)
        elif isinstance(node := after or before, Node):
            self.unrecorded.note(node.id, node if after else None)
            self._node_addresses.note(before, after)
        for observer in self._observers:
            observer(before, after)

    def _note_owner(self, before: Any, after: Any) -> None:
        """Note the tenant of a VM that is new, deleted or given to another tenant."""
        old, new = before and before.tenant, after and after.tenant
        if old != new:
            if old is not None:
                del self._vms_of[old][before.id]
            if new is not None:
                self._vms_of.setdefault(new, {})[after.id] = None

    def _note_unrecorded_nics(self, before: Any, after: Any) -> None:
        if (before and before.status.unrecorded_nics) or (after and after.status.unrecorded_nics):
            self.unrecorded.note_vm((after or before).id, after)

    def _note_size(self, before: Any, after: Any) -> None:
        old = None if before is None or before.cloud else before.spec
        self._sizes.note(old, None if after is None or after.cloud else after.spec)

    def _recount(self, before: Any, after: Any) -> None:
        """Apply a record's change to the usage of its tenant."""
        old, new = amounts_of(before), amounts_of(after)
        if before and after and (before.tenant, old) == (after.tenant, new):
            return
        for record, change, amounts in ((before, subtracted, old), (after, added, new)):
            if record is None:
                continue
            usage = change(self.usage(record.tenant), amounts)
            if usage == NOTHING:
                self._usage.pop(record.tenant, None)
            else:
                self._usage[record.tenant] = usage

    def _index(self, record: Record) -> None:
        if isinstance(record, NAMED):
            self._names[name_of(record)] = record.id
        if isinstance(record, Vm):
            self._vm_index.add(record)
        elif isinstance(record, Image):
            if record.state in (ImageState.WAITING, ImageState.IMPORTING):
                self._unready_images.add(record.id)
        elif isinstance(record, Network):
            if record.ovn is not None:
                self._ovn_networks.add(record.id)
            elif record.outside is not None:
                self._outside_networks[record.id] = record
        elif isinstance(record, Tenant):
            if record.quota != UNLIMITED:
                self._limited.add(record.id)
            if record.placement_policy is not None:
                self._policies[record.id] = record.placement_policy
        elif isinstance(record, Operation):
            self._operations_on.setdefault(record.target, set()).add(record.id)
            if record.saga is not None:
                self._sagas.add(record.id)
        elif isinstance(record, StandbySeries):
            self._series_of.setdefault(record.vm, set()).add(record.id)
            self._series_on.setdefault(record.node, set()).add(record.id)

    def _unindex(self, record: Record) -> None:
        if isinstance(record, NAMED) and self._names.get(name_of(record)) == record.id:
            del self._names[name_of(record)]
        if isinstance(record, Vm):
            self._vm_index.remove(record)
        elif isinstance(record, Image):
            self._unready_images.discard(record.id)
        elif isinstance(record, Network):
            self._ovn_networks.discard(record.id)
            self._outside_networks.pop(record.id, None)
        elif isinstance(record, Tenant):
            self._limited.discard(record.id)
            self._policies.pop(record.id, None)
        elif isinstance(record, Operation):
            discard_member(self._operations_on, record.target, record.id)
            self._sagas.discard(record.id)
        elif isinstance(record, StandbySeries):
            discard_member(self._series_of, record.vm, record.id)
            discard_member(self._series_on, record.node, record.id)


def name_of(record: Record) -> tuple[type[Record], str, str]:
    """Return the kind, tenant and name of a record of ``NAMED``; without a tenant of its own it is
    cluster-scoped.
    """
    kind: Any = record
    return type(record), getattr(kind, "tenant", ""), kind.name
