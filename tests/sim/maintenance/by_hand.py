"""Starts runs without a terminal, and plays the person who updates the nodes."""

from __future__ import annotations

import asyncio

from controlplane.commands.transaction import Author
from controlplane.features.maintenance.commands.runs import StartRun
from controlplane.services.checks.findings import list_findings
from controlplane.services.node.nodes import set_cordon
from controlplane.services.schemas.finding_views import FindingView
from controlplane.services.schemas.requests import CordonOrder
from shared.model import Node
from shared.parts.cluster.maintenance import UpdateStage
from shared.records.maintenance import RunNode, RunOptions
from tests.sim.bench import ADMIN, Bench


def record(bench: Bench, name: str) -> Node:
    node = bench.cluster.context().state.named(Node, name)
    assert node is not None
    return node


def stage(bench: Bench, name: str) -> UpdateStage | None:
    mark = record(bench, name).maintenance
    return None if mark is None else mark.stage


async def start_run(bench: Bench, *names: str, options: RunOptions) -> str:
    nodes = tuple(RunNode(node=record(bench, name).id, name=name) for name in names)
    start = StartRun(nodes=nodes, options=options, terminal="", by=Author("admin"))
    return await bench.cluster.context().execute(start)


async def until_released(bench: Bench, name: str) -> None:
    await bench.until(lambda: stage(bench, name) is UpdateStage.UPDATING)


async def take_down(bench: Bench, name: str, *, healthy_within_s: int = 1200) -> str:
    """Have a node evacuated, with its local guests shut down, and cut its power."""
    options = RunOptions(stop_local=True, healthy_within_s=healthy_within_s)
    run_id = await start_run(bench, name, options=options)
    await until_released(bench, name)
    bench.cluster.nodes[name].lose_power()
    await asyncio.sleep(30)
    return run_id


async def uncordon(bench: Bench, name: str) -> None:
    await set_cordon(bench.cluster.context(), ADMIN, name, CordonOrder(), cordoned=False)


async def bring_back(bench: Bench, name: str) -> None:
    bench.cluster.nodes[name].boot()
    await uncordon(bench, name)
    await bench.until(lambda: stage(bench, name) is None)


async def findings(bench: Bench) -> dict[str, FindingView]:
    found = await list_findings(bench.cluster.context(), ADMIN)
    return {finding.code: finding for finding in found.items}
