"""Serves what a VM group's members carry: their addresses, their CPU use, and its regular peaks."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, tzinfo
from functools import partial
from statistics import fmean

from controlplane.features.vm_groups.commands.states import MemberState
from controlplane.features.vm_groups.peaks import SLOT, WORKDAYS, Peak, regular_peak
from controlplane.features.vm_groups.schemas import (
    GroupLoadView,
    LoadQuery,
    MemberAddress,
    MemberAddresses,
    PeakView,
)
from controlplane.features.vm_groups.services.groups import VM_GROUP_KIND
from controlplane.features.vm_groups.services.views import plan_by_records
from controlplane.services.cluster.usage import CURRENT_S
from controlplane.services.context import Context, Permission, Principal, read_permission
from controlplane.services.events import list_events
from controlplane.services.pages import LIMIT_MAX
from controlplane.services.resources.named_resources import find_seen
from controlplane.services.schemas.requests import EventQuery
from controlplane.services.scope import needs
from shared.derived.members import is_ready, serving_address
from shared.errors import ValidationFailed
from shared.model import Vm
from shared.parts.schedules import Schedule, Weekday, known_zone, schedule_faults
from shared.records.vm_groups import VmGroup
from shared.records.vm_schedules import VmSchedule


@needs(read_permission(VmGroup))
async def list_addresses(context: Context, principal: Principal, reference: str) -> MemberAddresses:
    """Return the addresses of a group's ready members. Raises Forbidden, NotFound.

    Those on unreachable nodes are left out while others remain: only the agents may have stopped.
    """
    group = find_seen(context, principal, VM_GROUP_KIND, reference).record
    members, _ = plan_by_records(context.state, group, context.clock.now())
    vms = [member.vm for member in members if member.state is MemberState.READY] or [
        member.vm
        for member in members
        if member.state is MemberState.UNREACHABLE and is_ready(member.vm)
    ]
    items = (MemberAddress(vm=vm.id, vm_name=vm.name, address=serving_address(vm)) for vm in vms)
    return MemberAddresses(items=tuple(item for item in items if item.address))


@needs(read_permission(VmGroup), Permission.METRICS_READ, Permission.EVENTS_READ)
async def get_load(
    context: Context, principal: Principal, reference: str, query: LoadQuery
) -> GroupLoadView:
    """Return a group's CPU use, and a schedule for its regular peak.

    Raises Forbidden, NotFound, ValidationFailed, Unavailable.
    """
    group = find_seen(context, principal, VM_GROUP_KIND, reference).record
    zone, now = known_zone(query.timezone), context.clock.now()
    if zone is None:
        raise ValidationFailed(tuple(schedule_faults(Schedule(timezone=query.timezone), "")))
    percents = await cpu_percents(context, ready_members(context, group), now)
    peak = None
    if group.scaling is not None:
        scaled = EventQuery(object=(group.id,), kind=("vm_group.scaled",), last=LIMIT_MAX)
        events = (await list_events(context, principal, scaled)).items
        changes = [(event.at, event.data["count"]) for event in events]
        peak = await context.offload(partial(regular_peak, changes, now, zone))
    suggestion = None
    if peak is not None:
        suggestion = PeakView(
            start=f"{peak.start:%H:%M}",
            end=f"{peak.end:%H:%M}",
            min=peak.count,
            days=tuple(Weekday)[:WORKDAYS] if peak.is_on_workdays else (),
            timezone=query.timezone,
        )
        schedules = (stored.record for stored in context.state.all_of(VmSchedule))
        if any(
            known.vm_group == group.id and _covers(known, peak, zone, now) for known in schedules
        ):
            suggestion = None
    mean = round(fmean(percents), 1) if percents else None
    return GroupLoadView(cpu_percent=mean, suggested_peak=suggestion)


def _covers(schedule: VmSchedule, peak: Peak, zone: tzinfo, now: datetime) -> bool:
    """Return whether a schedule has a peak's members ready when the load comes."""
    rise = datetime.combine(now.astimezone(zone).date(), peak.start, zone) + SLOT
    at = f"{rise.astimezone(known_zone(schedule.timezone) or zone):%H:%M}"
    begin, end = schedule.peak_from or "", schedule.peak_to or ""
    is_within = begin <= at < end if begin < end else not end <= at < begin
    days = tuple(Weekday)[: WORKDAYS if peak.is_on_workdays else 7]
    is_on_its_days = not schedule.days or {*days} <= {*schedule.days}
    return is_within and is_on_its_days and (schedule.peak_min or 0) >= peak.count


def ready_members(context: Context, group: VmGroup) -> list[Vm]:
    members, _ = plan_by_records(context.state, group, context.clock.now())
    return [member.vm for member in members if member.state is MemberState.READY]


async def cpu_percents(context: Context, vms: Sequence[Vm], now: datetime) -> list[float]:
    """Return the present use of their vCPUs by those VMs that have metrics."""
    latest = await context.figures.latest([vm.id for vm in vms])
    return [
        # QEMU's own threads count too.
        min(100.0, rates.cpu_percent / vm.spec.vcpus)
        for vm in vms
        if (rates := latest.get(vm.id)) and abs(now.timestamp() - rates.at) < CURRENT_S
    ]
