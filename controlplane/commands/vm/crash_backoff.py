"""Decides whether and when a VM starts again after a crash or a failed start."""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from shared.errors import DiskLocked, MemoryUnloadable, SwitchUnavailable
from shared.model import (
    Power,
    Problem,
    Vm,
    VmStatus,
)
from shared.runtime.retry import backoff_delay

# The backoff is reset for a VM that ran this long before it crashed.
STABLE_AFTER = timedelta(minutes=5)
RESTART_FIRST = timedelta(seconds=1)
RESTART_CAP = timedelta(minutes=5)
# File servers keep the locks of a dead client for up to 90 s. A lock that lasts longer is held by
# something that a person has to end, and each start that it refuses writes events.
LOCKED_AGAIN = timedelta(seconds=5)
LOCKED_LONG = timedelta(minutes=3)
LOCKED_LONG_AGAIN = timedelta(minutes=1)
# By then the node's inventory says that its switch is down, which holds further starts back.
SWITCH_AGAIN = timedelta(seconds=3)


def after_crash(transaction: Transaction, vm: Vm, fault: Problem | None) -> Vm:
    """Count a crash and hold the next attempt back, or stop where the user wants no restart."""
    assert vm.status.attempt is not None, "what crashed was an attempt"
    if fault is not None and fault.code == MemoryUnloadable.code:
        # Its user corrects the cause, or gives up the memory.
        stopped = replace(vm.spec, power=Power.STOPPED)
        return replace(vm, spec=stopped, status=replace(vm.status, fault=fault))
    if fault is not None and fault.code == SwitchUnavailable.code:
        again = transaction.now + SWITCH_AGAIN
        return replace(vm, status=replace(vm.status, not_before=again, fault=fault))
    if fault is not None and fault.code == DiskLocked.code:
        # The guest has not run. Another node, which is off, may have held the disk until now.
        since = vm.status.locked_since
        if since is None and has_level(transaction, HARDWARE_LEVEL):
            since = transaction.now
        is_long = since is not None and transaction.now - since > LOCKED_LONG
        again = transaction.now + (LOCKED_LONG_AGAIN if is_long else LOCKED_AGAIN)
        status = replace(vm.status, not_before=again, fault=fault, locked_since=since)
        return replace(vm, status=status)
    started_ago = transaction.now - vm.status.attempt.permitted_at
    crashes = 1 if started_ago >= STABLE_AFTER else vm.status.crashes + 1
    status = replace(
        vm.status,
        crashes=crashes,
        not_before=transaction.now + _restart_delay(crashes),
        fault=fault,
        locked_since=None,
    )
    if not vm.spec.ha.restart:
        return replace(vm, status=status, spec=replace(vm.spec, power=Power.STOPPED))
    return replace(vm, status=status)


def _restart_delay(crashes: int) -> timedelta:
    return backoff_delay(crashes, RESTART_FIRST, RESTART_CAP)


def crashed_at(status: VmStatus) -> datetime | None:
    """Return when a VM has crashed for the last time; None if it has not since its last start."""
    if not status.crashes or status.not_before is None:
        return None
    return status.not_before - _restart_delay(status.crashes)
