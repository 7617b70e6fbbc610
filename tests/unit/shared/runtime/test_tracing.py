"""Tests trace ids: taken from clients, kept by operations, and found on log lines."""

from __future__ import annotations

import asyncio
import json
import logging

import pytest
from msgspec.structs import replace

from agent.relay import process
from controlplane.sessions.desired import desired_of, is_repeated
from shared.model import Term
from shared.runtime import journal
from shared.runtime.executor import ThreadOffload
from shared.runtime.tracing import bound, derived_trace, log_fields, trace, trace_in
from tests.log_lines import collected
from tests.worlds.agent.agent_world import VM, node
from tests.worlds.api.world import World, new_vm
from tests.worlds.core.world import CoreWorld
from tests.worlds.store.applier import writer

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
PARENT = "00f067aa0ba902b7"
VALID = f"00-{TRACE}-{PARENT}-01"


@pytest.mark.parametrize(
    ("sent", "answered"),
    [
        (VALID, VALID),
        (f" {VALID}\t", VALID),
        # A later version begins as this one does; its flags may mean anything.
        (f"cc-{TRACE}-{PARENT}-ff-what-comes-then", VALID),
        (f"cc-{TRACE}-{PARENT}-00", f"00-{TRACE}-{PARENT}-00"),
    ],
)
async def test_a_clients_trace_is_taken_and_answered(sent: str, answered: str) -> None:
    async with World().client() as client:
        found = await client.get("/api/v1/vms", headers={"traceparent": sent})
    assert found.headers["traceparent"] == answered


@pytest.mark.parametrize(
    "sent",
    [
        (),
        ("",),
        (TRACE,),
        (VALID.upper(),),
        (f"{VALID}-more",),
        (f"{VALID}-",),
        (f"ff-{TRACE}-{PARENT}-01",),
        (f"00-{'0' * 32}-{PARENT}-01",),
        (f"00-{TRACE}-{'0' * 16}-01",),
        (f"00-{TRACE[:-1]}g-{PARENT}-01",),
        (f"00-{TRACE[:-1]}-{PARENT}-01",),
        (f"cc-{TRACE}-{PARENT}-01.more",),
        (VALID, VALID),
        ("\xb2" + VALID[1:],),
        ("x" * 8000,),
    ],
)
async def test_without_a_valid_trace_a_request_gets_its_own(sent: tuple[str, ...]) -> None:
    headers = [(b"traceparent", each.encode("latin-1")) for each in sent]
    async with World().client() as client:
        first = await client.get("/api/v1/vms", headers=headers)
        second = await client.get("/api/v1/vms", headers=headers)
    traces = [trace_in(each.headers["traceparent"]) for each in (first, second)]
    assert first.status_code == 200
    assert len({*traces, TRACE, ""}) == 4


async def test_an_access_line_is_found_by_trace_and_by_request() -> None:
    with collected() as lines:
        async with World().client() as client:
            answer = await client.get("/api/v1/nodes/n1", headers={"traceparent": VALID})
            await client.get("/api/v1/vms")
    request = answer.headers["x-request-id"]
    (access,) = (json.loads(each) for each in lines.about(trace=TRACE, name="access"))
    assert (access["trace"], access["request_id"]) == (TRACE, request)
    assert lines.about(trace=TRACE) == lines.about(request_id=request)
    assert log_fields() == {}


async def test_an_operation_keeps_the_trace_of_its_request() -> None:
    world = World()
    with collected() as lines:
        async with world.client() as client:
            created = await client.post(
                "/api/v1/vms", json=new_vm("web"), headers={"traceparent": VALID}
            )
            read = await client.get(f"/api/v1/operations/{created.json()['id']}")
    assert (created.json()["trace"], read.json()["trace"]) == (TRACE, TRACE)
    changed = {"operation": created.json()["id"], "vm": created.json()["target"]}
    assert len(lines.about(name="access", **changed)) == 1


