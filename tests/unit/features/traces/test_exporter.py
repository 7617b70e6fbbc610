"""Tests the exporter against a receiver on loopback that fails in various ways."""

from __future__ import annotations

import asyncio
import random
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse

from controlplane.features.traces import exporter
from controlplane.features.traces.settings import TraceSettings, trace_export
from controlplane.features.traces.span_queue import REPLICA, Priority
from shared.runtime.retry import Backoff
from tests.bench.rigs.served_apps import write_certificate
from tests.otlp_receiver import Answer, Receiver
from tests.worlds.features.traces import Traced, a_span


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exporter, "BATCH_DELAY_S", 0)
    monkeypatch.setattr(exporter, "FLUSH_LIMIT_S", 0.05)
    monkeypatch.setattr(exporter, "RETRY_BACKOFF", Backoff(0.01, 0.01))


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as running:
        yield running


@asynccontextmanager
async def exporting(url: str, otel: dict[str, str] | None = None, **keys: Any) -> AsyncIterator:
    """Export three spans."""
    environ = {f"OTEL_EXPORTER_OTLP_{name}": value for name, value in (otel or {}).items()}
    destination = trace_export(TraceSettings(url=url, **keys), environ, "").destination
    traced = Traced()
    for number in (1, 2, 3):
        traced.queue.add(REPLICA, a_span(number))
    sender = exporter.SpanExporter(
        destination, traced.queue, lambda source: {}, traced.clock, random.Random(1)
    )
    task = asyncio.create_task(sender.run())
    try:
        yield traced
        assert not task.done()
    finally:
        task.cancel()
        await asyncio.wait({task})


async def until(holds: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        while not holds():  # noqa: ASYNC110 - the receiver is a thread
            await asyncio.sleep(0.005)


async def test_an_overloaded_collector_gets_the_batch_again_after_its_pause(
    receiver: Receiver, caplog: pytest.LogCaptureFixture
) -> None:
    receiver.answers += [Answer(502), Answer(504), Answer(503), Answer(503)]
    receiver.answers += [Answer(429, {"Retry-After": "1"})]
    started = time.monotonic()
    async with exporting(receiver.url, {"COMPRESSION": "gzip"}) as traced:
        await until(traced.exported)

        assert time.monotonic() - started >= 1
        assert [span.attributes["number"] for span in receiver.spans()] == [1, 2, 3]
        assert receiver.requests[0].headers["content-encoding"] == "gzip"
        assert traced.queue.status().fault == ""
        assert caplog.text.count("status 503") == 1


@pytest.mark.parametrize(
    ("answer", "fault"),
    [
        (Answer(400, body=b"secret"), "status 400"),
        (Answer(500, body=b"secret" * 100_000), "status 500"),
        (Answer(200, {"Content-Type": "text/html"}, b"<html>secret"), "not OTLP"),
        (Answer(302, {"Location": "/secret"}), "redirect (302)"),
        (Answer(307), "redirect (307)"),
    ],
)
async def test_a_refused_batch_is_counted_and_not_sent_again(
    receiver: Receiver, answer: Answer, fault: str
) -> None:
    receiver.answers.append(answer)
    async with exporting(receiver.url) as traced:
        await until(lambda: traced.dropped("collector_rejected") == 3)
        traced.queue.add(REPLICA, a_span(4))
        await until(traced.exported)

        assert len(receiver.requests) == 2
        assert fault in traced.queue.status().fault
        assert "secret" not in repr(traced.queue.status())


async def test_a_partial_success_counts_the_rejected_spans(receiver: Receiver) -> None:
    partial = ExportTraceServiceResponse(partial_success={"rejected_spans": 1})
    receiver.answers.append(Answer(body=partial.SerializeToString()))
    async with exporting(receiver.url) as traced:
        await until(traced.exported)

        assert (traced.exported(), traced.dropped("collector_rejected")) == (2, 1)
        assert len(receiver.requests) == 1


async def test_a_redirect_is_followed_only_within_the_collector(receiver: Receiver) -> None:
    with Receiver() as other:
        receiver.answers += [
            Answer(308, {"Location": "/new"}),
            Answer(307, {"Location": other.url}),
        ]
        async with exporting(receiver.url) as traced:
            await until(lambda: traced.dropped("collector_rejected"))

        assert [request.path for request in receiver.requests] == ["/v1/traces", "/new"]
        assert other.requests == []


async def test_a_collector_that_hangs_costs_only_spans(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exporter, "RETRY_LIMIT_S", 0.2)
    receiver.responds.clear()
    async with exporting(receiver.url, {"TIMEOUT": "100"}) as traced:
        await until(lambda: traced.dropped("collector_unavailable") == 3)
        for _ in range(Priority.ESSENTIAL + 5):
            traced.queue.add(REPLICA, a_span())

        assert (len(traced.queue), traced.dropped("queue_full")) == (Priority.ESSENTIAL, 5)
        assert traced.queue.status().fault == "the collector did not respond within 0.1 s"
        receiver.responds.set()
        await until(traced.exported)


async def test_a_changed_headers_file_needs_no_restart(receiver: Receiver, tmp_path: Path) -> None:
    file = tmp_path / "headers"
    file.write_text("Key: old")
    async with exporting(receiver.url, {"HEADERS": "key=0,b=1"}, headers_file=file) as traced:
        await until(traced.exported)
        file.unlink()
        traced.queue.add(REPLICA, a_span())
        await until(lambda: "headers_file is missing" in traced.queue.status().fault)
        (tmp_path / "draft").write_text("Key: new")
        (tmp_path / "draft").rename(file)
        await until(lambda: traced.exported() == 4)

    sent = [(request.headers["key"], request.headers["b"]) for request in receiver.requests]
    assert sent == [("old", "1"), ("new", "1")]


async def test_a_certificate_is_verified(tmp_path: Path) -> None:
    write_certificate(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.crt", tmp_path / "server.key")
    with Receiver(tls) as receiver:
        async with exporting(receiver.url) as traced:
            await until(lambda: "not trusted" in traced.queue.status().fault)
        assert receiver.requests == []
        async with exporting(receiver.url, ca=tmp_path / "ca.crt") as traced:
            await until(traced.exported)
