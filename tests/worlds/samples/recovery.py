"""The samples of recovery plans."""

from __future__ import annotations

from msgspec import Struct

from shared.records.peering import recovery
from tests.worlds.samples.library import AT
from tests.worlds.samples.peers import COUNTERPART

_DRILLED = recovery.DrilledVm(name="web-1", data_age_s=60, start_s=9, problem="it has crashed")
_DRILL = recovery.Drill(operation="op-3", at=AT, total=2, started=1, vms=(_DRILLED,))
_PENDING = recovery.PendingCopy(
    copy="copy-2", base="copy-1", began_at=AT, rests="04", is_captured=True, source_epoch=3
)
_FAILOVER = recovery.Failover(
    operation="op-4",
    at=AT,
    order=1,
    handover="handover-1",
    problem="its node is away",
    is_reclaimed=True,
)
MEMBER = recovery.RecoveryMember(
    id="recovery-member-r00002-vm-2",
    plan="recovery-plan-1",
    tenant="tenant-1",
    name="web-1",
    source=COUNTERPART,
    created_at=AT,
    also=("recovery-plan-2",),
    is_marked=True,
    vm="vm-1",
    followed="05",
    machine="03",
    digest="06",
    obstacle="it has no disks",
    runs=True,
    rests="04",
    is_complete=True,
    complete_until=AT,
    pending=_PENDING,
    is_broken=True,
    failures=2,
    problem="no answer",
    failover=_FAILOVER,
    warnings=("it gets another address",),
)

RECOVERY: tuple[Struct, ...] = (
    *(_DRILLED, _DRILL, _PENDING, _FAILOVER, MEMBER),
    recovery.RecoveryPlan(
        id="recovery-plan-1",
        name="shop",
        tenant="tenant-1",
        created_at=AT,
        updated_at=AT,
        peer="rome",
        cell="r00002",
        labels={"app": "shop"},
        every_s=60,
        keep=2,
        pause_s=5,
        mib_per_s=20,
        networks={"lan": "prod"},
        pools={"fast": "ssd"},
        problem="too many VMs",
        passed_at=AT,
        last_test=_DRILL,
    ),
    recovery.RecoverySource(
        id="recovery-source-r00002",
        epoch=3,
        silent_since=AT,
        problem="no answer",
        refusal="unknown credential",
        answers=4,
    ),
)
