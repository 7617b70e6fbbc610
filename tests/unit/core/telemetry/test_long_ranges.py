"""Tests usage over more than 30 days: the replicas' own figures, after those of a Prometheus."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from msgspec.structs import replace

from controlplane.telemetry.points import FIGURES, MINUTE_S, PEAKS, Points
from controlplane.telemetry.prometheus_query import PrometheusQuery, PrometheusSettings
from shared.errors import Unavailable
from shared.messages.samples import Sample
from standalone.ports import free_ports
from tests.worlds.api.world import BORN, World, new_vm

DAY_MIN = 24 * 60
BORN_MIN = int(BORN.timestamp()) // MINUTE_S


class Archive:
    """A Prometheus that has a point of 7 % for each period, or is away."""

    def __init__(self, *, is_away: bool = False) -> None:
        self.is_away = is_away
        self.asked: list[tuple[int, int, int]] = []

    async def points(self, query: str, first_min: int, end_min: int, period_min: int) -> Points:
        self.asked.append((first_min, end_min, period_min))
        if self.is_away:
            raise Unavailable("the Prometheus is away")
        minutes = np.arange(first_min, end_min, period_min)
        count = len(minutes)
        means, peaks = np.full((count, len(FIGURES)), 7.0), np.full((count, len(PEAKS)), 9.0)
        return Points(minutes, np.full(count, 60.0 * period_min), means, peaks)


async def world_with(archive: Archive | None, *, age: timedelta = timedelta(days=400)) -> World:
    """Return a cluster with a VM of an age, of which the replica has the last minute."""
    world = World()
    async with world.client() as client:
        await client.post("/api/v1/vms", json=new_vm("web"))
    (stored,) = world.state.vms.values()
    vm = replace(stored.record, created_at=BORN - age)
    world.state.put(vm, stored.revision)
    world.clock.at = BORN + timedelta(seconds=30)
    for second in (10, 20, 30):
        at = BORN.timestamp() + second
        world.windows.add(Sample(object=vm.id, at=at, cpu_s_total=at * 0.5))
    world.context = replace(world.context, prometheus=archive)
    return world


async def series(world: World, since: str) -> dict[str, Any]:
    async with world.client() as client:
        answer = await client.get(f"/api/v1/vms/web/metrics?since={since}")
    assert answer.status_code == 200, answer.text
    found: dict[str, Any] = answer.json()
    return found


async def test_a_prometheus_adds_what_is_older() -> None:
    archive = Archive()
    found = await series(await world_with(archive), "90d")
    own = BORN_MIN // 180 * 180
    assert archive.asked == [(own - 90 * DAY_MIN, own, 180)]
    assert found["period_s"] == 180 * 60
    assert len(found["at"]) == 90 * 8 + 1
    assert found["series"]["cpu_percent"][-2:] == [7.0, pytest.approx(50.0, abs=0.1)]
    assert found["peaks"]["cpu_percent"][0] == 9.0


async def test_the_begin_of_a_vm_is_the_begin_of_its_graph() -> None:
    archive = Archive()
    await series(await world_with(archive, age=timedelta(days=3)), "7d")
    ((first_min, _, period_min),) = archive.asked
    assert (first_min, period_min) == ((BORN_MIN - 3 * DAY_MIN) // 15 * 15, 15)


async def test_an_answer_never_has_more_points_than_a_graph() -> None:
    for since in ("31d", "100d", "400d", "5000d"):
        assert len((await series(await world_with(Archive()), since))["at"]) <= 721, since


async def test_without_a_prometheus_30_days_are_all() -> None:
    found = await series(await world_with(None), "90d")
    assert found["since"].startswith(f"{BORN - timedelta(days=30):%Y-%m-%dT%H}")
    assert len(found["at"]) == 1


async def test_a_prometheus_that_is_away_only_matters_for_what_it_alone_has() -> None:
    world = await world_with(Archive(is_away=True))
    assert len((await series(world, "30d"))["at"]) == 1
    async with world.client() as client:
        answer = await client.get("/api/v1/vms/web/metrics?since=90d")
    assert (answer.status_code, answer.json()["detail"]) == (503, "the Prometheus is away")


async def test_a_prometheus_that_does_not_listen_is_named() -> None:
    (port,) = free_ports(1)
    prometheus = PrometheusQuery(PrometheusSettings(url=f"http://127.0.0.1:{port}"))
    with pytest.raises(Unavailable, match=f"Prometheus at 127.0.0.1:{port}, which cannot"):
        await prometheus.points("up", 0, 60, 15)


async def test_a_token_is_shown_below_the_path_of_the_url(tmp_path: Path) -> None:
    heads: list[bytes] = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 3\r\n\r\nno!")
        writer.close()

    token = tmp_path / "token"
    token.write_text("secret-1\n")
    listening = await asyncio.start_server(answer, "127.0.0.1", 0)
    async with listening:
        port = listening.sockets[0].getsockname()[1]
        url = f"http://127.0.0.1:{port}/prometheus/"
        prometheus = PrometheusQuery(PrometheusSettings(url=url, token_file=token))
        with pytest.raises(Unavailable, match="status 401, but not in Prometheus"):
            await prometheus.points("up", 0, 60, 15)
    assert heads[0].startswith(b"POST /prometheus/api/v1/query_range HTTP/1.1\r\n")
    assert b"Authorization: Bearer secret-1\r\n" in heads[0]
