"""Decides what a VM group does next, from its record and its members. Pure.

Nothing is remembered between passes, so a new leader continues from the records. The reasons for
the rules are in docs/decisions/0069-vm-groups.md.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from msgspec import Struct

from controlplane.commands.transaction import Author
from controlplane.features.vm_groups.commands.states import Ages, Member, MemberState, Situation
from shared.derived.members import is_ready
from shared.derived.states import vm_phase
from shared.derived.vm_properties import PLACED, condition
from shared.model import VmPhase
from shared.parts.membership import CheckKind
from shared.records.vm_groups import GroupVersion, VmGroup

REPLACEMENT_WINDOW = timedelta(hours=1)
# A guest that powers itself off counts as stopped by a person, so its image could fill a cluster.
STOPPED_MAX = 10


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
    MARK_PROVEN = "mark proven"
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
    """The *pool* has the members that count towards the wanted number for certain.

    During an update, the *canary* is the oldest member of the current version that has not been
    ready for long enough. Unless the old one goes first, it is the one member beyond the pool.
    """

    def __init__(self, group: VmGroup, members: Sequence[Member], around: Surroundings) -> None:
        self._group = group
        self._members = members
        self._around = around
        self._times = group.times
        # Since the backup, somebody may have released or protected members, and stored data there.
        self._is_restored = group.epoch != around.epoch
        counted = [member for member in members if self._counts(member)]
        self.outdated = [member for member in counted if self.is_outdated(member)]
        new = [member for member in members if not self.is_outdated(member)]
        self.stuck = [member for member in new if self.outdated and _is_overdue(member)]
        unsettled = (m for m in counted if not self.is_outdated(m) and not self._is_settled(m))
        self._canary = next(unsettled, None) if self.outdated else None
        extra = None if group.old_first else self._canary
        self._pool = [member for member in counted if member is not extra]
        self._ready = sum(member.state is MemberState.READY for member in self._pool)
        self._failing = [member for member in members if member.state is MemberState.FAILING]
        checked = (MemberState.READY, MemberState.STARTING, MemberState.FAILING)
        self._checked = sum(member.state in checked for member in members)
        self._down = len(self._failing) + sum(map(_is_overdue, members))
        self._stopped = sum(member.state is MemberState.STOPPED for member in members)

    def steps(self) -> Iterator[Step]:
        """Yield the steps that are due. Each one may change which of the others still are."""
        return (step for step in self._due() if not self._is_withheld(step))

    def _is_withheld(self, step: Step) -> bool:
        return self._is_restored and step.action in _DESTRUCTIVE

    def _due(self) -> Iterator[Step]:
        if self._group.deleting:
            yield from self._dissolve()
            return
        for member in self._members:
            yield from self._follow(member)
        new = (member for member in self._members if not self.is_outdated(member))
        if not self._group.current.proven and any(map(self._is_settled, new)):
            yield Step(Action.MARK_PROVEN)
        if failed := self.replaced_next():
            after_s = self._times.replace_after_s
            # This starts again after an outage of many, which do not all recover at once.
            calm_s = self._around.ages(Situation(self._group.id, self._group.created_at))
            if min(failed.age_s, calm_s) >= after_s:
                cause = f"{failed.vm.name} has failed for {after_s} s: {failed.membership.failure}"
                yield Step(Action.REPLACE, failed.vm.id, cause=cause)
        yield from self._resize()

    def is_outdated(self, member: Member) -> bool:
        return member.membership.version != self._group.current.number

    def replaced_next(self) -> Member | None:
        """Return the member that is replaced if it keeps failing."""
        if self._fail_together() or self._has_replaced_enough() or not self._version().proven:
            return None
        failing = (member for member in self._failing if not member.kept)
        return max(failing, key=lambda member: member.age_s, default=None)

    def removed_next(self) -> Member | None:
        """Return the member that goes first in a scale-in or an update."""
        return next(iter(self._removal_order()), None)

    def surplus(self) -> list[Member]:
        """Return the members beyond the wanted number, in the order in which they go."""
        return self._removal_order()[: max(0, len(self._pool) - self._group.wanted)]

    def problem(self) -> str:
        """Return what needs a person; empty if nothing does."""
        group, members = self._group, self._members
        if self._is_restored and any(map(self._is_withheld, self._due())):
            verb, option = ("rm", "") if group.deleting else ("set", f" --count {group.count}")
            return (
                "the control plane was restored, so the group deletes no member: check its "
                f"members, then confirm with novacron vm-group {verb} {group.name}{option}"
            )
        if group.deleting:
            return ""
        if self.stuck:
            undo = f", or run novacron vm-group rollback {group.name}" * (len(group.versions) > 1)
            return (
                f"the update has stopped: {_never_ready(self.stuck[0])}. Inspect it, then delete "
                f"it to try again{undo}"
            )
        overdue = next(filter(_is_overdue, members), None)
        if overdue and not any(member.membership.was_ready for member in members):
            return f"no member has ever been ready: {_never_ready(overdue)}. {_advice(overdue)}"
        if self._failing and self._fail_together():
            return (
                f"{self._down} of {self._checked} members fail together, so none is replaced: "
                "check the network, the readiness check, and the services that they depend on"
            )
        if self._failing and self._has_replaced_enough():
            return "members keep failing, so no more are replaced within this hour: read their logs"
        if overdue:
            return f"{_never_ready(overdue)}. Inspect it, then delete it to get another"
        if self.missing() > 0 and self._has_too_many_stopped():
            return f"{self._stopped} members are stopped, so none is added: start or delete them"
        if waiting := next(filter(_waits_for_capacity, members), None):
            name, hint = waiting.vm.name, self.old_first_hint()
            return f"{name} waits for capacity: see novacron vm explain {name}{hint}"
        return ""

    def old_first_hint(self) -> str:
        if self._group.old_first or not self.outdated:
            return ""
        command = f"novacron vm-group set {self._group.name} --old-first"
        return f". To update without an extra VM: {command}"

    def _counts(self, member: Member) -> bool:
        if member.state is MemberState.STOPPED:
            # An image whose guests power off while they boot must not look like a missing member.
            is_new = not (member.membership.was_ready or self.is_outdated(member))
            return is_new and not self._group.current.proven
        if member.kept and (self.is_outdated(member) or member.state is MemberState.FAILING):
            return False
        return member.state in (MemberState.READY, MemberState.STARTING, MemberState.FAILING)

    def _may_return(self, member: Member) -> bool:
        """Return whether a member outside the pool gets more time before one is added for it."""
        if member.state is MemberState.UNREACHABLE and self._around.is_partitioned:
            return True
        if member.state in (MemberState.UNREACHABLE, MemberState.STOPPED):
            return member.age_s < self._times.settle_s
        is_in_doubt = member.state in (MemberState.UNKNOWN, MemberState.FAILING)
        return is_in_doubt and member.age_s < self._times.replace_after_s

    def missing(self) -> int:
        absent = (member for member in self._members if not self._counts(member))
        return self._group.wanted - len(self._pool) - sum(map(self._may_return, absent))

    def _is_settled(self, member: Member) -> bool:
        return member.state is MemberState.READY and member.age_s >= self._times.settle_s

    def _fail_together(self) -> bool:
        return self._down >= 2 and 2 * self._down >= self._checked

    def _has_replaced_enough(self) -> bool:
        return len(recent_replacements(self._group, self._around.now)) >= max(self._group.wanted, 1)

    def _has_too_many_stopped(self) -> bool:
        return self._stopped >= max(STOPPED_MAX, 2 * self._group.wanted)

    def _version(self) -> GroupVersion:
        """Return the version for a missing member: during an update, one that is known to work."""
        current, earlier = self._group.current, self._group.versions[:-1]
        is_trusted = current.proven or self._group.old_first or not self.outdated
        return earlier[-1] if earlier and (self.stuck or not is_trusted) else current

    def _follow(self, member: Member) -> Iterator[Step]:
        vm, membership = member.vm, member.membership
        if vm.deleting:
            return
        if membership.removal is not None:
            if self._must_stay(member):
                yield Step(Action.CANCEL_REMOVAL, vm.id)
            else:
                yield from self._continue_removal(member)
        elif not self.is_outdated(member) and membership.check != self._group.current.ready:
            yield Step(Action.UPDATE_CHECK, vm.id)
        elif not (membership.was_ready or membership.overdue) and self._is_late(member):
            yield Step(Action.MARK_OVERDUE, vm.id)

    def _is_late(self, member: Member) -> bool:
        has_started = member.vm.status.generation > 0
        return has_started and self._counts(member) and member.age_s >= self._times.ready_within_s

    def _must_stay(self, member: Member) -> bool:
        """Return whether something has changed since a member's removal began."""
        removal = member.membership.removal
        assert removal is not None, "it is leaving"
        if member.kept or self._is_restored:
            return True
        if removal.shut_down:
            return False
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

    def _resize(self) -> Iterator[Step]:
        group, wanted = self._group, self._group.wanted
        surplus, missing = len(self._pool) - wanted, self.missing()
        update = f"update to version {group.current.number}"
        if surplus > 0:
            ready = self._ready
            for member in self.surplus():
                ready -= member.state is MemberState.READY
                if member.state is MemberState.READY and ready < wanted:
                    return
                other = update if self.is_outdated(member) else f"more than {wanted} members"
                yield Step(Action.REMOVE, member.vm.id, cause=group.status.cause or other)
        elif missing > 0 and not self._has_too_many_stopped():
            cause = group.status.cause or f"{wanted - missing} of {wanted} members"
            if group.old_first and self.outdated and not group.status.cause:
                cause = update
            yield from [Step(Action.ADD, version=self._version().number, cause=cause)] * missing
        elif surplus == 0 and group.status.cause:
            yield Step(Action.CLEAR_CAUSE)
        elif surplus == 0 and self.outdated and self._canary is None and not self._is_held_up():
            old = next(filter(self.is_outdated, self._removal_order()), None)
            if not group.old_first:
                yield Step(Action.ADD, version=group.current.number, cause=update)
            elif old and (old.state is not MemberState.READY or self._ready >= wanted):
                yield Step(Action.REMOVE, old.vm.id, cause=update)

    def _is_held_up(self) -> bool:
        """Return whether an update has stopped, or waits for an old member to free its capacity."""
        leaving = (m for m in self._members if m.state is MemberState.LEAVING and m.is_reachable)
        return bool(self.stuck) or any(leaving) or self._has_too_many_stopped()

    def _removal_order(self) -> list[Member]:
        """Return who may go: those that are not ready, then outdated ones, then the newest."""
        stuck = {member.vm.id for member in self.stuck}
        members = [m for m in reversed(self._pool) if not m.kept and m.vm.id not in stuck]
        return sorted(
            members,
            key=lambda m: (
                m.state is MemberState.READY,
                m.membership.was_ready,
                not self.is_outdated(m),
            ),
        )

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


def _is_overdue(member: Member) -> bool:
    is_present = member.state in (MemberState.STARTING, MemberState.STOPPED)
    return member.membership.overdue and is_present


def _waits_for_capacity(member: Member) -> bool:
    placed = condition(member.vm, PLACED)
    return not member.kept and placed is not None and not placed.status


def _never_ready(member: Member) -> str:
    why = member.kept or member.membership.failure
    return f"{member.vm.name} did not become ready{f' ({why})' if why else ''}"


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
