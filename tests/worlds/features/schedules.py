"""Builds schedules, for the worlds that need one of every kind."""

from __future__ import annotations

from typing import Any

from controlplane.commands.transaction import Author
from controlplane.features.schedules.commands.schedules import CreateSchedule
from shared.records.vm_schedules import VmSchedule
from tests.worlds.api.world import BORN, World


def schedule(name: str = "office", tenant: str = "default", **fields: Any) -> VmSchedule:
    times = {"created_at": BORN, "updated_at": BORN, "after": BORN}
    return VmSchedule(id="", name=name, tenant=tenant, **times, **fields)


def add_schedule(world: World, name: str, tenant: str) -> dict[str, str]:
    """Return the id of a new schedule, by its kind."""
    new = schedule(f"{name}-schedule", tenant, labels={"env": "dev"}, shutdown="19:00")
    return {"schedule": world.apply(CreateSchedule(schedule=new, by=Author(f"{name}-user")))}
