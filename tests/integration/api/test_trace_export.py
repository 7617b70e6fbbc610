"""Tests the spans that real replicas export, with simulated nodes."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from controlplane.services.schemas.views import OperationView
from tests.integration.replica_api import Api, new_vm, until
from tests.integration.replica_process import ROOT, ReplicaProcess, Settings, replica_command
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import SHORT_LEASE, World, new_world
from tests.lab.link import wait_until
from tests.otlp_receiver import Answer, Receiver, Trace
from tests.worlds.integration.demo_process import running_demo

pytestmark = pytest.mark.etcd

TRACE, CLIENT_SPAN = "ab" * 16, "cd" * 8
SECRET = "planted"


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as running:
        yield running


@pytest.fixture
def settings(receiver: Receiver, tmp_path: Path) -> Settings:
    (tmp_path / "headers").write_text(f"Authorization: Bearer {SECRET}-header\n")
    url = f"{receiver.url}/{SECRET}-path?key={SECRET}-query"
    return SHORT_LEASE | {"traces": {"url": url, "headers_file": str(tmp_path / "headers")}}


@asynccontextmanager
async def follower(world: World, settings: Settings) -> AsyncIterator[Api]:
    with ReplicaProcess(world.cell, "r2", settings, leads=False) as second:
        async with Api(second.api_url, world.cell, world.cell.token) as api:
            await until(api.nodes, "a follower that serves")
            yield api


async def trace_of(receiver: Receiver, operation: OperationView) -> Trace:
    """Return an operation's trace once it has its span, and at most the client's is missing."""

    async def look() -> Trace | None:
        trace = receiver.trace(operation.trace)
        is_whole = {span.parent for span in trace.orphans} <= {CLIENT_SPAN}
        return trace if trace.named(operation.kind) and is_whole else None

    return await until(look, f"the spans of {operation.kind}")


async def test_requests_operations_and_findings_of_two_replicas(
    receiver: Receiver, settings: Settings
) -> None:
    async with (
        new_world(settings) as world,
        world.agent(WitnessNode("n1")),
        follower(world, settings) as api,
    ):
        await check_forwarded_write(receiver, api)
        await check_secrets(receiver, world)
        receiver.usual = Answer(401, body=f"{SECRET}-answer".encode())
        await world.api.done(await world.api.act("web", "pause"))

        async def finding() -> str:
            answer = await api.send("GET", "/api/v1/findings")
            assert SECRET not in answer.text
            found = [item for item in answer.json()["items"] if item["code"] == "spans_dropped"]
            return str(found) if "replica r1" in str(found) else ""

        assert "status 401" in await until(finding, "the leader's finding at the follower")
        metrics = (await world.api.send("GET", "/metrics")).text
        assert 'novacron_spans_dropped_total{reason="collector_rejected"} 0.0' not in metrics
        assert 'novacron_spans_dropped_total{reason="collector_rejected"}' in metrics
        assert "spans cannot be exported" in world.replica.log_text()
        assert f"{SECRET}-header" not in world.replica.log_text()
        assert f"{SECRET}-path" not in world.replica.log_text()


async def check_forwarded_write(receiver: Receiver, api: Api) -> None:
    sampled = {b"traceparent": f"00-{TRACE}-{CLIENT_SPAN}-01".encode()}
    assert (await api.send("GET", "/api/v1/vms", headers=sampled)).status_code == 200
    answer = await api.send("POST", "/api/v1/vms", new_vm("web"), headers=sampled)
    created = await api.get(OperationView, f"/operations/{answer.json()['id']}")
    trace = await trace_of(receiver, await api.done(created))

    (request,) = trace.orphans
    forward, operation = trace.below(request)
    (commit,) = trace.below(forward)
    assert [(span.name, span.instance) for span in (request, forward, commit, operation)] == [
        *(("POST /api/v1/vms", "r2"), ("forward", "r2"), ("commit", "r1"), ("vm.create", "")),
    ]
    assert [span.name for span in trace.below(operation)][:2] == ["step place", "step permit"]
    assert request.attributes["http.response.status_code"] == 202


async def check_secrets(receiver: Receiver, world: World) -> None:
    api, before = world.api, len(receiver.spans())
    body = new_vm(f"{SECRET}-name", power="stopped") | {"description": f"{SECRET}-description"}
    login = {"username": f"{SECRET}-user", "password": f"{SECRET}-password"}
    await api.send("POST", "/api/v1/sessions", login)
    await api.send("POST", "/api/v1/vms", body, headers={b"idempotency-key": b"planted-key"})
    await api.send("POST", "/api/v1/vms", body)
    await api.send("POST", "/api/v1/vms", {f"{SECRET}-field": 1}, token=f"{SECRET}-query")
    await api.send("DELETE", f"/api/v1/vms/{SECRET}-missing")
    await api.send("POST", f"/{SECRET}-route", headers={b"authorization": b"Bearer planted"})
    await trace_of(receiver, await api.done(await api.delete(f"{SECRET}-name")))

    codes = {span.attributes.get("novacron.problem.code") for span in receiver.spans()[before:]}
    assert {"name_taken", "not_found"} <= codes
    for request in receiver.requests:
        assert request.path == f"/{SECRET}-path/v1/traces?key={SECRET}-query"
        assert request.headers["authorization"] == f"Bearer {SECRET}-header"
        assert SECRET.encode() not in request.body
        assert world.cell.token.encode() not in request.body


@pytest.mark.long
async def test_a_restarted_replica_exports_what_it_lost(
    receiver: Receiver, settings: Settings
) -> None:
    async with new_world(settings) as world, world.agent(WitnessNode("n1")):
        receiver.responds.clear()
        created = await world.api.done(await world.api.create("web"))
        world.replica.kill()
        receiver.responds.set()
        await asyncio.to_thread(world.replica.restart)

        trace = await trace_of(receiver, created)
        (request,) = trace.roots
        assert request.name == "POST /api/v1/vms"
        assert [span.name for span in trace.below(request)] == ["vm.create"]

        paused = await world.api.done(await world.api.act("web", "pause"))
        assert await asyncio.to_thread(world.replica.terminate) == 0
        assert receiver.trace(paused.trace).named("vm.pause"), "a stop sends the queue"


@pytest.mark.long
async def test_a_replica_refuses_to_start_with_a_url_without_tls(world: World) -> None:
    config = world.replica.directory / "plain.toml"
    url = f"http://collector.invalid:4318/{SECRET}"
    config.write_text(f'{world.replica.config_file.read_text()}\n[traces]\nurl = "{url}"\n')

    done = await asyncio.to_thread(
        subprocess.run, replica_command(config), capture_output=True, text=True, cwd=ROOT
    )

    assert done.returncode == 1
    assert "/traces/url" in done.stderr
    assert "must begin with https://" in done.stderr
    assert SECRET not in done.stderr


@pytest.mark.long
def test_the_demo_exports_new_requests_but_not_its_history(
    receiver: Receiver, tmp_path: Path
) -> None:
    with running_demo(tmp_path, OTEL_EXPORTER_OTLP_ENDPOINT=receiver.url) as demo:
        moved = demo.api.post("/vms/wiki/actions/migrate", json={}).raise_for_status().json()
        wait_until(lambda: bool(receiver.trace(moved["trace"]).named("vm.migrate")), "its span")

    assert receiver.trace(moved["trace"]).orphans == []
    assert "POST /api/v1/vms" not in {span.name for span in receiver.spans()}
