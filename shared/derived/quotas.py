"""Counts what a tenant uses, and defines the limits for it."""

from __future__ import annotations

from shared.derived.vm_properties import fallback_size, is_deleted
from shared.model import ApiKey, DiskSpec, Record, Vm
from shared.parts.attachments import DiskState
from shared.parts.quota_limits import Quota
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
}
MEASURES: tuple[str, ...] = Quota.__struct_fields__
NOTHING: Amounts = (0,) * len(MEASURES)
# The records that count.
COUNTED = (Vm, Volume, ApiKey, StandbySeries, Network)


def amounts_of(record: Record | None) -> Amounts:
    """Return what one record uses of its tenant's quota; nothing for records that do not count."""
    if isinstance(record, Vm) and not is_deleted(record):
        spec, before = record.spec, record.disks_before
        disk_gib, snapshots = _disk_amounts(spec.disks, record.disks)
        if before is not None:
            # The node may refuse the change, and the VM then has its earlier disks again.
            earlier_gib, earlier_snapshots = _disk_amounts(before.disks, before.state)
            disk_gib, snapshots = max(disk_gib, earlier_gib), max(snapshots, earlier_snapshots)
        addresses = sum(port.address is not None and port.ovn is None for port in record.ports)
        vcpus, memory_mib = spec.vcpus, spec.memory_mib
        for size in (record.next_size, fallback_size(record)):
            if size is not None:
                vcpus, memory_mib = max(vcpus, size.vcpus), max(memory_mib, size.memory_mib)
        return 1, vcpus, memory_mib, disk_gib, 0, snapshots, addresses, 0, 0
    if isinstance(record, Volume):
        return (0, 0, 0, record.size_gib, 1, 0, 0, 0, 0)
    if isinstance(record, ApiKey) and record.tenant:
        return (0, 0, 0, 0, 0, 0, 0, 1, 0)
    if isinstance(record, Network) and record.tenant:
        return (0, 0, 0, 0, 0, 0, 0, 0, 1)
    if isinstance(record, StandbySeries) and not (record.superseded or record.deleting):
        return (0, 0, 0, sum(disk.size_gib for disk in record.disks), 0, 0, 0, 0, 0)
    return NOTHING


def growth(before: Record | None, after: Record | None) -> Amounts:
    """Return how much more a record's tenant uses after its change; less is negative."""
    return subtracted(amounts_of(after), amounts_of(before))


def _disk_amounts(disks: tuple[DiskSpec, ...], state: DiskState) -> tuple[int, int]:
    """Return the GiB of a VM's own disks, without volumes, and the number of its snapshots."""
    own_gib = sum(disk.size_gib for disk in disks if disk.volume is None)
    return own_gib, sum(not snapshot.temporary for snapshot in state.snapshots)


def added(first: Amounts, second: Amounts) -> Amounts:
    return tuple(map(int.__add__, first, second))


def subtracted(first: Amounts, second: Amounts) -> Amounts:
    return tuple(map(int.__sub__, first, second))
