"""Adds office hours for the development VMs, and hourly snapshots of the wiki."""

from __future__ import annotations

from shared.parts.schedules import Weekday
from standalone.demo.builder import Builder, Step


async def _create(builder: Builder) -> None:
    await builder.post(
        "/schedules",
        name="office",
        labels={"env": "dev"},
        start="07:00",
        shutdown="19:00",
        days=tuple(Weekday)[:5],
        timezone="Europe/Berlin",
    )
    wiki = {"role": "wiki"}
    await builder.post(
        "/schedules", name="hourly", labels=wiki, snapshot=True, every_s=3600, keep=6
    )


STEPS = (Step(0, _create),)
