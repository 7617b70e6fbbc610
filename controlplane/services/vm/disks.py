"""Changes the disks of existing VMs: grow, limit or remove one, change CDs, take snapshots."""

from __future__ import annotations

import asyncio
import contextlib
from datetime import datetime

from msgspec import Struct
from msgspec.structs import asdict, replace

from controlplane.commands.memory.resuming import memory_for_start
from controlplane.commands.memory.saving import pool_for_memory
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.disk_limits import LimitDisk
from controlplane.commands.vm.disk_removal import RemoveDisk
from controlplane.commands.vm.disks import EjectCd, GrowDisk, InsertCd, is_running
from controlplane.commands.vm.snapshots import DeleteSnapshot, RevertVm, TakeSnapshot, snapshot_of
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.operation_starts import start_operation
from controlplane.services.placement.placement import snapshot_now
from controlplane.services.schemas.record_views import view_from
from controlplane.services.schemas.requests import (
    EjectCdOrder,
    GrowOrder,
    InsertCdOrder,
    LimitOrder,
    NewSnapshot,
    RevertOrder,
)
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import find_vm, needs
from controlplane.services.vm.reverts import revert_and_restart
from shared.derived.disk_merges import mergeable_pairs
from shared.derived.snapshot_memory import whole_gib
from shared.errors import FieldError, NotFound, NovacronError, StateConflict, ValidationFailed
from shared.messages.disk_move_queries import AskMergeProgress, MergeProgress
from shared.messages.queries import Query, QueryKind
from shared.model import Vm
from shared.parts.attachments import VmSnapshot
from shared.parts.pools import DEFAULT_LIMITS
from shared.runtime.codec import pack, unpack

# An agent answers from its memory; the list does not wait for one that hangs.
PROGRESS_LIMIT_S = 2.0

_PLAIN_REVERT = RevertOrder()


class SnapshotView(Struct, frozen=True, kw_only=True):
    """``disks`` are the names of the disks in the snapshot; ``quiesced``: the guest's file systems
    were frozen while it was taken.

    ``memory_mib`` is the size of its memory file in ``memory_pool``; 0 without one, and until that
    is written. ``resumes``: the VM's next start resumes the guest from that file.
    """

    id: str
    name: str
    created_at: datetime
    quiesced: bool
    disks: tuple[str, ...]
    memory_mib: int = 0
    memory_pool: str = ""
    resumes: bool = False


class MergeView(Struct, frozen=True, kw_only=True):
    """The ``files`` that no snapshot needs are yet to be merged, one at a time. ``disk`` has the
    one that the VM's node is merging under the running guest; empty if none is, or it is unknown.
    """

    files: int
    disk: str = ""
    bytes_done: int = 0
    bytes_total: int = 0


class SnapshotList(Struct, frozen=True, kw_only=True):
    """``merge`` is null unless files of deleted snapshots remain."""

    items: tuple[SnapshotView, ...]
    merge: MergeView | None = None


@needs(Permission.VMS_WRITE)
async def grow_disk(
    context: Context, principal: Principal, reference: str, disk: str, order: GrowOrder
) -> OperationView:
    """Start growing a disk of a running or stopped VM.

    Raises Forbidden, NotFound, ValidationFailed, StateConflict, and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    known = next((each for each in vm.spec.disks if each.name == disk), None)
    if known is None:
        raise NotFound(f"{vm.name!r} has no disk {disk!r}")
    await check_capacity(context, principal, vm, known.pool, order.size_gib - known.size_gib)
    command = GrowDisk(vm_id=vm.id, disk=disk, size_gib=order.size_gib, by=principal.author)
    return await start_operation(context, command)


@needs(Permission.VMS_WRITE)
async def limit_disk(
    context: Context, principal: Principal, reference: str, disk: str, order: LimitOrder
) -> OperationView:
    """Start changing the I/O limits of a disk; for a running VM, success means that QEMU has them.

    Raises Forbidden, NotFound, ValidationFailed, StateConflict, and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    if order == LimitOrder():
        message = "is required unless mib_per_s is given; 0 removes a limit"
        raise ValidationFailed((FieldError("/iops", "missing", message),))
    command = LimitDisk(
        vm_id=vm.id, disk=disk, iops=order.iops, mib_per_s=order.mib_per_s, by=principal.author
    )
    return await start_operation(context, command)


