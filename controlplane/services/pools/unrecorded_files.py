"""Lists the files that the restored records lack, and recovers volumes from them.

Nodes never delete such files. They are read from the pools for each request, so nothing is stored.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct

from controlplane.commands.cluster.recover_volume import RecoverVolume
from controlplane.commands.restored import may_lack_copies, may_lack_record
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.pools.contents import list_files
from controlplane.services.pools.views import all_nodes, all_pools, pool_nodes
from controlplane.services.resources.named_resources import item_after
from controlplane.services.scope import find_node, needs, shown
from controlplane.services.vm.volumes import VOLUMES, VolumeView
from controlplane.state.cluster_state import ClusterState
from shared.derived.ceph_images import image_of_volume
from shared.derived.deleted import kept_files
from shared.derived.pools import arriving_series, consumers_of, recorded_files
from shared.derived.vm_properties import change_of_file, disk_of_file, is_inherited
from shared.errors import NotFound, StateConflict
from shared.messages.pools import ListedVolume
from shared.model import Node, Vm
from shared.parts.restores import NUMBERS_PER_S
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted
from shared.records.pools import Pool
from shared.records.standbys import StandbySeries, copy_file
from shared.records.volumes import Volume
from shared.runtime.ids import created_at_of
from shared.text.names import Name, Reference
from shared.text.units import GIB

# About 200 kB of JSON.
FILES_MAX = 1000
_OWNER = re.compile(r"(vm|volume|standby-series)-[0-9a-v]{26}")

FileKind = Literal["disk", "volume", "standby_copy", "base_image"]
_KINDS: dict[str, FileKind] = {"vm": "disk", "volume": "volume", "standby-series": "standby_copy"}


class UnrecordedFilesQuery(Struct, frozen=True, kw_only=True):
    """``node``: only the pools of this node."""

    node: Reference | None = None


class UnrecordedFile(Struct, frozen=True, kw_only=True):
    """``owner`` is the id of the VM, volume, standby series or image that the file was made for.

    ``vm_name`` is empty unless the records have its VM, and ``node`` in a shared pool.
    """

    kind: FileKind
    owner: str
    vm_name: str
    pool: str
    node: str
    name: str
    used_bytes: int


class UnrecordedFiles(Struct, frozen=True, kw_only=True):
    """The largest of ``total`` files. ``unchecked`` says what could not be listed."""

    items: tuple[UnrecordedFile, ...]
    total: int
    unchecked: tuple[str, ...]


class VolumeRecovery(Struct, frozen=True, kw_only=True):
    """``name`` is for a volume without a record, which goes to the request's tenant.

    ``node`` has the files; it is needed only if several nodes have some, or in a large cluster.
    """

    id: Annotated[str, Meta(pattern="^volume-[0-9a-v]{26}$")]
    name: Name
    node: Reference | None = None


class _Place(Struct, frozen=True):
    """A pool's volumes on a node, or with None in shared storage; ``sharer`` can reach those."""

    pool: Pool
    node: Node | None
    sharer: Node
    volumes: dict[str, ListedVolume]

    def chain(self, name: str) -> list[str]:
        """Return a volume's backing chain, lowest first."""
        chain: list[str] = []
        while name in self.volumes and name not in chain:
            chain.insert(0, name)
            name = self.volumes[name].backing
        return chain


@needs(Permission.CLUSTER_READ, Permission.NODES_READ, Permission.VMS_READ)
async def list_unrecorded_files(
    context: Context, principal: Principal, query: UnrecordedFilesQuery
) -> UnrecordedFiles:
    """Return the files from before the last restore that no record has. Raises NotFound."""
    places, unchecked = await _read_places(context, query.node)
    files: list[UnrecordedFile] = []
    for place in places:
        files += _unrecorded(context.state, place, await _recorded(context, place))
    files.sort(key=lambda file: (-file.used_bytes, file.name))
    return UnrecordedFiles(items=tuple(files[:FILES_MAX]), total=len(files), unchecked=unchecked)


