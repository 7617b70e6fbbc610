"""Prints the total capacity of all nodes."""

from __future__ import annotations

from controlplane.cli.core import output as out
from sdk.views.capacity import LargestVmView, PoolRoom, RoomView


def capacity_fields(capacity: RoomView, largest: LargestVmView | None) -> list[tuple[str, str]]:
    memory, cpus = capacity.memory_mib, capacity.vcpus
    allocated = f"{out.mebibytes(memory.allocated)} of {out.mebibytes(memory.capacity)}"
    return [
        ("CPU", f"{cpus.allocated} of {cpus.capacity} vCPUs allocated to VMs"),
        ("Memory", f"{allocated} allocated to VMs"),
        ("Storage", "\n".join(map(_pool, capacity.pools)) or out.NOTHING),
        ("Largest VM that fits", _largest(largest)),
    ]


def _pool(pool: PoolRoom) -> str:
    shared = " (shared)" if pool.shared else ""
    limits = f", overcommit {pool.overcommit:g}" if (pool.overcommit or 1) > 1 else ""
    limits += f", keeps {pool.keep_free_percent:g}% free" if pool.keep_free_percent else ""
    return f"{pool.name}{shared}: {pool.free_gib:.0f} of {pool.capacity_gib:.0f} GiB free{limits}"


def _largest(largest: LargestVmView | None) -> str:
    if largest is None:
        return "none"
    return f"{largest.vcpus} vCPUs, {out.mebibytes(largest.memory_mib)}, on {largest.node_name}"
