"""Tests forecasts and recommendations over the days that a replica's own ledger has closed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.resources.volumes import CreateVolume
from controlplane.features.forecast.schemas import ForecastQuery
from controlplane.features.forecast.services import forecasts
from controlplane.features.recommendations.schemas import RecommendationQuery
from controlplane.features.recommendations.services.recommendations import list_recommendations
from controlplane.ports.ledger import LedgerReader
from controlplane.services.context import Permission, Principal, Scope
from controlplane.telemetry.vm_days import day_rows
from shared.messages.vm_day_rows import GatheredRows, GatherRows
from shared.model import Power
from tests.worlds.api.world import World
from tests.worlds.core.world import USER
from tests.worlds.features.advised_world import quarters
from tests.worlds.features.ledger_world import LedgerWorld, day

ADMIN = Principal("admin", frozenset(Permission), Scope(every=True))


@pytest.fixture
async def world():
    world = LedgerWorld()
    await world.lead(world.a)
    return world


def context_of(world, **parts):
    """Return what a replica that does not lead answers from."""
    context = replace(World().context, state=world.state, clock=world.clock, **parts)
    context.ports[LedgerReader] = world.b.ledger
    return context


async def end_day(world, number):
    """Go to the noon after a day, which is closed by then."""
    await world.a.ledger.capacity_watch.reconcile()
    world.go_to(24 * (number + 1))
    await world.lead(world.a)
    await world.copy_and_trim()


async def growing(world, days):
    for number in range(days):
        world.running(f"vm-{number}", memory_mib=208)
        await end_day(world, number)
    assert world.closed() == day(days - 1)


async def test_steady_growth_is_full_between_the_earliest_date_and_the_probable_one(world):
    await growing(world, 50)
    world.lose_disk("b")

    answer = await forecasts.get_forecasts(context_of(world), ADMIN, ForecastQuery())

    memory = answer.forecasts[0]
    assert (memory.known_days, memory.horizon_days, memory.past[-1]) == (50, 25, memory.promised)
    days_left = (memory.limit - memory.promised) / (memory.promised / 50)
    assert memory.earliest_full_on < day(50 + round(days_left)) < memory.probably_full_on


async def test_placements_get_their_thread_between_the_forecasts_of_one_answer(world, monkeypatch):
    counts = []

    async def offload(work):
        counts.append(0)
        return work()

    def counted(*given, outlook_of=forecasts.outlook_of):
        counts[-1] += 1
        return outlook_of(*given)

    monkeypatch.setattr(forecasts, "outlook_of", counted)
    await forecasts.get_forecasts(context_of(world, offload=offload), ADMIN, ForecastQuery())

    assert (sum(counts), max(counts)) == (3, 1)


async def test_thirty_whole_days_prove_what_is_off_unattached_or_too_large(world):
    large, stopped = world.running("large", vcpus=4), world.running("stopped")
    world.create("off", power=Power.STOPPED)
    volume = {"tenant": "default", "size_gib": 5, "pool": "default", "protected": False}
    world.apply(CreateVolume(name="data", by=USER, **volume))

    async def vm_days(vm_ids):
        used = quarters(end=world.clock.now(), cpu_percent=50)
        return GatheredRows(rows={large: [day_rows(used, 4)]})

    async def listed():
        context = context_of(world)
        context.ports[GatherRows] = vm_days
        page = await list_recommendations(context, ADMIN, RecommendationQuery())
        return {each.object_name for each in page.items}, len(page.notes)

    await end_day(world, 0)
    world.stop(stopped)
    for number in range(1, 30):
        await end_day(world, number)
    assert await listed() == ({"large"}, 1)
    await end_day(world, 30)
    assert await listed() == ({"large", "off", "data"}, 0)
    await end_day(world, 31)
    assert await listed() == ({"large", "off", "data", "stopped"}, 0)
