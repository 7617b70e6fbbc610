"""Tests which members a VM group adds, shuts down and deletes."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.features.vm_groups.commands.plan import REPLACEMENT_WINDOW, Planner, Surroundings
from controlplane.features.vm_groups.commands.states import Member, MemberState
from shared.model import Power, VmSpec
from shared.parts.membership import Health, Membership, ReadyCheck, Removal
from shared.records.vm_groups import GroupStatus, GroupVersion, VmGroup
from tests.worlds.core.tables import SECOND, a_vm

NOW = datetime(2030, 1, 1, tzinfo=UTC)
DATES = {"created_at": NOW, "updated_at": NOW}
SPEC = VmSpec(vcpus=1, memory_mib=256)
FAILED = {"health": Health.FAILING, "was_ready": True, "has_settled": True}
READY = {"health": Health.READY, "was_ready": True, "has_settled": True}
NOTICE = READY | {"removal": Removal(cause="", since=NOW)}
SHUT_DOWN = READY | {"removal": Removal(cause="", since=NOW, shut_down=True)}
# The state, the seconds in it, and the membership.
KINDS = {
    "ready": (MemberState.READY, 900, READY),
    "unsettled": (MemberState.READY, 5, READY | {"has_settled": False}),
    "starting": (MemberState.STARTING, 5, {}),
    "overdue": (MemberState.STARTING, 900, {"overdue": True}),
    "failing": (MemberState.FAILING, 599, FAILED),
    "failed": (MemberState.FAILING, 600, FAILED),
    "old": (MemberState.FAILING, 600, FAILED | {"version": 1}),
    "old-ready": (MemberState.READY, 900, READY | {"version": 1}),
    "leaving": (MemberState.LEAVING, 5, FAILED | {"removal": Removal(cause="", since=NOW)}),
    "notice": (MemberState.LEAVING, 29, NOTICE),
    "notice-over": (MemberState.LEAVING, 30, NOTICE),
    "shutting-down": (MemberState.LEAVING, 60, SHUT_DOWN),
    "off": (MemberState.LEAVING, 60, SHUT_DOWN),
}


def member(number: int, text: str) -> Member:
    """Return a member of a kind, which may be followed by ":protected" or ":unreachable"."""
    kind, _, flag = text.partition(":")
    state, age_s, fields = KINDS[kind]
    membership = Membership(group="g", group_name="web", version=2, check=ReadyCheck(), since=NOW)
    membership = replace(membership, **fields)
    power = Power.STOPPED if kind == "off" else Power.RUNNING
    return Member(
        vm=a_vm(power, id=str(number), member=membership, protected=flag == "protected"),
        membership=membership,
        state=state,
        age_s=age_s,
        trial_s=0,
        kept="protected" if flag == "protected" else "",
        is_reachable=flag != "unreachable",
    )


def a_group(count: int) -> VmGroup:
    versions = tuple(
        GroupVersion(number=number, created_at=NOW, template="web", spec=SPEC, proven=True)
        for number in (1, 2)
    )
    return VmGroup(id="g", name="web", tenant="default", count=count, versions=versions, **DATES)


def first_step(count: int, kinds: str, calm_s: float = 600, epoch: int = 1, **fields: Any) -> str:
    group = a_group(count)
    members = [member(number, kind) for number, kind in enumerate(kinds.split())]
    around = Surroundings(now=NOW, epoch=epoch, ages=lambda _: calm_s)
    step = next(Planner(replace(group, **fields), members, around).steps(), None)
    return "" if step is None else f"{step.action.value} {step.vm_id}".strip()


@pytest.mark.parametrize(
    ("count", "kinds", "expected"),
    [
        (1, "failing", ""),
        (1, "failed", "add"),
        (1, "failed starting", ""),
        (1, "failed unsettled", ""),
        (1, "failed overdue", ""),
        (1, "failed ready", "replace 0"),
        (2, "failed ready", "replace 0"),
        (1, "old", "add"),
        (1, "old ready", "replace 0"),
        # The last ready member has failed during the notice period.
        (2, "leaving failing", "cancel removal 0"),
        # Half of them fail.
        (4, "failed failed ready ready", ""),
        (5, "failed failed ready ready ready", "replace 0"),
        # A member that had been stopped is back, beside the one that was added for it.
        (3, "failed failed ready ready", ""),
        (3, "overdue overdue ready ready", ""),
        (4, "failed failed ready ready ready", ""),
        (1, "failed failed", ""),
        (3, "old old old-ready old-ready overdue", ""),
        # A count of 0 and an update remove sound members too.
        (0, "failed failed", "remove 1"),
        (3, "old old old ready", "remove 2"),
    ],
)
def test_failed_member_goes_only_on_evidence(count: int, kinds: str, expected: str) -> None:
    assert first_step(count, kinds) == expected


@pytest.mark.parametrize("is_partitioned", [False, True])
def test_group_adds_a_member_for_an_unreachable_one_or_says_why_not(is_partitioned: bool) -> None:
    lost = replace(member(0, "ready"), state=MemberState.UNREACHABLE, age_s=600)
    around = Surroundings(now=NOW, epoch=1, ages=lambda _: 600, is_partitioned=is_partitioned)
    planner = Planner(a_group(2), [lost, member(1, "ready")], around)

    assert bool(next(planner.steps(), None)) != is_partitioned
    assert ("many nodes are unreachable" in planner.problem()) == is_partitioned


def test_failed_member_is_no_surplus_right_after_an_outage() -> None:
    assert first_step(2, "failed ready ready", calm_s=599) == ""


@pytest.mark.parametrize(
    ("count", "kinds", "expected"),
    [
        (2, "ready ready", ""),
        (1, "ready ready", "remove 1"),
        (1, "starting ready", "remove 0"),
        (1, "old-ready ready", "remove 0"),
        (1, "ready ready:protected", "remove 0"),
        (0, "ready:protected", ""),
        (2, "failed:protected ready ready", ""),
        (1, "ready notice", ""),
        (1, "ready notice-over", "shut down 1"),
        (1, "ready shutting-down", ""),
        (1, "ready off", "delete 1"),
        # Something has changed since the removal began.
        (2, "ready notice-over", "cancel removal 1"),
        (1, "ready notice-over:unreachable", "cancel removal 1"),
        (1, "ready notice-over:protected", "cancel removal 1"),
        (1, "ready off:protected", "cancel removal 1"),
    ],
)
def test_surplus_member_goes_step_by_step_unless_it_is_protected(
    count: int, kinds: str, expected: str
) -> None:
    assert first_step(count, kinds) == expected


@pytest.mark.parametrize(
    ("kinds", "expected"),
    [("ready ready", ""), ("failed ready", ""), ("ready off", "cancel removal 1"), ("", "add")],
)
def test_group_deletes_nothing_after_a_restore(kinds: str, expected: str) -> None:
    assert first_step(1, kinds, epoch=2) == expected


@pytest.mark.parametrize(("is_recent", "expected"), [(True, ""), (False, "replace 0")])
def test_group_replaces_at_most_its_count_in_an_hour(is_recent: bool, expected: str) -> None:
    first = NOW - REPLACEMENT_WINDOW + is_recent * SECOND
    assert first_step(2, "failed ready", status=GroupStatus(replaced=(first, NOW))) == expected


@pytest.mark.parametrize(
    ("kinds", "fields", "expected"),
    [
        ("ready", {}, "remove 0"),
        ("ready:unreachable", {}, "delete 0"),
        ("ready:protected", {}, "release 0"),
        ("ready", {"keeps_vms": True}, "release 0"),
        ("ready", {"epoch": 2}, ""),
        ("", {}, "delete group"),
    ],
)
def test_deleted_group_releases_the_members_that_must_stay(
    kinds: str, fields: dict[str, Any], expected: str
) -> None:
    assert first_step(1, kinds, deleting=True, **fields) == expected
