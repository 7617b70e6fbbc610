"""Says in which state a plan's VM is, and why. Pure."""

from __future__ import annotations

import enum
from datetime import datetime, timedelta

from controlplane.commands.peers.transit import copied_disks
from controlplane.features.recovery.rules import (
    Records,
    data_as_of,
    source_of,
    standby_of,
    why_no_failover,
)
from shared.derived.vm_properties import PLACED, condition, is_deleted
from shared.model import AttemptState, Power, Vm
from shared.records.peering.recovery import RecoveryMember, RecoveryPlan
from shared.records.standbys import INTERVALS_MAX


class RecoveryState(enum.StrEnum):
    """Ordered from worst to best."""

    NO_COPIES = "no_copies"
    OVERDUE = "overdue"
    CANNOT_START = "cannot_start"
    OUTDATED = "outdated"
    FAILING = "failing"
    FIRST_COPY = "first_copy"
    CURRENT = "current"
    FAILED_OVER = "failed_over"
    KEPT = "kept"


def state_of(
    records: Records, plan: RecoveryPlan, member: RecoveryMember, now: datetime, unfit: str = ""
) -> tuple[RecoveryState, str]:
    """Return a member's state, and all that is wrong. ``unfit`` is why its node would refuse it."""
    if member.failover is not None:
        return RecoveryState.FAILED_OVER, _why_not_running(records.find(Vm, member.vm), member)
    standby, source = standby_of(records, member), source_of(records, plan.cell)
    since, barred, outdated = member.created_at, "", ""
    is_expected = bool(member.problem or source.silent_since or source.refusal)
    if standby is not None and (copy := standby.newest) is not None:
        since, is_expected = data_as_of(standby, copy, source, now), True
        broken = "its node lacks files of its newest copy" if member.is_broken else ""
        barred = why_no_failover(standby, None) or broken or unfit
        copied = {(disk.name, disk.volume) for disk in copy.disks}
        if any((disk.name, disk.volume) not in copied for disk in copied_disks(standby.vm)):
            outdated = "its newest copy lacks a disk that was added since"
    # A first copy may take hours, or wait for those of other VMs.
    is_overdue = is_expected and now - since > timedelta(seconds=INTERVALS_MAX * plan.every_s)
    cases = (
        (RecoveryState.NO_COPIES, member.obstacle or (standby is None and member.problem)),
        (RecoveryState.OVERDUE, is_overdue),
        (RecoveryState.CANNOT_START, barred),
        (RecoveryState.OUTDATED, outdated),
        (RecoveryState.FAILING, member.problem),
        (RecoveryState.FIRST_COPY, standby is None or standby.newest is None),
    )
    state = next((state for state, applies in cases if applies), RecoveryState.CURRENT)
    return state, "; ".join(filter(None, (member.obstacle or member.problem, barred, outdated)))


def _why_not_running(vm: Vm | None, member: RecoveryMember) -> str:
    if vm is None or is_deleted(vm) or member.failover is None:
        return ""
    if vm.transit is not None and vm.transit.arrival is not None:
        return member.failover.problem or "it has not started yet"
    attempt, placed, fault = vm.status.attempt, condition(vm, PLACED), vm.status.fault
    if vm.spec.power is Power.STOPPED or (attempt and attempt.state is AttemptState.RUNNING):
        return ""
    if placed and not placed.status:
        return placed.message
    return "it is not running" if fault is None else fault.detail
