"""Tests which members a VM group removes or adds while some fail their check."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from controlplane.features.vm_groups.commands.plan import Planner, Surroundings
from controlplane.features.vm_groups.commands.states import Member, MemberState
from shared.model import Vm, VmSpec
from shared.parts.membership import Health, Membership, ReadyCheck, Removal
from shared.records.vm_groups import GroupVersion, VmGroup

NOW = datetime(2030, 1, 1, tzinfo=UTC)
DATES = {"created_at": NOW, "updated_at": NOW}
SPEC = VmSpec(vcpus=1, memory_mib=256)
FAILED = {"health": Health.FAILING, "was_ready": True, "has_settled": True}
READY = {"health": Health.READY, "was_ready": True, "has_settled": True}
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
}


def member(number: int, kind: str) -> Member:
    state, age_s, fields = KINDS[kind]
    membership = Membership(group="g", group_name="web", version=2, check=ReadyCheck(), since=NOW)
    membership = replace(membership, **fields)
    names = {"name": kind, "domain_name": kind, "domain_uuid": kind}
    vm = Vm(id=str(number), spec=SPEC, member=membership, **names, **DATES)
    times = {"age_s": age_s, "trial_s": 0}
    return Member(vm=vm, membership=membership, state=state, kept="", is_reachable=True, **times)


def first_step(count: int, kinds: str, calm_s: float = 600) -> str:
    versions = tuple(
        GroupVersion(number=number, created_at=NOW, template="web", spec=SPEC, proven=True)
        for number in (1, 2)
    )
    group = VmGroup(id="g", name="web", tenant="default", count=count, versions=versions, **DATES)
    members = [member(number, kind) for number, kind in enumerate(kinds.split())]
    around = Surroundings(now=NOW, epoch=1, ages=lambda _: calm_s)
    step = next(Planner(group, members, around).steps(), None)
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


def test_failed_member_is_no_surplus_right_after_an_outage() -> None:
    assert first_step(2, "failed ready ready", calm_s=599) == ""
