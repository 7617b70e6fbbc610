"""Finds what runs with a key, what is still in clear, and what a destruction leaves readable."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.features.encryption.schemas import ClearData
from controlplane.state.cluster_state import ClusterState
from shared.derived.key_uses import clear_disks, keys_of
from shared.derived.live_changes import has_open_attempt
from shared.model import Vm
from shared.records.backups import BackupSeries
from shared.records.deleted import Deleted
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.images import Image
from shared.records.volumes import Volume


def vms_of(state: ClusterState, tenant: str) -> list[Vm]:
    return [state.vms[vm_id].record for vm_id in sorted(state.vm_ids_of(tenant))]


def running_with(state: ClusterState, key: TenantKey) -> list[str]:
    """Return the names of the VMs whose guests have a key in their QEMU."""
    vms = vms_of(state, key.tenant)
    return sorted(vm.name for vm in vms if has_open_attempt(vm) and key.id in keys_of(vm))


def in_clear(state: ClusterState, tenant: str) -> Iterator[ClearData]:
    """Yield the tenant's data in pools that is not encrypted."""
    for vm in vms_of(state, tenant):
        if (disks := clear_disks(vm)) and not vm.deleting:
            yield ClearData(kind="vm", id=vm.id, name=vm.name, disks=tuple(disks))
        copies = (copy for series in state.standby_series_of(vm.id) for copy in series.copies)
        if copied := {disk.name for copy in copies for disk in copy.disks if not disk.key}:
            yield ClearData(kind="standby", id=vm.id, name=vm.name, disks=tuple(sorted(copied)))
    for volume in (stored.record for stored in state.all_of(Volume)):
        if volume.tenant == tenant and volume.files and not (volume.key or volume.vm):
            yield ClearData(kind="volume", id=volume.id, name=volume.name)
    for deleted in (stored.record for stored in state.all_of(Deleted)):
        is_clear = clear_disks(deleted.vm) if deleted.vm else not keys_of(deleted)
        if deleted.tenant == tenant and is_clear:
            yield ClearData(kind=f"deleted-{deleted.kind}", id=deleted.id, name=deleted.name)


def stays_readable(state: ClusterState, key: TenantKey) -> Iterator[str]:
    """Yield what a key's destruction does not erase, each with what erases it."""
    series = (stored.record for stored in state.all_of(BackupSeries))
    if count := sum(len(one.backups) for one in series if one.tenant == key.tenant):
        yield f"VM backups ({count}) have their target's key: delete them (novacron backup rm)"
    if count := sum(stored.record.tenant == key.tenant for stored in state.all_of(Image)):
        yield f"images ({count}) are in clear: delete them (novacron image rm)"
    if count := sum(1 for _ in in_clear(state, key.tenant)):
        yield f"VMs, volumes or copies ({count}) are in clear: see novacron tenant key show"
    if key.was_local:
        yield (
            "earlier backups of the control plane have the key, which opens with the replicas' "
            "sealing.keys: delete those backups, or wait until they have expired. So may etcd's "
            "files, until novacron cluster repair-store"
        )
    if key.server is not None:
        yield (
            "earlier backups of the control plane have the wrapped key, which the key server can "
            "still unwrap: delete the transit key there"
        )
    if others := [url for url in key.sent_to if key.server is None or url != key.server.url]:
        yield f"the key was also sent to {', '.join(others)}: delete the transit keys there"
