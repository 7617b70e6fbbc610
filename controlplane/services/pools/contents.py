"""Compares a pool's files with the records: its largest consumers, and orphaned files."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from controlplane.commands.upgrade import TOPOLOGY_LEVEL, has_level
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.pools.queries import ask_any
from controlplane.services.pools.views import all_nodes, find_pool, node_state, pool_nodes
from controlplane.services.schemas.pools import OrphanedFile, PoolConsumer, PoolContents
from controlplane.services.scope import needs, strangers
from controlplane.state.cluster_state import ClusterState
from shared.derived.ceph_images import image_of_volume
from shared.derived.pools import (
    Consumer,
    arriving_series,
    consumers_of,
    deleted_consumers,
    recorded_files,
)
from shared.derived.problems import named
from shared.derived.snapshot_memory import is_memory_file
from shared.derived.vm_properties import AS_RECORDED, condition
from shared.errors import NodeUnreachable
from shared.messages.pools import ListPool, PoolListing
from shared.model import Node, Vm
from shared.records.deleted import Deleted
from shared.records.identity import Tenant
from shared.records.pools import Pool
from shared.records.standbys import StandbySeries
from shared.records.volumes import Volume

CONSUMERS_MAX = 20
ORPHANS_MAX = 100
# One request makes at most this many nodes read their directory.
LISTINGS_MAX = 64
# A disk's file, or a temporary one of a backup or a standby's capture.
_OWNER_ID = re.compile(
    r"(?:novacron-(?:scratch|capture)-[^@]+@)?((?:vm|volume|standby-series)-[0-9a-v]+)"
)

# The files on one node, or with None those that nodes share.
Listings = list[tuple[Node | None, PoolListing]]


@needs(Permission.NODES_READ)
async def get_contents(context: Context, principal: Principal, reference: str) -> PoolContents:
    """Return a pool's largest consumers and orphaned files. Raises Forbidden, NotFound."""
    state = context.state
    pool = find_pool(context, principal, reference)
    nodes = pool_nodes(pool, all_nodes(state))
    listings, unchecked = await list_files(context, pool, nodes)
    # A record exists before its files do, so records are read last: a new disk is no orphan.
    vms = [stored.record for stored in state.all_of(Vm)]
    volumes = [stored.record for stored in state.all_of(Volume)]
    series = [stored.record for stored in state.all_of(StandbySeries)]
    deleted = deleted_consumers(pool.name, [stored.record for stored in state.all_of(Deleted)])
    consumers = await context.offload(
        lambda: [*consumers_of(pool.name, vms, volumes, series), *deleted]
    )
    used, orphans = await context.offload(lambda: _attribute(pool, consumers, listings))
    consumers.sort(key=lambda consumer: (-used[consumer.record.id], -consumer.size_gib))
    foreign = [node.name for node in nodes if orphans and strangers(state, node)]
    node_ids = {node.id for node in nodes}
    near = (vm for vm in vms if vm.status.node in node_ids)
    warnings = await context.offload(
        lambda: tuple(_warnings(pool, orphans, foreign, consumers, near))
    )
    return PoolContents(
        consumers=tuple(_view(state, consumer, used) for consumer in consumers[:CONSUMERS_MAX]),
        consumer_count=len(consumers),
        orphans=tuple(sorted(orphans, key=lambda file: -file.used_bytes)[:ORPHANS_MAX]),
        orphan_count=len(orphans),
        unchecked=tuple(sorted(unchecked)),
        warnings=warnings,
    )


