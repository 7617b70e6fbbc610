"""Tests readiness checks against real sockets, and which of their results an agent reports."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from agent.guest import readiness, service_checks
from agent.guest.readiness import ReadinessProbes
from agent.guest.service_checks import check_service
from shared.model import ObservedPower
from shared.parts.membership import CheckKind, Probe, ProbeResult, ReadyCheck
from tests.worlds.samples.vm import DESIRED, REPORT

CHECK = DESIRED.probe.check
PASSED = ProbeResult(check=CHECK)
SILENT = ProbeResult(check=CHECK, failure="no answer", is_conclusive=False)


@pytest.mark.parametrize(
    ("response", "failure"),
    [
        (b"HTTP/1.1 200 OK\r\n\r\n", ""),
        (b"HTTP/1.0 302 Found\r\nLocation: /elsewhere\r\n\r\n", ""),
        (b"HTTP/1.1 204\n", ""),
        (b"HTTP/1.1 503 \x1b[31mBusy\r\n\r\n", "HTTP status 503"),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "the response is not HTTP"),
        (b"x" * 10_000, "the response is not HTTP"),
        (None, "no answer from port"),
    ],
    ids=["ok", "redirect", "bare", "busy", "ssh", "endless", "hung"],
)
async def test_http_check_reads_only_the_status(response: bytes | None, failure: str) -> None:
    requests, is_over = [], asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(response or b"")
        await is_over.wait()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        port = server.sockets[0].getsockname()[1]
        check = ReadyCheck(kind=CheckKind.HTTP, port=port, path="/health?all=1")
        with patch.object(service_checks, "LIMIT_S", 30 if response else 0.5):
            result = await check_service("", Probe(check=check, address="127.0.0.1"))
        is_over.set()
        await asyncio.sleep(0)

    assert result.failure.startswith(failure)
    assert (bool(result.failure), result.is_conclusive) == (bool(failure), True)
    assert [request.split(b"\r\n")[0] for request in requests] == [b"GET /health?all=1 HTTP/1.1"]


async def test_tcp_check_tells_an_open_port_from_a_closed_one() -> None:
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1") as server:
        port = server.sockets[0].getsockname()[1]
        probe = Probe(check=ReadyCheck(kind=CheckKind.TCP, port=port), address="127.0.0.1")
        assert (await check_service("", probe)).failure == ""
    assert (await check_service("", probe)).failure == f"port {port} refuses connections"


@pytest.mark.parametrize(
    ("results", "reported"),
    [
        ([PASSED, SILENT, SILENT, PASSED], [PASSED]),
        ([PASSED, SILENT, SILENT, SILENT], [PASSED, replace(SILENT, is_conclusive=True)]),
        ([SILENT, SILENT, SILENT], [SILENT]),
        ([PASSED, None, None, None], [PASSED, None]),
    ],
    ids=["lost packets", "hung", "never reached", "fault of the node"],
)
async def test_only_lasting_changes_are_reported(results: list, reported: list) -> None:
    report, seen, is_done = replace(REPORT, power=ObservedPower.RUNNING), [], asyncio.Event()
    remaining = list(results)

    async def check(*_: object) -> ProbeResult | None:
        if not remaining:
            is_done.set()
            await asyncio.Future()
        return remaining.pop(0)

    on_bridge = {report.vm_id: replace(DESIRED, ports=())}
    probes = ReadinessProbes(
        None, check, lambda: on_bridge, lambda _: seen.append(probes.record_report(report).probe)
    )
    with patch.multiple(readiness, PERIOD_S=0, RETRY_S=0):
        probes.record_report(report)
        await is_done.wait()
    probes.close()

    assert seen == reported
