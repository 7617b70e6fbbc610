"""Rolling updates of a calm cluster."""

from __future__ import annotations

import asyncio

from controlplane.commands.transaction import Author
from controlplane.features.maintenance.commands.runs import StartRun
from controlplane.services.node.nodes import set_cordon
from controlplane.services.schemas.requests import CordonOrder
from shared.model import DiskSpec, Power
from shared.parts.cluster.maintenance import UpdateStage
from shared.records.maintenance import MaintenanceRun, NodeOutcome, RunNode, RunOptions, RunState
from tests.sim.bench import ADMIN, Bench, run


def test_person_updates_each_node_and_the_stopped_guest_returns() -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=(DiskSpec(name="root", size_gib=1),))
        context = bench.cluster.context()
        state, home = context.state, bench.places()["web-1"]
        nodes = tuple(RunNode(node=id_, name=n.record.name) for id_, n in state.nodes.items())
        options = RunOptions(stop_local=True)
        start = StartRun(nodes=nodes, options=options, terminal="", by=Author("admin"))
        run_id = await context.execute(start)
        for entry in nodes:

            def stage(node_id=entry.node):
                mark = state.nodes[node_id].record.maintenance
                return mark and mark.stage

            await bench.until(lambda stage=stage: stage() is UpdateStage.UPDATING)
            node = bench.cluster.nodes[entry.name]
            assert not node.found().running
            node.lose_power()
            await asyncio.sleep(30)
            node.boot()
            await asyncio.sleep(30)
            assert not node.found().running
            assert state.vms[vm_id].record.spec.power is Power.RUNNING
            await set_cordon(context, ADMIN, entry.name, CordonOrder(), cordoned=False)
        await bench.until(lambda: state.find(MaintenanceRun, run_id).state is RunState.SUCCEEDED)
        await bench.settled()
        assert len(state.find(MaintenanceRun, run_id).ids(NodeOutcome.UPDATED)) == len(nodes)
        assert vm_id in bench.cluster.nodes[home].found().running
        assert not any(n.record.cordoned or n.record.hands_off for n in state.nodes.values())

    run(story)
