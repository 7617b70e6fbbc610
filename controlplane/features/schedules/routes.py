"""Defines the routes of schedules, besides those that every resource kind has."""

from __future__ import annotations

from controlplane.api.route import Route, get, patch, post
from controlplane.features.schedules.services import schedules

_SCHEDULE = "/schedules/{schedule}"

ROUTES: tuple[Route, ...] = (
    post(
        "/schedules",
        schedules.create_schedule,
        "Schedule shutdowns and starts of VMs, their snapshots, or a VM group's peak",
        plan=schedules.plan_schedule,
        status=201,
    ),
    patch(
        _SCHEDULE,
        schedules.change_schedule,
        "Change a schedule's times or VMs",
        plan=schedules.plan_schedule_change,
        immutable=frozenset({"/name", "/snapshot", "/vm_group"}),
    ),
    get(f"{_SCHEDULE}/plan", schedules.get_plan, "Get what a schedule does next with its VMs"),
    post(f"{_SCHEDULE}/actions/skip", schedules.skip_vms, "Leave VMs out of a schedule's next run"),
)
