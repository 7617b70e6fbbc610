"""Starts and plans the move of a disk to another pool."""

from __future__ import annotations

import contextlib
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from controlplane.commands.vm.disk_moves import MOVE_DISK, MoveDisk
from controlplane.commands.vm.disks import disk_of
from controlplane.commands.vm.moved_disks import in_pool
from controlplane.sagas.copy_space import (
    copy_shortage,
    stored_bytes,
)
from controlplane.sagas.move_disk import MOVING_DISK
from controlplane.scheduler.moves import loss_blocker
from controlplane.scheduler.node_view import PoolView
from controlplane.scheduler.request import disks_by_pool
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import start_operation
from controlplane.services.placement.placement import snapshot_now
from controlplane.services.placement.plans import plan_view, planned_vm
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.plan_views import PlannedDiskMove, PlanView, ReasonView
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import find_vm, needs
from controlplane.services.vm.disks import describe_pool_fault
from shared.derived.ceph_images import ceph_pools_of
from shared.errors import FieldError, MoveRefused, NovacronError
from shared.model import DiskSpec, Node, Vm
from shared.records.images import Image
from shared.records.pools import Pool
from shared.text.names import Name
from shared.text.units import GIB, MIB

# For plans: what a hard disk, or a link of 1 Gbit/s, keeps up.
ASSUMED_MIB_PER_S = 100


class DiskMoveOrder(Struct, frozen=True, kw_only=True):
    """``pool``: another pool on the VM's node. ``mib_per_s`` limits the copy rate; 0 for
    no limit.
    """

    pool: Name
    mib_per_s: Annotated[int, Meta(ge=0, le=100_000)] = 0


@needs(Permission.VMS_WRITE)
async def move_disk(
    context: Context, principal: Principal, reference: str, disk: str, order: DiskMoveOrder
) -> OperationView:
    """Start moving a disk of a running or stopped VM, with its snapshots, to another pool.

    Raises Forbidden, NotFound, MoveRefused, and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    command = _command(principal, vm, disk, order)
    if no_space := await lack_of_space(context, principal, vm, disk_of(vm, disk), order.pool):
        raise MoveRefused((*await _reasons(context, command), *no_space))
    return await start_operation(context, command)


@needs(Permission.VMS_WRITE)
async def plan_disk_move(
    context: Context, principal: Principal, reference: str, disk: str, order: DiskMoveOrder
) -> PlanView:
    """Return how much a move would copy, what it changes, and every reason against it.

    Also asks the node. Raises Forbidden, NotFound, UpgradeUnfinished.
    """
    vm = find_vm(context, principal, reference).record
    revision, moving = cluster_revision(context.state), disk_of(vm, disk)
    reasons = await _reasons(context, _command(principal, vm, disk, order))
    reasons += await lack_of_space(context, principal, vm, moving, order.pool)
    node, size_bytes = context.state.find(Node, vm.status.node or ""), None
    try:
        size_bytes = (
            0
            if node is None
            else await stored_bytes(context.ask, principal.request_id, vm, (moving,))
        )
    except NovacronError as error:
        if all(reason.code != error.code for reason in reasons):
            why = str(error) if principal.sees_cell else "the VM's node does not respond: try again"
            reasons += (FieldError("", error.code, why),)
    speed = min(order.mib_per_s or ASSUMED_MIB_PER_S, ASSUMED_MIB_PER_S)
    moved = replace(vm, spec=in_pool(vm.spec, disk, order.pool))
    planned = PlannedDiskMove(
        disk=disk,
        source=moving.pool,
        pool=order.pool,
        size_bytes=size_bytes,
        duration_s=None if size_bytes is None else -(-size_bytes // (speed * MIB)),
        outlives_node_before=node is None or not loss_blocker(vm, node),
        outlives_node=node is None or not loss_blocker(moved, node),
    )
    one = replace(
        planned_vm(context, vm, "move-disk", None),
        reasons=tuple(ReasonView(code=reason.code, message=reason.message) for reason in reasons),
        notes=_notes(planned, speed),
        disk_move=planned,
    )
    return plan_view(MOVE_DISK, (one,), revision)


def _command(principal: Principal, vm: Vm, disk: str, order: DiskMoveOrder) -> MoveDisk:
    return MoveDisk(
        vm_id=vm.id,
        disk=disk,
        pool=order.pool,
        mib_per_s=order.mib_per_s,
        steps=MOVING_DISK.names,
        no_return=MOVING_DISK.no_return,
        by=principal.author,
    )


async def _reasons(context: Context, command: MoveDisk) -> tuple[FieldError, ...]:
    try:
        await dry_run(context, command)
    except MoveRefused as refused:
        return refused.errors
    return ()


async def lack_of_space(
    context: Context, principal: Principal, vm: Vm, disk: DiskSpec, new_pool: str | None
) -> tuple[FieldError, ...]:
    """Return why a new pool, or without one its own, cannot take a copy of the disk."""
    pool, remedy = new_pool or disk.pool, "free up space there"
    remedy += ", or choose another pool" if new_pool else ""
    snapshot = await snapshot_now(context)
    node = snapshot.nodes.get(vm.status.node or "")
    is_in_progress = vm.disks.move is not None and vm.disks.move.disk == disk.name
    if node is None or pool not in node.pools or new_pool == disk.pool or is_in_progress:
        return ()
    facts, pointer = node.pools[pool], "/pool" if new_pool else ""
    if facts.fault:
        return (FieldError(pointer, "no_room", describe_pool_fault(principal, pool, facts.fault)),)
    if facts.limits.is_overcommitted and (
        lack := await _lack_of_free_space(context, principal, vm, disk, pool, facts)
    ):
        return (FieldError(pointer, "no_room", f"{lack}: {remedy}"),)
    needed_gib = disks_by_pool(vm, (disk.name,))[disk.pool]
    free_gib = max(0.0, snapshot.free_gib(node, pool))
    if needed_gib <= free_gib:
        return ()
    free = f"only {free_gib:.1f} GiB are" if principal.sees_cell else "less is"
    why = (
        f"disk {disk.name!r} needs {needed_gib} GiB in pool {pool!r}, where {free} free and not "
        f"allocated: {remedy}"
    )
    return (FieldError(pointer, "no_room", why),)


async def _lack_of_free_space(
    context: Context, principal: Principal, vm: Vm, disk: DiskSpec, name: str, pool: PoolView
) -> str:
    """Return why an overcommitted pool cannot take the disk's data; its node checks that again."""
    size_bytes = 0
    with contextlib.suppress(NovacronError):
        size_bytes = await stored_bytes(context.ask, principal.request_id, vm, (disk,))
    if name == disk.pool or _copies_image(context, vm, disk, name):
        size_bytes += image_bytes(context, vm, disk)
    why = copy_shortage(name, pool, size_bytes)
    return why if principal.sees_cell or not why else f"pool {name} has too little free space"


