"""Decides what a VM group does next, from its record and its members. Pure.

Nothing is remembered between passes, so a new leader continues from the records. The reasons for
the rules are in docs/decisions/0069-vm-groups.md.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from itertools import chain

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author
from controlplane.features.vm_groups.commands.states import (
    IN_GRACE,
    Ages,
    Member,
    MemberState,
    Situation,
)
from shared.derived.members import is_ready
from shared.derived.states import vm_phase
from shared.derived.vm_properties import PLACED, condition, is_held_for_maintenance
from shared.model import VmPhase
from shared.parts.membership import CheckKind, Health
from shared.parts.restores import UnrecordedVm
from shared.records.vm_groups import GroupVersion, VmGroup

REPLACEMENT_WINDOW = timedelta(hours=1)
# A guest that powers itself off counts as stopped by a person, so its image could fill a cluster.
ABSENT_MAX = 10
# A backup or a migration may hold a member for long; after this, a person is told.
REMOVAL_LIMIT_S = 3600
# For a person who has started a member to read its warning, and to copy its data or keep it.
GRACE_S = 3600
# Of the members without a record, in one sentence.
NAMED_MAX = 10


class Action(enum.Enum):
    ADD = "add"
    # Begin a member's removal, as a surplus or because it has failed.
    REMOVE = "remove"
    REPLACE = "replace"
    CANCEL_REMOVAL = "cancel removal"
    SHUT_DOWN = "shut down"
    DELETE = "delete"
    # Make a member an ordinary VM.
    RELEASE = "release"
    UPDATE_CHECK = "update check"
    MARK_OVERDUE = "mark overdue"
    MARK_SETTLED = "mark settled"
    END_GRACE = "end grace period"
    CLEAR_CAUSE = "clear cause"
    DELETE_GROUP = "delete group"


_DESTRUCTIVE = frozenset({Action.REMOVE, Action.REPLACE, Action.SHUT_DOWN, Action.DELETE})


class Step(Struct, frozen=True):
    """``version`` is the number of the one that ADD creates a member from."""

    action: Action
    vm_id: str = ""
    version: int = 0
    cause: str = ""

    def is_like(self, other: Step) -> bool:
        return (self.action, self.vm_id, self.version) == (other.action, other.vm_id, other.version)


class Surroundings(Struct, frozen=True, kw_only=True):
    """``is_partitioned``: so many nodes are unreachable that the network is the likely cause."""

    now: datetime
    epoch: int
    ages: Ages
    is_partitioned: bool = False


def author_for(group: VmGroup, cause: str = "") -> Author:
    name = f"group {group.name}"
    return Author(name, cause=f"{name}: {cause}" if cause else "")


def recent_replacements(group: VmGroup, now: datetime) -> tuple[datetime, ...]:
    return tuple(at for at in group.status.replaced if abs(now - at) < REPLACEMENT_WINDOW)


class Planner:
    """The *pool* has the members that count towards the wanted number for certain; only these can
    be surplus. The others are *absent*, and get some time before a member is added for them.

    During an update, the *canary* is the oldest member of the current version that has not been
    ready for long enough. Unless the old one goes first, it is the one member beyond the pool.
    New members that have not settled in time are *stuck*, and stop the update.

    ``unrecorded`` members are newer than a restored backup. Until the group is confirmed, none is
    added in place of one that runs.
    """

    def __init__(
        self,
        group: VmGroup,
        members: Sequence[Member],
        around: Surroundings,
        unrecorded: Sequence[UnrecordedVm] = (),
    ) -> None:
        self._group = group
        self._members = members
        self._around = around
        self._times = group.times
        # Since the backup, somebody may have released or protected members, and stored data there.
        self._is_restored = group.epoch != around.epoch
        self._unrecorded = unrecorded if self._is_restored else ()
        staying = [member for member in members if member.state is not MemberState.LEAVING]
        self.outdated = [m for m in staying if self.is_outdated(m) and not m.kept]
        self.stuck = [member for member in staying if self._is_stuck(member)]
        self._failing = [member for member in members if member.state is MemberState.FAILING]
        self._is_serving = any(map(self._carries_load, members))
        counted = [member for member in staying if self._counts(member)]
        self._absent = [m for m in staying if not (self._counts(m) or self._is_stuck(m))]
        unsettled = (m for m in counted if not self.is_outdated(m) and not self._is_settled(m))
        self._canary = next(unsettled, None) if any(map(self.is_outdated, counted)) else None
        extra = None if group.old_first else self._canary
        self._pool = [member for member in counted if member is not extra]
        self._ready = sum(map(self._carries_load, self._pool))
        overdue = (member for member in counted if member.membership.overdue)
        self._never_ready = [member for member in overdue if not member.membership.was_ready]
        checked = (MemberState.READY, MemberState.STARTING, MemberState.FAILING)
        self._checked = sum(member.state in checked for member in members)
        self._down = len(self._failing) + len(self._never_ready)
        # This starts again after an outage of many, which do not all recover at once.
        is_calm = self._failing and not self._fail_together()
        self._calm_s = around.ages(Situation(group.id, group.created_at)) if is_calm else 0

    def steps(self) -> Iterator[Step]:
        """Yield the steps that are due. Each one may change which of the others still are."""
        return (step for step in self._due() if not self._is_withheld(step))

    def is_outdated(self, member: Member) -> bool:
        return member.membership.version != self._group.current.number

    def missing(self) -> int:
        awaited = sum(map(self._may_return, self._absent))
        awaited += sum(vm.is_running for vm in self._unrecorded)
        return self._group.wanted - len(self._pool) - awaited

    def surplus(self) -> list[Member]:
        """Return the members beyond the wanted number, in the order in which they go."""
        beyond = self._removal_order()[: max(0, len(self._pool) - self._group.wanted)]
        return [member for member in beyond if not self._is_spared(member)]

    def removed_next(self) -> Member | None:
        """Return the member that goes first in a scale-in or an update."""
        return next(iter(self._removal_order()), None)

    def replaced_next(self) -> Member | None:
        """Return the member that is replaced if it keeps failing."""
        return None if self._fail_together() else self._longest_failing()

    def why_deleted_after_grace(self, member: Member) -> str:
        """Return why a member may go once it runs and its grace period is over; empty if not."""
        if member.vm.protected or self._group.keeps_vms:
            return ""
        if self.is_outdated(member):
            return "it is outdated"
        started = replace(self._after_boot(member), kept="")
        others = (self._after_boot(m) if m.kept == IN_GRACE else m for m in self._members)
        members = [started if other.vm is member.vm else other for other in others]
        is_surplus = started in Planner(self._group, members, self._around).surplus()
        return "the group has enough members" if is_surplus else ""

    def frees_capacity(self) -> bool:
        """Return whether a member is leaving, so that its quota and capacity are free soon."""
        return any(m.state is MemberState.LEAVING and m.is_reachable for m in self._members)

    def problem(self) -> str:
        """Return what needs a person; empty if nothing does."""
        group = self._group
        if self._unrecorded:
            names = sorted(vm.name for vm in self._unrecorded)
            more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
            return (
                "the control plane was restored from a backup that lacks the members "
                f"{', '.join(names[:NAMED_MAX])}{more}: an administrator can take them back "
                "(novacron cluster restore-review --recover); do that before --confirm"
            )
        if self._is_restored and any(map(self._is_withheld, self._due())):
            verb, option = ("rm", "") if group.deleting else ("set", " --confirm")
            return (
                "the control plane was restored, so the group deletes no member: check its "
                f"members, then run novacron vm-group {verb} {group.name}{option}"
            )
        if self.stuck and not group.deleting:
            undo = f", or run novacron vm-group rollback {group.name}" * (len(group.versions) > 1)
            return (
                f"the update has stopped: {_unsettled(self.stuck[0])}. Inspect it, then delete it "
                f"to try again{undo}"
            )
        problems = () if group.deleting else self._health_problems()
        return next(chain(problems, self._waits()), "")

    def old_first_hint(self) -> str:
        if self._group.old_first or not self.outdated:
            return ""
        command = f"novacron vm-group set {self._group.name} --old-first"
        return f". To update without an extra VM: {command}"

    def _health_problems(self) -> Iterator[str]:
        overdue = next(iter(self._never_ready), None)
        if overdue and not any(member.membership.was_ready for member in self._members):
            yield f"no member has ever been ready: {_unsettled(overdue)}. {_advice(overdue)}"
        if self._failing and self._fail_together():
            yield (
                f"{self._down} of {self._checked} members fail together, so none is replaced: "
                "check the network, the readiness check, and the services that they depend on"
            )
        if self._failing and self._has_replaced_enough():
            yield "members keep failing, so no more are replaced within this hour: read their logs"
        if overdue:
            yield f"{_unsettled(overdue)}. Inspect it, then delete it to get another"
        if self._has_too_many_absent() and (self.missing() > 0 or self.outdated):
            yield f"{len(self._absent)} members do not serve, so none is added: delete some"

    def _waits(self) -> Iterator[str]:
        removal_s = self._times.notice_s + REMOVAL_LIMIT_S
        for member in self._members:
            name = member.vm.name
            if _waits_for_capacity(member):
                hint = self.old_first_hint()
                yield f"{name} waits for capacity: see novacron vm explain {name}{hint}"
            elif member.state is MemberState.UNKNOWN and not self._may_return(member):
                yield f"{name} has no result of its check: see novacron vm show {name}"
            elif self._is_cut_off(member) and member.age_s >= self._times.settle_s:
                yield f"{name} is not replaced while many nodes are unreachable: check the network"
            elif member.state is MemberState.LEAVING and member.age_s >= removal_s:
                yield f"{name} has not been deleted after an hour: see novacron vm show {name}"

    # The roles of members.

    def _after_boot(self, member: Member) -> Member:
        state = MemberState.READY if member.membership.was_ready else MemberState.STARTING
        return replace(member, state=state, age_s=self._times.settle_s)

    def _is_settled(self, member: Member) -> bool:
        return member.state is MemberState.READY and member.age_s >= self._times.settle_s

    def _is_on_trial(self, member: Member) -> bool:
        """Return whether an update depends on a member that has yet to settle."""
        is_new = not (self.is_outdated(member) or member.membership.has_settled)
        return is_new and bool(self.outdated)

    def _is_stuck(self, member: Member) -> bool:
        return member.membership.overdue and self._is_on_trial(member)

    def _carries_load(self, member: Member) -> bool:
        is_trusted = member.membership.has_settled or self.is_outdated(member)
        return member.state is MemberState.READY and is_trusted

    def _longest_failing(self) -> Member | None:
        if self._has_replaced_enough() or not self._version().proven:
            return None
        failing = (m for m in self._failing if not m.kept and not self._is_on_trial(m))
        return max(failing, key=lambda member: member.age_s, default=None)

    def _awaits_successor(self, member: Member) -> bool:
        """Return whether only a new member can show that the failure is this member's own."""
        is_alone = len(self._failing) == 1 and not self._is_serving
        is_due = member.age_s >= self._times.replace_after_s
        return is_alone and is_due and member is self._longest_failing()

    def _counts(self, member: Member) -> bool:
        is_outdated = self.is_outdated(member)
        if self._is_stuck(member) or self._awaits_successor(member):
            return False
        if member.state is MemberState.STOPPED:
            # An image whose guests power off while they boot must not look like a missing member.
            return not (is_outdated or member.membership.was_ready or self._group.current.proven)
        if member.state is MemberState.FAILING:
            # One that is only rebooting must not be the first to go as a surplus.
            return not member.kept and (is_outdated or member.age_s >= self._times.replace_after_s)
        is_present = member.state in (MemberState.READY, MemberState.STARTING)
        return is_present and not (member.kept and is_outdated)

    def _is_cut_off(self, member: Member) -> bool:
        return member.state is MemberState.UNREACHABLE and self._around.is_partitioned

    def _may_return(self, member: Member) -> bool:
        if self._is_cut_off(member):
            return True
        if member.state in (MemberState.UNREACHABLE, MemberState.STOPPED):
            return member.age_s < self._times.settle_s
        is_in_doubt = member.state in (MemberState.UNKNOWN, MemberState.FAILING)
        return is_in_doubt and member.age_s < self._times.replace_after_s

    def _removal_order(self) -> list[Member]:
        """Return who may go: those that are not ready, then outdated ones, then the newest."""
        return sorted(
            (member for member in reversed(self._pool) if not member.kept),
            key=lambda member: (
                member.state is MemberState.READY,
                member.membership.was_ready,
                not self.is_outdated(member),
            ),
        )

    # Brakes.

    def _is_withheld(self, step: Step) -> bool:
        return self._is_restored and step.action in _DESTRUCTIVE

    def _fail_together(self) -> bool:
        # Members beyond the wanted number must not make the failed ones a minority.
        return self._down >= 2 and 2 * self._down >= min(self._checked, self._group.wanted)

    def _blames_failed_members(self) -> bool:
        """Return whether the cause lies in those that fail: few do, and another one serves."""
        return self._is_serving and self._calm_s >= self._times.replace_after_s

    def _is_spared(self, member: Member) -> bool:
        """Return whether a member is no surplus, since its failure may have an outside cause."""
        # A count of 0, and an update that makes progress, remove sound members too.
        if not self._group.wanted or (self.is_outdated(member) and not self.stuck):
            return False
        if member.state is MemberState.FAILING:
            return not self._blames_failed_members()
        is_down = member.membership.overdue and not member.membership.was_ready
        return is_down and self._fail_together()

    def _has_replaced_enough(self) -> bool:
        return len(recent_replacements(self._group, self._around.now)) >= max(self._group.wanted, 1)

    def _has_too_many_absent(self) -> bool:
        return len(self._absent) >= max(ABSENT_MAX, 2 * self._group.wanted)

    # Steps.

    def _due(self) -> Iterator[Step]:
        if self._group.deleting:
            yield from self._dissolve()
            return
        for member in self._members:
            yield from self._follow(member)
        failed, after_s = self.replaced_next(), self._times.replace_after_s
        if failed and failed.age_s >= after_s and self._blames_failed_members():
            cause = f"{failed.vm.name} has failed for {after_s} s: {failed.membership.failure}"
            yield Step(Action.REPLACE, failed.vm.id, cause=cause)
        if len(self._pool) > self._group.wanted:
            yield from self._shrink()
        elif self.missing() > 0:
            yield from self._grow()
        elif self._group.status.cause:
            yield Step(Action.CLEAR_CAUSE)
        else:
            yield from self._update()

    def _follow(self, member: Member) -> Iterator[Step]:
        vm, membership = member.vm, member.membership
        if vm.deleting:
            return
        since = membership.grace_since
        if since and self._around.ages(Situation(vm.id, since, (IN_GRACE,))) >= GRACE_S:
            yield Step(Action.END_GRACE, vm.id)
        if membership.removal is not None:
            if self._must_stay(member):
                yield Step(Action.CANCEL_REMOVAL, vm.id)
            else:
                yield from self._continue_removal(member)
        elif not self.is_outdated(member) and membership.check != self._group.current.ready:
            yield Step(Action.UPDATE_CHECK, vm.id)
        elif not membership.has_settled and membership.was_ready and self._is_settled(member):
            yield Step(Action.MARK_SETTLED, vm.id)
        elif not membership.overdue and self._is_late(member):
            yield Step(Action.MARK_OVERDUE, vm.id)

    def _is_late(self, member: Member) -> bool:
        is_awaited = self._is_on_trial(member) or self._counts(member)
        is_over = member.trial_s >= self._times.ready_within_s
        return is_awaited and is_over and member.state is not MemberState.READY

    def _must_stay(self, member: Member) -> bool:
        """Return whether something has changed since a member's removal began."""
        removal = member.membership.removal
        assert removal is not None, "it is leaving"
        if member.kept or self._is_restored:
            return True
        if removal.shut_down:
            return False
        has_failed = member.membership.was_ready and member.membership.health is Health.FAILING
        is_wanted = self._group.wanted > 0 and not self.is_outdated(member)
        if has_failed and is_wanted and not self._is_serving:
            return True
        makes_way = self._group.old_first and self.is_outdated(member)
        is_needed = is_ready(member.vm) and self._ready < self._group.wanted - makes_way
        return is_needed or not member.is_reachable

    def _continue_removal(self, member: Member) -> Iterator[Step]:
        vm, removal = member.vm, member.membership.removal
        assert removal is not None, "it is leaving"
        phase = vm_phase(vm)
        if phase is not VmPhase.RUNNING and phase is not VmPhase.STOPPING:
            yield Step(Action.DELETE, vm.id, cause=removal.cause)
        elif not removal.shut_down and member.age_s >= self._times.notice_s:
            yield Step(Action.SHUT_DOWN, vm.id, cause=removal.cause)

    def _shrink(self) -> Iterator[Step]:
        group, ready = self._group, self._ready
        for member in self.surplus():
            ready -= self._carries_load(member)
            if member.state is MemberState.READY and ready < group.wanted:
                return
            surplus = f"more than {group.wanted} members"
            cause = self._update_cause() if self.is_outdated(member) else surplus
            yield Step(Action.REMOVE, member.vm.id, cause=group.status.cause or cause)

    def _grow(self) -> Iterator[Step]:
        group, missing, version = self._group, self.missing(), self._version()
        if self._has_too_many_absent() or (self.stuck and version is group.current):
            return
        if version is not group.current and not any(map(self._is_on_trial, self._members)):
            # The update must not wait for these: their version may have lost a network or a key.
            yield Step(Action.ADD, version=group.current.number, cause=self._update_cause())
        cause = group.status.cause or f"{group.wanted - missing} of {group.wanted} members"
        yield from [Step(Action.ADD, version=version.number, cause=cause)] * missing

    def _update(self) -> Iterator[Step]:
        group, old = self._group, next(filter(self.is_outdated, self._removal_order()), None)
        awaited = (
            self._may_return(member) or (member.is_reachable and self._is_on_trial(member))
            for member in self._absent
        )
        is_busy = self._canary or self.frees_capacity() or any(awaited)
        if old is None or is_busy or self.stuck or self._has_too_many_absent():
            return
        if not group.old_first:
            yield Step(Action.ADD, version=group.current.number, cause=self._update_cause())
        elif old.state is not MemberState.READY or self._ready >= group.wanted:
            yield Step(Action.REMOVE, old.vm.id, cause=self._update_cause())

    def _update_cause(self) -> str:
        return f"update to version {self._group.current.number}"

    def _version(self) -> GroupVersion:
        """Return the version for a missing member: during an update, one that is known to work."""
        current, earlier = self._group.current, self._group.versions[:-1]
        is_trusted = current.proven or self._group.old_first or not self.outdated
        has_fallback = earlier and earlier[-1].proven
        return earlier[-1] if has_fallback and (self.stuck or not is_trusted) else current

    def _dissolve(self) -> Iterator[Step]:
        members = [member for member in self._members if not member.vm.deleting]
        cause = "the group is being deleted"
        for member in members:
            if member.kept or self._group.keeps_vms:
                yield Step(Action.RELEASE, member.vm.id)
            elif not member.is_reachable:
                yield Step(Action.DELETE, member.vm.id, cause=cause)
            elif member.membership.removal is None:
                yield Step(Action.REMOVE, member.vm.id, cause=cause)
            else:
                yield from self._continue_removal(member)
        if not members:
            yield Step(Action.DELETE_GROUP)


def _waits_for_capacity(member: Member) -> bool:
    placed = condition(member.vm, PLACED)
    is_refused = placed is not None and not placed.status
    is_held = is_held_for_maintenance(member.vm) and not member.age_s
    return not member.kept and is_refused and not is_held


def _unsettled(member: Member) -> str:
    why = member.kept or member.membership.failure
    verb = "stay" if member.membership.was_ready else "become"
    return f"{member.vm.name} did not {verb} ready{f' ({why})' if why else ''}"


def _advice(member: Member) -> str:
    kind = member.membership.check.kind
    if kind is CheckKind.AGENT:
        return "Install qemu-guest-agent in the image, or choose another check with --ready"
    if kind is CheckKind.LOAD_BALANCER:
        return "A load balancer with --check must name the group, and the image serve its port"
    return (
        "The image must serve that port, its security groups allow it, and the node have an "
        "address or a route in its network; otherwise use --ready agent"
    )
