"""Finds schedules that do nothing or are delayed, and guests that ignore their shutdown."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from controlplane.commands.schedule_marks import has_shutdown_mark
from controlplane.features.schedules.commands.steps import selects
from controlplane.features.schedules.commands.times import next_times
from controlplane.features.schedules.services.misses import cause_of, missing_vms
from controlplane.features.schedules.services.selection import vms_of_tenant
from controlplane.services.context import Context, Scope
from controlplane.services.issue import NAME, Issue
from controlplane.services.schemas.finding_views import FindingCode
from shared.derived.states import vm_phase
from shared.model import Vm, VmPhase
from shared.records.vm_schedules import VmSchedule


async def check_schedules(context: Context, scope: Scope) -> list[Issue]:
    state, issues = context.state, list[Issue]()
    by_tenant: dict[str, list[VmSchedule]] = {}
    for stored in state.all_of(VmSchedule):
        if scope.shows(stored.record.tenant):
            by_tenant.setdefault(stored.record.tenant, []).append(stored.record)
    for tenant, schedules in by_tenant.items():
        unmatched = [schedule for schedule in schedules if schedule.vm_group is None]
        async for vm in vms_of_tenant(state, tenant, len(schedules)):
            unmatched = [schedule for schedule in unmatched if not selects(schedule, vm)]
            has_ignored = has_shutdown_mark(state, vm) and _runs_on(vm)
            if has_ignored and any(selects(schedule, vm) for schedule in schedules):
                issues.append(_ignored(vm))
        for schedule in schedules:
            issues += _issues_of(context, schedule, is_unmatched=schedule in unmatched)
    return issues


def _runs_on(vm: Vm) -> bool:
    return vm_phase(vm) is VmPhase.RUNNING and vm.status.answered_request >= vm.request_number


def _ignored(vm: Vm) -> Issue:
    return Issue(
        code=FindingCode.SHUTDOWN_IGNORED,
        kind="vm",
        id=vm.id,
        name=vm.name,
        detail="did not follow its scheduled shutdown, and is still running",
        remedy=f"let its guest react to the ACPI power button, or run novacron vm shutdown {NAME}",
        since=None if vm.scheduled is None else vm.scheduled.power_at,
    )


def _issues_of(context: Context, schedule: VmSchedule, *, is_unmatched: bool) -> Iterator[Issue]:
    issue = partial(Issue, kind="schedule", id=schedule.id, name=schedule.name)
    show, idle = f"see novacron schedule show {NAME}", FindingCode.SCHEDULE_IDLE
    if next(next_times(schedule, context.clock.now()), None) is None:
        remedy = "except fewer days, or install its time zone on every replica"
        yield issue(code=idle, detail="has no time within a year", remedy=remedy)
    elif is_unmatched:
        yield issue(code=idle, detail="selects no VM", remedy=f"label VMs, or {show}")
    if (run := schedule.run) is not None and (missing := missing_vms(context.state, schedule)):
        vm, count = max(missing, key=lambda pair: pair[1])
        why = run.waiting.get(vm.id) or cause_of(context.state, vm, context.clock.now()).value
        yield issue(
            code=FindingCode.SCHEDULE_DELAYED,
            detail="keeps missing the snapshots of some VMs",
            own=f": {vm.name} has missed {count} in a row: {why}",
            remedy=show,
        )
    elif run is not None and run.waiting:
        yield issue(
            code=FindingCode.SCHEDULE_DELAYED,
            detail=f"has to delay the {run.action.value} of some VMs",
            own=f": {next(iter(run.waiting.values()))}",
            remedy=show,
            since=run.at,
        )