def _copies_image(context: Context, vm: Vm, disk: DiskSpec, pool: str) -> bool:
    """Return whether a move copies the disk's image too: into a shared pool, or out of Ceph."""
    node = context.state.find(Node, vm.status.node or "")
    shared = frozenset[str]() if node is None else node.shared_pools
    pools = (stored.record for stored in context.state.all_of(Pool))
    return bool(ceph_pools_of(pools, (disk,))) or (disk.pool not in shared and pool in shared)


def image_bytes(context: Context, vm: Vm, disk: DiskSpec) -> int:
    """Return the size of the image below a disk."""
    origins = (origin for origin in vm.origins if origin.disk == disk.name and not origin.copied)
    images = (context.state.find(Image, origin.image) for origin in origins)
    return sum(image.size_bytes for image in images if image is not None)


def copy_words(size_bytes: int, limit_mib_per_s: int) -> str:
    """Return the size and the likely duration of a copy, for a plan."""
    speed = min(limit_mib_per_s or ASSUMED_MIB_PER_S, ASSUMED_MIB_PER_S)
    duration_s = -(-size_bytes // (speed * MIB))
    minutes, gib = round(duration_s / 60), size_bytes / GIB
    time = f"{minutes} min" if minutes > 1 else f"{max(1, duration_s)} s"
    size = f"{gib:.1f} GiB" if gib >= 1 else f"{size_bytes / MIB:.0f} MiB"
    return f"{size} to copy, about {time} at {speed} MiB/s"


def _notes(move: PlannedDiskMove, mib_per_s: int) -> tuple[str, ...]:
    """Return a plan in words."""
    what = f"disk {move.disk} moves from pool {move.source} to {move.pool}"
    if move.size_bytes is not None:
        what += f": {copy_words(move.size_bytes, mib_per_s)}"
    outlives = {
        (True, True): "its disks still allow an HA restart if its node fails",
        (False, True): "after the move, its disks allow an HA restart if its node fails",
        (True, False): (
            "after the move, the VM can no longer restart on another node if its node fails"
        ),
        (False, False): "as before, the VM cannot restart on another node if its node fails",
    }
    return what, outlives[move.outlives_node_before, move.outlives_node]
