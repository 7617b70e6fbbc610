"""Counts what a tenant uses, and defines the limits for it."""

from __future__ import annotations

from shared.derived.snapshot_memory import memories, whole_gib
from shared.derived.vm_properties import fallback_size, is_deleted
from shared.model import DiskSpec, Record, Vm
from shared.parts.attachments import DiskState
from shared.parts.firewall import DEFAULT_GROUP
from shared.parts.quota_limits import Quota
from shared.records.identity import ApiKey
from shared.records.network.routers import FloatingIp, LoadBalancer, Router
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network
from shared.records.standbys import StandbySeries
from shared.records.volumes import Volume

# One number for each field of ``Quota``, in its order.
Amounts = tuple[int, ...]


UNLIMITED = Quota()
# What a message calls an amount of each.
UNITS: dict[str, str] = {
    "vms": "VMs",
    "vcpus": "vCPUs",
    "memory_mib": "MiB of memory",
    "disk_gib": "GiB of disk space",
    "volumes": "volumes",
    "snapshots": "snapshots",
    "addresses": "addresses",
    "api_keys": "API keys",
    "networks": "networks",
    "security_groups": "security groups",
    "routers": "routers",
    "floating_ips": "floating IPs",
    "load_balancers": "load balancers",
}
MEASURES: tuple[str, ...] = Quota.__struct_fields__
NOTHING: Amounts = (0,) * len(MEASURES)
# The records that count.
COUNTED = (
    Vm,
    Volume,
    ApiKey,
    StandbySeries,
    Network,
    SecurityGroup,
    Router,
    FloatingIp,
    LoadBalancer,
)
# The kinds of which each record of a tenant counts as one.
_MEASURE_OF: dict[type[Record], str] = {
    ApiKey: "api_keys",
    Network: "networks",
    SecurityGroup: "security_groups",
    Router: "routers",
    FloatingIp: "floating_ips",
    LoadBalancer: "load_balancers",
}
# A VM uses none of the measures after its addresses.
_NOT_OF_VMS = NOTHING[MEASURES.index("addresses") + 1 :]


def amounts_of(record: Record | None) -> Amounts:
    """Return what one record uses of its tenant's quota; nothing for records that do not count."""
    if isinstance(record, Vm) and not is_deleted(record) and record.cloud is None:
        spec, before = record.spec, record.disks_before
        disk_gib, snapshots = _disk_amounts(spec.disks, record.disks)
        if before is not None:
            # The node may refuse the change, and the VM then has its earlier disks again.
            earlier_gib, earlier_snapshots = _disk_amounts(before.disks, before.state)
            disk_gib, snapshots = max(disk_gib, earlier_gib), max(snapshots, earlier_snapshots)
        addresses = sum(port.address is not None and port.ovn is None for port in record.ports)
        addresses += sum(len(port.reserved_ips) for port in record.ports)
        vcpus, memory_mib = spec.vcpus, spec.memory_mib
        for size in (record.next_size, fallback_size(record)):
            if size is not None:
                vcpus, memory_mib = max(vcpus, size.vcpus), max(memory_mib, size.memory_mib)
        # A VM that arrives from a peer has its volumes as disks, until its hold is lifted.
        arrival = record.transit and record.transit.arrival
        volumes = len(arrival.volumes) if arrival else 0
        return 1, vcpus, memory_mib, disk_gib, volumes, snapshots, addresses, *_NOT_OF_VMS
    if isinstance(record, Volume):
        return _amounts(disk_gib=record.size_gib, volumes=1)
    if isinstance(record, StandbySeries) and not (record.superseded or record.deleting):
        # The copies of a standby VM count as its disks.
        return _amounts(disk_gib=0 if record.foreign else sum(d.size_gib for d in record.disks))
    if isinstance(record, SecurityGroup) and record.name == DEFAULT_GROUP:
        return NOTHING
    if isinstance(record, COUNTED) and record.tenant and type(record) in _MEASURE_OF:
        return _amounts(**{_MEASURE_OF[type(record)]: 1})
    return NOTHING


def _amounts(**used: int) -> Amounts:
    return tuple(used.get(measure, 0) for measure in MEASURES)


def growth(before: Record | None, after: Record | None) -> Amounts:
    """Return how much more a record's tenant uses after its change; less is negative."""
    return subtracted(amounts_of(after), amounts_of(before))


def _disk_amounts(disks: tuple[DiskSpec, ...], state: DiskState) -> tuple[int, int]:
    """Return the GiB of a VM's own disks, without volumes, and the number of its snapshots.

    A snapshot's memory counts with the guest's size, as a disk does with its own.
    """
    own_gib = sum(disk.size_gib for disk in disks if disk.volume is None)
    if state.snapshots:
        own_gib += sum(whole_gib(memory.size_mib) for memory in memories(state))
    return own_gib, sum(not snapshot.temporary for snapshot in state.snapshots)


def added(first: Amounts, second: Amounts) -> Amounts:
    return tuple(map(int.__add__, first, second))


def subtracted(first: Amounts, second: Amounts) -> Amounts:
    return tuple(map(int.__sub__, first, second))
