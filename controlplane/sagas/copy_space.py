"""Checks that a copy of a VM's files fits into the free space of an overcommitted pool.

The scheduler knows only the disks' sizes. Without overcommit those must be free, which covers any
copy. With overcommit, the VM's node is asked what the files really take.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from controlplane.sagas.preflight import Ask
from controlplane.scheduler.node_view import PoolView
from controlplane.scheduler.place import Candidate, Plan
from controlplane.scheduler.reasons import Reason, ReasonCode
from controlplane.scheduler.snapshot import Snapshot
from shared.derived.snapshot_memory import memory_files
from shared.derived.vm_properties import files_with_snapshots
from shared.errors import NovacronError
from shared.messages.disk_move_queries import AskFileSizes
from shared.messages.queries import Query, QueryKind
from shared.model import DiskSpec, Vm
from shared.parts.attachments import PoolFile
from shared.runtime.codec import pack, unpack
from shared.text.units import GIB


async def stored_bytes(ask: Ask, query_id: str, vm: Vm, disks: Iterable[DiskSpec]) -> int:
    """Return the space that disks and their snapshots take. Raises NovacronError."""
    files = tuple(
        PoolFile(pool=disk.pool, name=name)
        for disk in disks
        for name in files_with_snapshots(vm.id, vm.spec, vm.disks, disk.name)
    )
    pools = {file.pool for file in files}
    files += tuple(file for file in memory_files(vm.disks) if file.pool in pools)
    query = Query(
        id=f"{query_id}-sizes",
        kind=QueryKind.DISK_MOVE,
        vm_id=vm.id,
        domain_name=vm.domain_name,
        payload=pack(AskFileSizes(files=files)),
    )
    return unpack(await ask(vm.status.node or "", query), int)


def copy_shortage(name: str, pool: PoolView, size_bytes: int = 0) -> str:
    """Return why a pool cannot take ``size_bytes`` more of a copy; empty if it can."""
    reserve_gib = pool.limits.copy_reserve_gib(pool.capacity_gib)
    if size_bytes / GIB <= pool.reported_free_gib - reserve_gib:
        return ""
    needs = f"the copy needs {size_bytes / GIB:.1f} GiB, but " if size_bytes else ""
    return (
        f"{needs}pool {name} has only {pool.reported_free_gib:.1f} GiB free, and "
        f"{reserve_gib:.1f} must stay free"
    )


async def with_copy_space(
    ask: Ask, query_id: str, snapshot: Snapshot, vm: Vm, candidates: Sequence[Candidate]
) -> list[Candidate]:
    """Return a migration's candidates; those without space for the VM's files no longer fit.

    If the sizes are unknown, nothing is refused: the copy itself stops at the pool's reserve.
    """
    source, sizes = snapshot.nodes.get(vm.status.node or ""), dict[str, int]()
    local = {disk.pool for disk in vm.spec.disks} - source.shared_pools if source else set()
    for pool in sorted(local):
        if snapshot.settings.pool_limits(pool).is_overcommitted:
            disks = (disk for disk in vm.spec.disks if disk.pool == pool)
            with contextlib.suppress(NovacronError):
                sizes[pool] = await stored_bytes(ask, query_id, vm, disks)

    def checked(candidate: Candidate) -> Candidate:
        pools = snapshot.nodes[candidate.node].pools
        for name, size_bytes in sizes.items():
            if size_bytes and (why := copy_shortage(name, pools[name], size_bytes)):
                reason = Reason(ReasonCode.INSUFFICIENT_DISK, why)
                return replace(candidate, fits=False, score=0.0, scores=(), reasons=(reason,))
        return candidate

    return [checked(node) if sizes and node.fits else node for node in candidates]


def with_candidates(decision: Plan, candidates: Sequence[Candidate]) -> Plan:
    """Return a plan after ``with_copy_space`` has checked its candidates."""
    if tuple(candidates) == decision.candidates:
        return decision
    ranked = tuple(sorted(candidates, key=lambda candidate: not candidate.fits))
    node, name = (ranked[0].node, ranked[0].node_name) if ranked[0].fits else (None, None)
    refusals = Counter(reason.code for candidate in ranked for reason in candidate.reasons)
    return replace(decision, node=node, node_name=name, candidates=ranked, refusals=dict(refusals))