@needs(Permission.VMS_WRITE)
async def remove_disk(
    context: Context, principal: Principal, reference: str, disk: str
) -> OperationView:
    """Start deleting a disk of a stopped VM, with its data.

    Raises Forbidden, NotFound, StateConflict, UpgradeUnfinished, and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    return await start_operation(context, RemoveDisk(vm_id=vm.id, disk=disk, by=principal.author))


@needs(Permission.VMS_WRITE)
async def insert_cd(
    context: Context, principal: Principal, reference: str, order: InsertCdOrder
) -> OperationView:
    """Start inserting an image into a CD drive of a running or stopped VM.

    Raises Forbidden, NotFound, ValidationFailed, StateConflict, and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    command = InsertCd(vm_id=vm.id, image=order.image, by=principal.author)
    return await start_operation(context, command)


@needs(Permission.VMS_WRITE)
async def eject_cd(
    context: Context, principal: Principal, reference: str, order: EjectCdOrder
) -> OperationView:
    """Start emptying a CD drive. Raises as ``insert_cd``."""
    vm = find_vm(context, principal, reference).record
    command = EjectCd(vm_id=vm.id, image=order.image, by=principal.author)
    return await start_operation(context, command)


@needs(Permission.VMS_READ)
async def list_snapshots(context: Context, principal: Principal, reference: str) -> SnapshotList:
    """Return a VM's snapshots, oldest first. Raises Forbidden, NotFound."""
    vm = find_vm(context, principal, reference).record
    shown = (snapshot for snapshot in vm.disks.snapshots if not snapshot.temporary)
    merge = await _merge_view(context, principal, vm)
    return SnapshotList(items=tuple(_view(vm, snapshot) for snapshot in shown), merge=merge)


async def _merge_view(context: Context, principal: Principal, vm: Vm) -> MergeView | None:
    files = sum(1 for chain in vm.disks.files for _ in mergeable_pairs(vm.disks, chain.files))
    if not files or vm.adoption is not None:
        return None
    query = Query(
        id=f"{principal.request_id}-merge",
        kind=QueryKind.DISK_MOVE,
        vm_id=vm.id,
        domain_name=vm.domain_name,
        payload=pack(AskMergeProgress()),
    )
    progress, cluster = MergeProgress(), context.state.cluster()
    if is_running(vm) and cluster is not None and cluster.schema_level >= REVIEW_LEVEL:
        with contextlib.suppress(NovacronError, TimeoutError):
            async with asyncio.timeout(PROGRESS_LIMIT_S):
                progress = unpack(await context.ask(vm.status.node or "", query), MergeProgress)
    return MergeView(files=files, **asdict(progress))


@needs(Permission.VMS_WRITE)
async def take_snapshot(
    context: Context, principal: Principal, reference: str, new: NewSnapshot
) -> OperationView:
    """Start taking a snapshot of all disks of a VM, and of its memory on request.

    Raises Forbidden, NotFound, ValidationFailed, NameTaken, StateConflict, SnapshotRefused, and
    what committing raises.
    """
    return await start_operation(
        context, await snapshot_command(context, principal, reference, new)
    )


