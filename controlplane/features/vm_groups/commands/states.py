"""Classifies the members of a VM group by their records. Pure."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from datetime import datetime

from msgspec import Struct

from controlplane.commands.reservations import Reservations, tenant_name
from shared.derived.live_changes import is_disconnected
from shared.derived.maintenance import start_ban
from shared.derived.members import is_being_restored, is_ready
from shared.derived.start_order import start_wait
from shared.derived.states import vm_phase
from shared.derived.vm_properties import is_deleted, is_held_for_maintenance
from shared.model import Node, ObservedPower, Power, Vm, VmPhase
from shared.parts.membership import Health, Membership
from shared.parts.restores import UnrecordedVm
from shared.records.vm_groups import VmGroup

IN_GRACE = "recently started"


class MemberState(enum.StrEnum):
    """STARTING: it has never been ready. UNKNOWN: it was, and has no check result now.

    STOPPED: somebody has stopped, paused or disconnected it, or is restoring its disks.
    UNREACHABLE: its node does not report, so it may still serve. LEAVING: it is being removed.
    """

    READY = "ready"
    STARTING = "starting"
    FAILING = "failing"
    UNKNOWN = "unknown"
    STOPPED = "stopped"
    UNREACHABLE = "unreachable"
    LEAVING = "leaving"


class Situation(Struct, frozen=True):
    """Something that is timed; a change of any field makes it another one."""

    subject: str
    since: datetime
    details: tuple[object, ...] = ()


# Returns for how many seconds a situation has lasted.
Ages = Callable[[Situation], float]


class Member(Struct, frozen=True, kw_only=True):
    """``age_s`` is its time in ``state``; ``kept`` says why the group must not delete it.

    ``trial_s`` is the time that it has had to settle; 0 once it has.
    """

    vm: Vm
    membership: Membership
    state: MemberState
    age_s: float
    trial_s: float
    kept: str
    is_reachable: bool


def unrecorded_members(records: Reservations, group: VmGroup) -> list[UnrecordedVm]:
    """Return the members that are newer than a restored backup, and not recovered yet."""
    if not records.unrecorded:
        return []
    return records.unrecorded.members_of(tenant_name(records, group.tenant), group.name)


def classify(records: Reservations, vms: Iterable[Vm], ages: Ages) -> list[Member]:
    """Return a group's members, oldest first."""
    members = []
    for vm in sorted(vms, key=lambda vm: (vm.created_at, vm.id)):
        assert vm.member is not None, "only members are classified"
        if is_deleted(vm):
            continue
        node = records.find(Node, vm.status.node or "")
        is_reachable = vm.status.unproven is None and (
            node is None or (node.unreachable_since is None and not node.is_off)
        )
        state = _state(vm, vm.member, is_reachable=is_reachable)
        is_down = _is_down_for_maintenance(records, vm, node)
        if is_down and state is MemberState.FAILING:
            state = MemberState.UNKNOWN
        # The wait for the start order is bounded. Neither that nor maintenance is a member's fault.
        is_held = (bool(start_wait(vm)) or is_down) and state is not MemberState.LEAVING
        members.append(
            Member(
                vm=vm,
                membership=vm.member,
                state=state,
                age_s=0 if is_held else ages(_situation(vm, vm.member, state, node)),
                trial_s=_trial_s(vm, vm.member, ages) if is_reachable and not is_held else 0,
                kept=_kept_reason(vm, vm.member),
                is_reachable=is_reachable,
            )
        )
    return members


def _is_down_for_maintenance(records: Reservations, vm: Vm, node: Node | None) -> bool:
    if node is None or node.is_off or vm.spec.power is Power.STOPPED:
        return False
    return is_held_for_maintenance(vm) and bool(start_ban(records.cluster(), node, vm))


def _state(vm: Vm, member: Membership, *, is_reachable: bool) -> MemberState:
    if vm.deleting or member.removal is not None:
        return MemberState.LEAVING
    if _stop_reason(vm, member):
        return MemberState.STOPPED
    if not is_reachable:
        return MemberState.UNREACHABLE
    if is_ready(vm):
        return MemberState.READY
    if not member.was_ready:
        return MemberState.STARTING
    is_observed = vm_phase(vm) is VmPhase.RUNNING or (vm.status.crashes and vm.status.node)
    is_failing = member.health is Health.FAILING and is_observed
    return MemberState.FAILING if is_failing else MemberState.UNKNOWN


def _kept_reason(vm: Vm, member: Membership) -> str:
    if vm.protected:
        return "protected"
    return _stop_reason(vm, member) or ("" if member.grace_since is None else IN_GRACE)


def _stop_reason(vm: Vm, member: Membership) -> str:
    if is_being_restored(vm):
        return "being restored"
    if is_disconnected(vm):  # It fails its check, and its disks may be evidence.
        return "disconnected"
    if member.removal is not None and member.removal.shut_down:
        return ""
    if vm.spec.power is Power.STOPPED:
        return "stopped"
    is_paused = vm.spec.power is Power.PAUSED or vm.status.power_seen is ObservedPower.PAUSED
    # A guest is paused for a moment at the end of a migration.
    return "paused" if is_paused and vm.status.migration is None else ""


def _trial_s(vm: Vm, member: Membership, ages: Ages) -> float:
    """The wait for capacity does not count, and a guest that keeps crashing gains no time."""
    is_waiting = not vm.status.generation and vm.spec.power is Power.RUNNING
    if member.has_settled or is_waiting:
        return 0
    return ages(Situation(vm.id, vm.created_at, (member.check,)))


def _situation(vm: Vm, member: Membership, state: MemberState, node: Node | None) -> Situation:
    if member.removal is not None:
        return Situation(vm.id, member.removal.since, (state,))
    if state is MemberState.READY or node is None:
        return Situation(vm.id, member.since, (state,))
    # No result is recorded during a migration, or while the node is unreachable.
    is_moving = vm.status.migration is not None
    return Situation(vm.id, max(member.since, node.state_since), (state, is_moving))