def test_an_operation_that_no_request_began_has_a_trace_of_its_own() -> None:
    world = CoreWorld()
    _, operation_id = world.create()
    before = world.state.operations[operation_id].record.trace
    world.bind(world.state.operations[operation_id].record.target)
    after = world.state.operations[operation_id].record.trace
    assert (before, after) == (derived_trace(operation_id), before)


def test_a_message_that_differs_only_in_its_trace_is_not_sent_again() -> None:
    world = CoreWorld()
    vm_id, operation_id = world.create()
    world.bind(vm_id)
    stored, operation = world.state.vms[vm_id], world.state.operations[operation_id].record
    without = desired_of(stored, world.node(), Term(1, 7), str)
    traced = desired_of(stored, world.node(), Term(1, 7), str, replace(operation, trace=TRACE))
    assert without is not None
    assert traced is not None
    assert (traced.operation, traced.trace) == (operation_id, TRACE)
    assert is_repeated(without, traced)
    assert is_repeated(traced, without)
    assert not is_repeated(traced, replace(traced, permitted=True))
    assert not is_repeated(None, traced)


@pytest.mark.virtual_clock
async def test_an_agents_lines_have_the_operation_until_the_vm_is_as_desired() -> None:
    operation = {"operation": "op-1", "trace": TRACE}
    with collected() as lines:
        async with node() as it:
            await it.wants(**operation)
            assert lines.about(vm=VM, **operation) == ["web-1: start"]
            it.state.domains.clear()
            it.state.changed(VM)
            await it.wants(revision=11, generation=2)
    assert lines.about(vm=VM) == ["web-1: start", "web-1: start"]
    assert len(lines.about(**operation)) == 1


@pytest.mark.virtual_clock
async def test_a_commit_is_found_by_the_traces_of_all_its_commands() -> None:
    with collected() as lines:
        async with writer() as it:
            for switches in it.cluster.switches:
                switches.lose_answers_of = "txn"
            waiting = []
            for number, each in enumerate(("t1", "t2", "t2")):
                with bound(trace=each):
                    waiting.append(it.submit(f"key-{number}"))
            await asyncio.sleep(0.05)
            for switches in it.cluster.switches:
                switches.lose_answers_of = ""
            await asyncio.gather(*waiting)
    found = [r for r in lines.records if "outcome of a commit" in r.getMessage()]
    assert {r.__dict__["trace"] for r in found} == {("t1", "t2")}


async def test_threads_log_for_their_caller() -> None:
    offload = ThreadOffload("test")
    try:
        with bound(trace=TRACE, vm=""):
            assert await offload(log_fields) == {"trace": TRACE}
        assert await offload(trace) == ""
    finally:
        offload.close()


def test_the_lines_own_fields_count_more_than_the_bound_ones() -> None:
    with collected() as lines, bound(vm="vm-1", trace=TRACE):
        logging.getLogger("test").info("it moved", extra={"vm": "vm-2"})
    assert lines.about(vm="vm-2", trace=TRACE) == ["it moved"]


def test_a_relays_lines_have_fields_in_the_journal(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[dict[str, str]] = []

    def send(fields: dict[str, str], *, wait: bool) -> None:
        assert not wait, "a migration waits for no log"
        sent.append(fields)
        raise BlockingIOError

    monkeypatch.setattr(journal, "send", send)
    process.set_up_log({"trace": TRACE, "vm": "vm-1"}, in_journal=True)
    process.log("warning", "a relay failed", reason=OSError("gone"))
    process.set_up_log({}, in_journal=False)
    (entry,) = sent
    assert (entry["MESSAGE"], entry["PRIORITY"]) == ("a relay failed", "4")
    assert (entry["NOVACRON_trace"], entry["NOVACRON_vm"]) == (TRACE, "vm-1")
    assert entry["NOVACRON_reason"] == "gone"
