"""The samples of a VM group, and of a VM's membership in it."""

from __future__ import annotations

from datetime import UTC, datetime

from shared.parts.membership import CheckKind, Health, Membership, ReadyCheck, Removal
from shared.records.vm_groups import GroupStatus, GroupTimes, GroupVersion, Scaling, VmGroup
from tests.worlds.samples.spec import SPEC

AT = datetime(2026, 1, 2, 3, 4, 5, 678900, tzinfo=UTC)
CHECK = ReadyCheck(kind=CheckKind.HTTP, port=80, path="/health")
MEMBERSHIP = Membership(
    group="vm-group-1",
    group_name="web",
    version=2,
    check=CHECK,
    since=AT,
    health=Health.FAILING,
    failure="HTTP status 503",
    was_ready=True,
    has_settled=True,
    overdue=True,
    removal=Removal(cause="update to version 3", since=AT, shut_down=True),
    grace_since=AT,
)
VM_GROUP = VmGroup(
    id="vm-group-1",
    name="web",
    tenant="tenant-1",
    created_at=AT,
    updated_at=AT,
    count=3,
    versions=(
        GroupVersion(
            number=2,
            created_at=AT,
            template="web",
            spec=SPEC,
            labels={"app": "web"},
            flavor="large",
            seed="seed-1",
            ready=CHECK,
            proven=True,
        ),
    ),
    last_version=3,
    epoch=2,
    spread="rack",
    old_first=True,
    scaling=Scaling(min=2, max=10, target_cpu=60),
    times=GroupTimes(notice_s=5, settle_s=6, ready_within_s=70, replace_after_s=80, warm_up_s=90),
    deleting=True,
    keeps_vms=True,
    status=GroupStatus(peak=6, cause="6 members, CPU 81 %", problem="no quota", replaced=(AT,)),
)
