"""Follows the creation of a VM by its log lines: a follower, the leader, and the node's agent."""

from __future__ import annotations

import json
from typing import Any

import pytest

from controlplane.services.schemas.views import OperationView
from tests.integration.replica_api import BASE, new_vm
from tests.integration.replica_process import ReplicaProcess
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import World
from tests.log_lines import collected
from tests.worlds.integration.two_replicas import follower

pytestmark = pytest.mark.etcd

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
HEADER = f"00-{TRACE}-00f067aa0ba902b7-01"


def lines_of(replica: ReplicaProcess) -> list[dict[str, Any]]:
    """Return the lines of a replica's log that have the trace."""
    lines = (json.loads(each) for each in replica.log_text().splitlines() if each[:1] == "{")
    return [line for line in lines if line.get("trace") == TRACE]


async def test_a_create_is_found_by_its_trace_from_the_request_to_the_hypervisor(
    world: World,
) -> None:
    async with follower(world) as (second, api), world.agent(WitnessNode("n1")):
        with collected() as of_agent:
            headers = {b"traceparent": HEADER.encode()}
            answer = await api.send("POST", f"{BASE}/vms", new_vm("web"), headers=headers)
            assert answer.headers["traceparent"] == HEADER
            created = await api.get(OperationView, f"/operations/{answer.json()['id']}")
            assert (await api.done(created)).trace == TRACE
            await api.done(await api.act("web", "pause"))

    (access,) = lines_of(second)
    assert (access["route"], access["status"]) == (f"{BASE}/vms", 202)
    found = lines_of(world.replica)
    assert {(line["operation"], line["vm"]) for line in found} == {(created.id, created.target)}
    messages = "\n".join(line["message"] for line in found)
    for each in ("vm.create of web started", "place done", "web: sent to n1: start", "succeeded"):
        assert each in messages
    fields = {"trace": TRACE, "operation": created.id, "vm": created.target}
    assert of_agent.about(**fields) == ["web: start"]
    assert of_agent.about(vm=created.target)[-1] == "web: pause"