async def snapshot_command(
    context: Context, principal: Principal, reference: str, new: NewSnapshot
) -> TakeSnapshot:
    """Raises NotFound, ValidationFailed, UpgradeUnfinished."""
    vm = find_vm(context, principal, reference).record
    command = TakeSnapshot(vm_id=vm.id, name=new.name, quiesced=new.quiesced, by=principal.author)
    if new.memory_pool is not None and not new.memory:
        message = "is only for a snapshot with memory: add memory, or leave the pool out"
        raise ValidationFailed((FieldError("/memory_pool", "conflict", message),))
    if new.memory:
        # An older leader would ignore the new fields, and take a snapshot of the disks alone.
        require_level(context.state, REVIEW_LEVEL, "a snapshot with memory")
        command = replace(command, memory=True, memory_pool=new.memory_pool or "")
        try:
            pool, size_gib = pool_for_memory(vm, command.memory_pool), whole_gib(vm.spec.memory_mib)
            if pool:
                await check_capacity(context, principal, vm, pool, size_gib)
        except StateConflict as shortage:
            command = replace(command, shortage=f"the memory {shortage}: free some space there")
    return command


@needs(Permission.VMS_WRITE)
async def delete_snapshot(
    context: Context, principal: Principal, reference: str, snapshot: str
) -> OperationView:
    """Start deleting a snapshot.

    Raises Forbidden, NotFound, StateConflict, and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    wanted = snapshot_of(vm, snapshot).id
    command = DeleteSnapshot(vm_id=vm.id, snapshot_id=wanted, by=principal.author)
    return await start_operation(context, command)


@needs(Permission.VMS_WRITE)
async def revert_vm(
    context: Context,
    principal: Principal,
    reference: str,
    snapshot: str,
    order: RevertOrder = _PLAIN_REVERT,
) -> OperationView:
    """Start reverting a VM's disks to a snapshot; without a restart, the VM must be stopped.

    Raises Forbidden, NotFound, StateConflict, RevertRefused, and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    wanted = snapshot_of(vm, snapshot).id
    if order.restart:
        return await revert_and_restart(context, principal, vm, wanted, memory=order.memory)
    command = RevertVm(vm_id=vm.id, snapshot_id=wanted, by=principal.author, memory=order.memory)
    return await start_operation(context, command)


async def check_capacity(
    context: Context,
    principal: Principal,
    vm: Vm,
    pool: str,
    more_gib: int,
    *,
    exists: bool = False,
) -> None:
    """Raise StateConflict unless the pool on the VM's node can allocate ``more_gib`` more.

    A VM without a node is not checked: the scheduler will consider all its disks. A disk that
    ``exists`` writes nothing, so the space that a pool keeps free does not count against it.
    """
    snapshot = await snapshot_now(context)
    node = snapshot.nodes.get(vm.status.node or "")
    if node is None:
        return
    if pool not in node.pools:
        raise StateConflict(f"node {node.name!r} has no storage pool {pool!r}")
    free_gib, facts = snapshot.free_gib(node, pool), node.pools[pool]
    if exists and facts.limits != DEFAULT_LIMITS and not facts.fault:
        free_gib = facts.allocatable_gib - snapshot.promised_gib(node, pool)
    if more_gib > free_gib and facts.fault:
        raise StateConflict(describe_pool_fault(principal, pool, facts.fault))
    if more_gib > free_gib and not principal.sees_cell:
        raise StateConflict(
            f"needs {more_gib} GiB more in pool {pool}, but its node does not have enough free "
            "space"
        )
    if more_gib > free_gib:
        raise StateConflict(
            f"needs {more_gib} GiB more in pool {pool} of {node.name}, where "
            f"{snapshot.shortage(node, pool)}"
        )


def describe_pool_fault(principal: Principal, pool: str, fault: str) -> str:
    """Return why a pool reports no free space. The node's own text is for operators."""
    if principal.sees_cell:
        return fault
    return f"pool {pool!r} cannot take more data at present: try again later, or ask an operator"


def _view(vm: Vm, snapshot: VmSnapshot) -> SnapshotView:
    memory = snapshot.memory
    return view_from(
        SnapshotView,
        snapshot,
        disks=tuple(file.disk for file in snapshot.files),
        memory_mib=0 if memory is None else memory.stored_mib,
        memory_pool="" if memory is None else memory.file.pool,
        resumes=memory is not None and memory is memory_for_start(vm),
    )
