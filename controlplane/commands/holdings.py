"""Says what records hold, and what a transaction changes of that. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Protocol, TypeVar

from msgspec import Struct

from shared.derived.snapshot_memory import memory_gib
from shared.derived.vm_properties import devices_by_name, is_deleted
from shared.model import AttemptState, Node, NodeState, Record, Vm
from shared.parts.cloud_instance import CloudInstance
from shared.records.cluster import Cluster
from shared.records.ledger import Closing, Holding, Note, seconds_of
from shared.records.price_lists import cloud_item
from shared.records.volumes import Volume

R = TypeVar("R", bound=Record)
# A holding, and whether its VM may run.
Held = tuple[Holding, bool]
# Below this schema level, a replica of release 0.6 would add the surcharges of a volume's labels.
VOLUME_LABELS_LEVEL = 6


class Records(Protocol):
    def find(self, kind: type[R], record_id: str) -> R | None: ...

    def cluster(self) -> Cluster | None: ...


class Changed(Records, Protocol):
    """A transaction."""

    now: datetime

    def changes_of(self, kind: type[R]) -> Iterator[tuple[R | None, R | None]]: ...

    def all_of(self, kind: type[R]) -> Iterable[R]: ...

    def vms_on(self, node_id: str) -> Iterator[Vm]: ...

    def nodes(self) -> Iterator[Node]: ...


class NoteOrder(Struct, frozen=True, kw_only=True):
    """What commands want in the note beside the changes: ``balance`` are ids of VMs and volumes."""

    begins: bool = False
    balance: tuple[str, ...] = ()
    completes: bool = False
    closing: Closing | None = None


def holding_of(vm: Vm) -> Holding:
    """Return what a VM has; its vCPUs, memory and devices count only while it may run."""
    if vm.cloud is not None:
        return _at_cloud(vm, vm.cloud)
    spec, status = vm.spec, vm.status
    disk_gib: dict[str, int] = {}
    for disk in spec.disks:
        if disk.volume is None:
            disk_gib[disk.pool] = disk_gib.get(disk.pool, 0) + disk.size_gib
    # Without a snapshot that its users see, older files are NovaCron's own business.
    has_snapshots = any(not snapshot.temporary for snapshot in vm.disks.snapshots)
    snapshot_gib = dict(status.kept_gib) if has_snapshots else {}
    for pool, size_gib in memory_gib(vm.disks).items():
        snapshot_gib[pool] = snapshot_gib.get(pool, 0) + size_gib
    return Holding(
        id=vm.id,
        tenant=vm.tenant,
        name=vm.name,
        labels=vm.labels,
        flavor=vm.flavor or "",
        node=status.node or "",
        vcpus=spec.vcpus,
        memory_mib=spec.memory_mib,
        devices=devices_by_name(spec),
        disk_gib=disk_gib,
        snapshot_gib=snapshot_gib,
        addresses=sum(port.address is not None and port.ovn is None for port in vm.ports),
    )


def _at_cloud(vm: Vm, instance: CloudInstance) -> Holding:
    disk_gib = Counter[str]()
    for disk in instance.disks:
        disk_gib[cloud_item(instance.cloud_name, disk.type)] += disk.size_gib
    return Holding(
        id=vm.id,
        tenant=vm.tenant,
        name=vm.name,
        labels=vm.labels,
        flavor=cloud_item(instance.cloud_name, instance.type),
        disk_gib=dict(disk_gib),
        addresses=len(instance.public_addresses),
    )


def held_by(records: Records, record: Vm | Volume | None) -> Held | None:
    """Return a record's holding and whether it may run; None if it is gone for its users."""
    if isinstance(record, Volume):
        return _of_volume(records, record), False
    if record is None or is_deleted(record):
        return None
    if record.cloud is not None:
        runs = record.cloud.running_since is not None
        return (holding_of(record), runs) if record.cloud.exists else None
    return holding_of(record), _may_run(records, record)


def note_of(changed: Changed, order: NoteOrder) -> Note | None:
    """Return the note of a transaction; None if it has nothing to say.

    All its commands have the same time, so only the difference between its begin and end counts.
    """
    lost, back, revived = _of_nodes(changed)
    if order.begins:
        off = sorted((n.id, seconds_of(n.state_since)) for n in changed.nodes() if n.is_off)
        lost = {**dict(off), **lost}
    news = {
        each: held_by(changed, changed.find(Vm, each) or changed.find(Volume, each))
        for each in (*order.balance, *revived, *_volumes_of_relabelled(changed))
    }
    for before, after in (*changed.changes_of(Vm), *changed.changes_of(Volume)):
        record, held = after or before, held_by(changed, after)
        if record is not None and held != held_by(changed, before):
            news[record.id] = held
    if not (news or lost or back) and order == NoteOrder():
        return None
    present = [held for held in news.values() if held is not None]
    return Note(
        at_s=seconds_of(changed.now),
        begins=order.begins,
        lost=lost,
        back=back,
        running=tuple(holding for holding, runs in present if runs),
        resting=tuple(holding for holding, runs in present if not runs),
        gone=tuple(record_id for record_id, held in news.items() if held is None),
        completes=order.completes,
        closing=order.closing,
    )


def _of_volume(records: Records, volume: Volume) -> Holding:
    vm = records.find(Vm, volume.vm) if volume.vm and _labels_volumes(records) else None
    return Holding(
        id=volume.id,
        tenant=volume.tenant,
        name=volume.name,
        labels={} if vm is None else vm.labels,
        node=volume.node or "",
        disk_gib={volume.pool: volume.size_gib},
        attached=volume.vm is not None,
    )


def _labels_volumes(records: Records) -> bool:
    cluster = records.cluster()
    return cluster is None or cluster.schema_level >= VOLUME_LABELS_LEVEL


def _volumes_of_relabelled(changed: Changed) -> list[str]:
    """Return the ids of the volumes whose VMs have got other labels."""
    changes = changed.changes_of(Vm)
    vms = {new.id for old, new in changes if old and new and old.labels != new.labels}
    if not (vms and _labels_volumes(changed)):
        return []
    return sorted(volume.id for volume in changed.all_of(Volume) if volume.vm in vms)


def _may_run(records: Records, vm: Vm) -> bool:
    """Return whether a VM has an open attempt, in a boot of its node that is not over."""
    attempt = vm.status.attempt
    if attempt is None or attempt.state is AttemptState.ENDED:
        return False
    node = records.find(Node, attempt.node)
    return node is not None and node.boot_id == attempt.boot_id


def _of_nodes(changed: Changed) -> tuple[dict[str, int], tuple[str, ...], list[str]]:
    """Return the nodes that are lost, those that are back, and VMs that may run after all.

    These are on a node that was taken for off, and returns in the same boot.
    """
    lost, back, revived = dict[str, int](), list[str](), list[str]()
    for before, after in changed.changes_of(Node):
        if before is None:
            continue
        has_ended = after is not None and after.boot_id != before.boot_id
        if has_ended:
            is_unreachable = before.state is NodeState.SILENT
            lost[before.id] = seconds_of(before.state_since if is_unreachable else changed.now)
            revived += [vm.id for vm in changed.vms_on(before.id) if _may_run(changed, vm)]
        is_news = has_ended or before.state is not NodeState.READY
        if after is None or (after.state is NodeState.READY and is_news):
            back.append(before.id)
    return lost, tuple(back), sorted(revived)
