"""Decides which deleted VMs and volumes are purged, and in which order. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Protocol, TypeVar

from controlplane.commands.restored import may_lack_record
from shared.derived.deleted import base_images, disk_pools
from shared.model import DEFAULT_TENANT, Record
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted, KeptImage
from shared.records.identity import Tenant
from shared.records.images import Image

R = TypeVar("R", bound=Record)

# For each tenant, of VMs and of volumes. A record takes a few kB of etcd and of each replica.
KEPT_MAX = 200
# What has existed for less is counted separately. Otherwise whoever may not purge could push a VM
# out by creating and deleting others.
SHORT_LIFE = timedelta(days=1)


class Records(Protocol):
    def find(self, kind: type[R], record_id: str) -> R | None: ...

    def cluster(self) -> Cluster | None: ...


def purge_order(deleted: Deleted) -> tuple[bool, datetime, str]:
    """Sort the oldest first, but those that a person has deleted last."""
    return not deleted.deletion.is_automatic, deleted.deleted_at, deleted.id


def is_confirmed(deleted: Deleted, epoch: int) -> bool:
    """Return whether no restore can have lost an undelete."""
    return deleted.epoch == epoch


def for_space(sizes: Sequence[tuple[Deleted, int]], needed_bytes: float) -> Iterator[Deleted]:
    """Yield what frees some bytes, besides the purges that have begun."""
    needed_bytes -= sum(size for deleted, size in sizes if deleted.purge is not None)
    for deleted, size in sorted(sizes, key=lambda pair: purge_order(pair[0])):
        if needed_bytes > 0 and size and deleted.purge is None:
            needed_bytes -= size
            yield deleted


def over_limit(records: Iterable[Deleted]) -> Iterator[Deleted]:
    """Yield those beyond ``KEPT_MAX``."""
    groups = defaultdict[tuple[str, str, bool], list[Deleted]](list)
    for deleted in records:
        if deleted.purge is None:
            groups[deleted.tenant, deleted.kind, _was_short_lived(deleted)].append(deleted)
    for group in groups.values():
        if len(group) > KEPT_MAX:
            yield from sorted(group, key=purge_order)[:-KEPT_MAX]


def _was_short_lived(deleted: Deleted) -> bool:
    item = deleted.vm or deleted.volume
    assert item is not None, "it is one of the two"
    return deleted.deleted_at - item.created_at < SHORT_LIFE


def why_orphaned(records: Records, deleted: Deleted) -> str:
    """Return which deletion has taken a deleted VM or volume with it; empty if none has."""

    def is_gone(kind: type[Record], record_id: str) -> bool:
        is_missing = records.find(kind, record_id) is None
        return is_missing and not may_lack_record(records.cluster(), record_id)

    if deleted.tenant != DEFAULT_TENANT and is_gone(Tenant, deleted.tenant):
        return "its tenant was deleted"
    for image_id in base_images(deleted):
        if (kept := records.find(KeptImage, image_id)) is None:
            if is_gone(Image, image_id):
                return "its base image was deleted"
        elif records.find(Image, image_id) is not None:
            continue
        elif kept.image.tenant != DEFAULT_TENANT and is_gone(Tenant, kept.image.tenant):
            return "the tenant of its base image was deleted"
    if deleted.lost_pools and not disk_pools(deleted).isdisjoint(deleted.lost_pools):
        return "its node or its storage pool was removed"
    return ""