@needs(Permission.CLUSTER_WRITE, Permission.NODES_WRITE, Permission.VMS_WRITE)
async def recover_volume(
    context: Context, principal: Principal, order: VolumeRecovery
) -> VolumeView:
    """Record a detached volume with its newest files. Raises NotFound, NameTaken, StateConflict."""
    places, unchecked = await _read_places(context, order.node)
    found = []
    for place in places:
        if own := [name for name in place.volumes if disk_of_file(name) == order.id]:
            recorded, top = await _recorded(context, place), max(own, key=change_of_file)
            if any(file.name == top for file in _unrecorded(context.state, place, recorded)):
                found.append((place, top, recorded))
    if not found:
        raise NotFound(
            f"no pool has unrecorded files of {shown(order.id)}: see novacron cluster "
            f"restore-review{''.join(f'; {reason}' for reason in unchecked[:3])}"
        )
    if len(found) > 1:
        where = (f"pool {place.pool.name} on {place.sharer.name}" for place, _, _ in found)
        raise StateConflict(
            f"{order.id} has files in {' and in '.join(where)}: choose a node, or delete the "
            "outdated files"
        )
    ((place, top, recorded),) = found
    chain = [n for n in place.chain(top) if disk_of_file(n) == order.id or is_inherited(n, top)]
    for name in chain:
        if disk_of_file(name) != order.id and name in recorded:
            raise StateConflict(
                f"{top} is an overlay of {name}, which a recorded disk uses: copy its data with "
                "qemu-img convert instead"
            )
    command = RecoverVolume(
        volume_id=order.id,
        name=order.name,
        tenant=principal.scope.tenant,
        pool=place.pool.name,
        node_id=place.sharer.id,
        files=tuple(chain),
        size_gib=max(1, place.volumes[top].size_bytes // GIB),
        key=place.volumes[top].key,
        by=principal.author,
    )
    return item_after(context, VOLUMES, await context.execute(command))


async def _read_places(context: Context, node: str | None) -> tuple[list[_Place], tuple[str, ...]]:
    """Return the volumes of all pools, and what could not be listed. Raises NotFound."""
    _restored(context.state)
    nodes = [find_node(context, node).record] if node else all_nodes(context.state)
    pools = all_pools(context.state).values()
    asked = [(pool, having) for pool in pools if (having := pool_nodes(pool, nodes))]
    answers = await asyncio.gather(*(list_files(context, pool, having) for pool, having in asked))
    places, unchecked = list[_Place](), list[str]()
    for (pool, having), (listings, reasons) in zip(asked, answers, strict=True):
        sharer = min(having, key=lambda node: pool.name not in node.usable_shared_pools)
        unchecked += (f"pool {pool.name}: {reason}" for reason in sorted(reasons))
        places += (
            _Place(pool, owner, owner or sharer, {volume.name: volume for volume in found.volumes})
            for owner, found in listings
        )
    return places, tuple(unchecked)


async def _recorded(context: Context, place: _Place) -> set[str]:
    """Return the volumes that a record names, and their backing files."""
    state, pool = context.state, place.pool.name
    volumes = [stored.record for stored in state.all_of(Volume)]
    if place.node is None:
        vms = [stored.record for stored in state.all_of(Vm)]
    else:
        # An attached volume is where its VM is; its own record may name an earlier node.
        holders = {v.vm for v in volumes if v.vm in state.vms and v.node == place.node.id}
        ids = {*state.vm_ids_on(place.node.id), *filter(None, holders)}
        vms = [state.vms[vm_id].record for vm_id in ids]
    series = [stored.record for stored in state.all_of(StandbySeries)]
    deleted = [stored.record for stored in state.all_of(Deleted)]

    def names() -> Iterator[str]:
        for item in deleted:
            if place.node is None or place.node.id == item.node:
                yield from (file.name for file in kept_files(item).files if file.pool == pool)
        for consumer in consumers_of(pool, vms, volumes, series):
            if place.node is None or place.node.id in consumer.nodes:
                yield from recorded_files(record := consumer.record, pool)
                for copy in record.copies if isinstance(record, StandbySeries) else ():
                    yield from (copy_file(record.id, disk.name, copy.id) for disk in copy.disks)

    return await context.offload(lambda: {name for top in names() for name in place.chain(top)})


def _unrecorded(state: ClusterState, place: _Place, recorded: set[str]) -> Iterator[UnrecordedFile]:
    cluster = _restored(state)
    assert cluster.restored is not None, "it was restored"
    # These come back with their VMs.
    recoverable = {owner for _, vm in state.unrecorded.vms() for owner in (vm.id, *vm.volumes)}
    tops = (name for name in place.volumes if (m := _OWNER.match(name)) and m[0] in recoverable)
    below = {name for top in tops for name in place.chain(top) if _OWNER.match(name)}
    recoverable.update(arriving_series(stored.record for stored in state.vms.values()))
    backing = {volume.backing for volume in place.volumes.values()}
    for name in place.volumes.keys() - recorded - below:
        kind: FileKind
        if match := _OWNER.match(name):
            kind, owner = _KINDS[match[1]], match[0]
            series = state.find(StandbySeries, owner)
            is_newer = (
                created_at_of(owner) > cluster.restored.at
                or change_of_file(name) >= cluster.epoch * NUMBERS_PER_S
                or (series is not None and not may_lack_copies(cluster, series))
            )
            if is_newer or owner in recoverable:
                continue
        elif (image_id := image_of_volume(name)) and may_lack_record(cluster, image_id):
            if image_id in state.images or name in backing:
                continue
            kind, owner, series = "base_image", image_id, None
        else:
            continue
        vm = state.find(Vm, owner if series is None else series.vm)
        yield UnrecordedFile(
            kind=kind,
            owner=owner,
            vm_name="" if vm is None else vm.name,
            pool=place.pool.name,
            node="" if place.node is None else place.node.name,
            name=name,
            used_bytes=place.volumes[name].used_bytes,
        )


def _restored(state: ClusterState) -> Cluster:
    cluster = state.cluster()
    if cluster is None or cluster.restored is None:
        raise NotFound("the cluster was never restored: see novacron pool show for orphaned files")
    return cluster
