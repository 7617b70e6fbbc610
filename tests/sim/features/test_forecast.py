"""Forecasts read the real ledger, and are the same at every replica."""

from __future__ import annotations

import asyncio

from controlplane.features.forecast.schemas import ForecastQuery
from controlplane.features.forecast.services.forecasts import get_forecasts
from controlplane.telemetry.health import PERIOD_S
from tests.sim.bench import ADMIN
from tests.worlds.sim.ledger import FIRST, SECOND, Office, play


def test_every_replica_forecasts_from_the_closed_day() -> None:
    async def story(it: Office) -> None:
        await it.close(FIRST)
        it.skip_to(SECOND, 7)
        await asyncio.sleep(PERIOD_S)
        answers = []
        for name, replica in it.cluster.replicas.items():
            plane = it.cluster.control_plane(name)
            asked = get_forecasts(plane.context(), ADMIN, ForecastQuery())
            assert replica.process is not None
            answers.append(await replica.process.spawn(asked, "forecast"))
            assert plane.health.tables["novacron_order_due"].rows == {}

        assert answers[0] == answers[1] == answers[2]
        memory = answers[0].forecasts[0]
        assert (memory.past_from, memory.past) == (FIRST, (memory.promised,))
        assert 0 < memory.promised < memory.limit

    play(story)
