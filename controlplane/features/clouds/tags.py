"""Decides by their tags whom instances and disks belong to. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from controlplane.features.clouds.billing import instance_of
from shared.model import Vm
from shared.parts.cloud_instance import InstanceState
from shared.providers.port import TAG, Instance, Resource, ResourceType
from shared.records.clouds import Orphan
from shared.records.cluster import Cluster


def tag_prefix(cluster: Cluster | None) -> str:
    """Return the beginning of a cluster's tags; a restored cluster keeps it."""
    assert cluster is not None, "a cloud belongs to a cluster"
    return f"{cluster.id}/"


def adoption_refusal(instance: Instance, prefix: str, vms: list[Vm]) -> str:
    """Return why an instance cannot be adopted; empty if it can. ``vms`` are its cloud's."""
    tag = instance.tags.get(TAG, "")
    for vm in vms:
        own = instance_of(vm)
        if own.id == instance.id or (not own.id and own.tag == tag):
            return f"it is already VM {vm.name}"
    if tag and not tag.startswith(prefix):
        return f"another cluster manages it: release it there, or remove its tag {TAG}"
    if instance.managed_by:
        return f"{instance.managed_by} manages it, and would replace it after a stop"
    return "it is being deleted, or was deleted" if instance.is_ending else ""


def created_for(vm: Vm, instances: Iterable[Instance]) -> Instance | None:
    """Return the instance that a VM's creation has made. A copy has its tag, but another token."""
    tag = instance_of(vm).tag
    found = (one for one in instances if one.tags.get(TAG) == tag and one.token in ("", vm.id))
    return min(found, key=lambda instance: (instance.is_ending, instance.id), default=None)


def orphans(
    prefix: str, vms: list[Vm], instances: Iterable[Instance], resources: Iterable[Resource]
) -> Iterator[Orphan]:
    """Yield the instances and disks that have this cluster's tag and belong to no VM.

    A snapshot with a VM's tag is a backup that has copied it.
    """
    known = [instance_of(vm) for vm in vms]
    ids = {i for own in known for i in (own.id, *(disk.id for disk in own.disks)) if i}
    changing = {
        own.tag
        for vm, own in zip(vms, known, strict=True)
        if vm.deleting or own.state is InstanceState.PENDING
    }

    def is_orphan(resource_id: str, tag: str) -> bool:
        return tag.startswith(prefix) and tag not in changing and resource_id not in ids

    for instance in instances:
        if not instance.is_ending and is_orphan(instance.id, instance.tags.get(TAG, "")):
            yield Orphan(kind=ResourceType.INSTANCE.value, id=instance.id, type=instance.type)
    for item in resources:
        is_disk = item.kind is ResourceType.DISK
        if is_disk and is_orphan(item.id, item.tag) and item.instance not in ids:
            yield Orphan(kind=item.kind.value, id=item.id, type=item.type, size_gib=item.size_gib)