async def list_files(
    context: Context, pool: Pool, nodes: Sequence[Node]
) -> tuple[Listings, list[str]]:
    """Return the files that nodes list, and what could not be listed."""
    if not has_level(context.state, TOPOLOGY_LEVEL):
        return [], ["files are listed once the upgrade is finalized"]
    listings: Listings = []
    unchecked = [] if nodes else ["no node has the pool"]

    async def ask(owner: Node | None, candidates: Sequence[Node]) -> None:
        place = "shared storage" if owner is None else owner.name
        # Other nodes may see an empty mount point, or another pool's files.
        ready = [node for node in candidates if node_state(pool, node)[0] == "ready"]
        try:
            _, listing = await ask_any(context, ready, ListPool(name=pool.name), PoolListing)
        except NodeUnreachable as error:
            unchecked.append(f"{place}: {error if ready else node_state(pool, candidates[0])[1]}")
            return
        listings.append((owner, listing))
        if listing.omitted:
            unchecked.append(f"{place}: the {listing.omitted} smallest files are not listed")

    sharing = [node for node in nodes if pool.shared or pool.name in node.shared_pools]
    local = [node for node in nodes if not pool.shared and pool.name not in node.shared_pools]
    if skipped := [node.name for node in local[LISTINGS_MAX:]]:
        unchecked.append(f"{named('nodes', skipped)}: at most {LISTINGS_MAX} nodes are asked")
    queries = [ask(node, [node]) for node in local[:LISTINGS_MAX]]
    await asyncio.gather(*queries, *([ask(None, sharing)] if sharing else []))
    return listings, unchecked


def _attribute(
    pool: Pool, consumers: Sequence[Consumer], listings: Listings
) -> tuple[Counter[str], list[OrphanedFile]]:
    """Return the used bytes by consumer id, and the files that belong to none."""
    used: Counter[str] = Counter()
    orphans = []
    for node, listing in listings:
        records = {c.record.id: c.record for c in consumers if node is None or node.id in c.nodes}
        owners = {name: i for i in records for name in recorded_files(records[i], pool.name)}
        series = arriving_series(record for record in records.values() if isinstance(record, Vm))
        backing = {file.name: file.backing for file in listing.volumes}
        for name in backing:
            if is_memory_file(name):
                continue  # A record names each one before it is written.
            if (match := _OWNER_ID.match(name)) and match[1] in records:
                owners[name] = match[1]
            elif match and match[1] in series:
                owners[name] = series[match[1]]
        for top, owner in list(owners.items()):
            name = top
            while (name := backing.get(name, "")) and name not in owners:
                owners[name] = owner
        for file in listing.volumes:
            if pool.ceph is not None and image_of_volume(file.name):
                continue
            if file.name in owners:
                used[owners[file.name]] += file.used_bytes
            else:
                place = "" if node is None else node.name
                orphans.append(OrphanedFile(name=file.name, node=place, used_bytes=file.used_bytes))
    return used, orphans


def _warnings(
    pool: Pool,
    orphans: Sequence[OrphanedFile],
    foreign: Sequence[str],
    consumers: Sequence[Consumer],
    vms: Iterable[Vm],
) -> Iterator[str]:
    """Yield who may use orphaned files; ``foreign`` are the nodes with unmanaged domains."""
    if not orphans:
        return
    if foreign:
        yield f"unmanaged domains on {named('nodes', foreign)} may use these files"
    # Their records lack CDs, backing files in other pools, and disks that other tools have added.
    outside = [vm.name for vm in vms if vm.adoption or condition(vm, AS_RECORDED)]
    if outside:
        yield f"{named('adopted or externally changed VMs', outside)} may use these files"
    known = {name for c in consumers for name in recorded_files(c.record, pool.name)}
    if used := known.intersection(file.name for file in orphans):
        yield (
            f"disks on other nodes use {named('files', used)}: if the nodes have the same "
            "directory, as on NFS, deleting these files destroys the disks"
        )


def _view(state: ClusterState, consumer: Consumer, used: Counter[str]) -> PoolConsumer:
    record = consumer.record
    subject = state.find(Vm, record.vm) if isinstance(record, StandbySeries) else record
    tenant = state.find(Tenant, record.tenant)
    is_vm = isinstance(record, Vm) or (isinstance(record, Deleted) and record.vm is not None)
    return PoolConsumer(
        kind="standby" if subject is not record else "vm" if is_vm else "volume",
        id=(subject or record).id,
        name=record.id if subject is None else subject.name,
        tenant=record.tenant if tenant is None else tenant.name,
        size_gib=consumer.size_gib,
        used_bytes=used.get(record.id),
        deleted=isinstance(record, Deleted),
    )
