"""The samples of a rolling update, and of a cluster that is shut down."""

from __future__ import annotations

from datetime import UTC, datetime

from shared.parts.cluster import maintenance as parts
from shared.records.maintenance import MaintenanceRun, NodeOutcome, RunNode, RunOptions, RunState

AT = datetime(2027, 1, 2, 3, 4, 5, tzinfo=UTC)
MARK = parts.NodeMaintenance(
    run="maintenance-run-1",
    stage=parts.UpdateStage.FAILED,
    since=AT,
    detail="it lacks KVM",
    had={"KVM": 1},
    drain="op-1",
    stops=("vm-1",),
    jobs=("vm-2",),
    is_checked=True,
    is_evacuated=True,
    command=parts.CommandState.SUCCEEDED,
    is_touched=True,
    old_boot="boot-1",
    is_interrupted=True,
    step_downs=1,
    cordon_reason="new memory",
    earlier_cordon=parts.EarlierCordon(reason="new memory", hands_off=True),
)
SHUTDOWN = parts.ClusterShutdown(
    by="ada",
    since=AT,
    deadline_s=300,
    left_s=20,
    state=parts.ShutdownState.INCOMPLETE,
    guests=1,
    concerns=("n2 is unreachable",),
)
_NODE = RunNode(
    node="node-1",
    name="n1",
    outcome=NodeOutcome.SKIPPED,
    detail="away",
    began_at=AT,
    ended_at=AT,
    throttle_percent=20,
    downtime_ms=90,
    emulated=1,
    powered_off="db",
)
_OPTIONS = RunOptions(
    has_command=True,
    has_check=True,
    reboots=False,
    at_once=2,
    until=AT,
    healthy_within_s=60,
    stop_pinned=True,
    stop_local=True,
    deadline_s=30,
    auto_converge=True,
    max_downtime_ms=5000,
)
_RUN = MaintenanceRun(
    id="maintenance-run-1",
    name="roll-1",
    created_at=AT,
    updated_at=AT,
    by="ada",
    options=_OPTIONS,
    nodes=(_NODE,),
    state=RunState.STOPPED,
    reason="n1: it lacks KVM",
    terminal="0123456789abcdef",
    is_attached=True,
    renewals=7,
    failed_in_row=1,
)
MAINTENANCE = (_RUN, _NODE, _OPTIONS)
