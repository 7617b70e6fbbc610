"""Explains that a running guest waits for a pool. Pure.

This follows from its node's inventory, so an outage of a shared pool writes no VM's record.
"""

from __future__ import annotations

from shared.derived.problems import problem
from shared.derived.states import IO_FAULTS
from shared.model import AttemptState, Node, Problem, Vm
from shared.parts.pools import STALL_FULL

POOL_STALLED = "pool_stalled"


def used_pools(vm: Vm) -> list[str]:
    """Return the pools in which a VM's guest has disks open."""
    attempt = vm.status.attempt
    if attempt is None or attempt.state is not AttemptState.RUNNING:
        return []
    return [disk.pool for disk in vm.spec.disks]


def stalled_pool(vm: Vm, node: Node | None) -> tuple[str, str] | None:
    """Return the first pool for which a guest waits, and the cause."""
    if node is None or node.inventory is None or not (stalled := node.inventory.stalled_pools):
        return None
    # An unreachable node's report is stale, and a guest that QEMU has paused has its own fault.
    fault = vm.status.fault
    if node.unreachable_since is not None or (fault is not None and fault.code in IO_FAULTS):
        return None
    return next(((pool, stalled[pool]) for pool in used_pools(vm) if pool in stalled), None)


def describe_stall(pool: str, cause: str) -> str:
    state = "is full" if cause == STALL_FULL else "does not respond"
    return f"pool {pool} {state}: the guest waits for its disk I/O"


def shown_fault(vm: Vm, node: Node | None) -> Problem | None:
    """Return a VM's fault. A stalled pool comes first, since it causes most others."""
    stall = stalled_pool(vm, node)
    return vm.status.fault if stall is None else problem(POOL_STALLED, describe_stall(*stall))
