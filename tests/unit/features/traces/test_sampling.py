"""Tests which requests get a span, through the API."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.api.answer import Exchange
from controlplane.features.traces import request_spans
from controlplane.features.traces.span_queue import Priority
from controlplane.ports.tracing import Tracing
from shared.errors import Unavailable
from tests.worlds.api.world import SPEC, World
from tests.worlds.features.traces import TRACE, Traced, a_span

CLIENT_SPAN = "cd" * 8


def traced_world(sample_reads: float = 0) -> tuple[World, Traced]:
    world = World()
    world.limit_requests()
    traced = Traced(sample_reads=sample_reads)
    world.context.ports[Tracing] = traced.tracer
    return world, traced


@pytest.mark.parametrize(("flags", "parent"), [("01", CLIENT_SPAN), ("00", "")])
async def test_only_a_sampled_client_span_is_the_parent(flags: str, parent: str) -> None:
    world, traced = traced_world()
    headers = {"traceparent": f"00-{TRACE}-{CLIENT_SPAN}-{flags}"}
    async with world.client() as client:
        await client.post("/api/v1/vms", json={"name": "a", "spec": SPEC}, headers=headers)

    (span,) = traced.take()
    assert (span.name, span.trace, span.parent) == ("POST /api/v1/vms", TRACE, parent)


@pytest.mark.parametrize(("share", "expected"), [(0, range(1)), (0.25, range(30, 70))])
@pytest.mark.parametrize("trace", ["0" * 31 + "1", "f" * 32])
async def test_no_client_can_raise_the_share_of_reads(
    share: float, expected: range, trace: str
) -> None:
    world, traced = traced_world(share)
    async with world.client() as client:
        for _ in range(200):
            await client.get("/healthz", headers={"traceparent": f"00-{trace}-{CLIENT_SPAN}-01"})

    assert len(traced.take()) in expected


async def test_a_slow_read_has_a_span_but_a_long_poll_has_none(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(request_spans, "SLOW_READ_S", 0)
    world, traced = traced_world()
    async with world.client() as client:
        created = await client.post("/api/v1/vms", json={"name": "a", "spec": SPEC})
        traced.take()
        path = f"/api/v1/operations/{created.json()['id']}"
        stream = client.get("/api/v1/events", headers={"Accept": "text/event-stream"})
        for waiting in (client.get(path, params={"wait": 5}), stream):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(waiting, 0.2)
        await client.get(path)

    assert [span.name for span in traced.take()] == ["GET /api/v1/operations/{operation}"]


def test_a_failed_read_has_a_span_with_its_code() -> None:
    traced, header = Traced(), f"00-{TRACE}-{CLIENT_SPAN}-00"
    for status, code in ((404, "not_found"), (503, Unavailable.code)):
        traced.tracer.end_request(Exchange("r", header, status=status, error=code), "GET", 0.01)

    assert [(span.name, span.error) for span in traced.take()] == [("GET", Unavailable.code)]


async def test_refused_writes_cannot_displace_real_spans(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_spans, "now_ns", lambda: 10**18)
    world, traced = traced_world()
    async with world.client() as client:
        for _ in range(30):
            await client.request("MADEUP", "/api/v1/vms")
        assert [span.name for span in traced.take()] == ["HTTP /api/v1/vms"] * 20
        assert traced.dropped("rate_limited") == 10
        assert traced.queue.status().fault == ""

        for _ in range(Priority.ESSENTIAL):
            traced.tracer.take_from_agent("n1", (a_span(),), 0)
        await client.post("/api/v1/vms", json={"name": "a", "spec": SPEC})

    assert traced.take()[-1].name == "POST /api/v1/vms"


def test_an_agents_malformed_spans_are_dropped_singly() -> None:
    traced, good = Traced(), a_span()
    changes = ({"id": "xyz"}, {"start_ns": -1}, {"name": "a" * 600}, {"attributes": {"a": 2**63}})

    traced.tracer.take_from_agent("n1", (*(replace(good, **bad) for bad in changes), good), 7)

    assert traced.take() == [good]
    assert (traced.dropped("malformed"), traced.dropped("agent_queue_full")) == (4, 7)
