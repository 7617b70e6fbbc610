"""Plans a rolling update of a simulated cluster, runs it, and notes where the guests go."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from msgspec import Struct

from controlplane.commands.transaction import Author
from controlplane.features.maintenance.commands.runs import StartRun
from controlplane.features.maintenance.plan import RunPlan, inputs_of, plan_run
from controlplane.scheduler.request import unruled
from controlplane.services.node.nodes import set_cordon
from controlplane.services.placement.placement import snapshot_now
from controlplane.services.schemas.requests import CordonOrder, NewVm
from controlplane.services.vm.vms import create_vm
from shared.model import BootSpec, OperationState, VmSpec
from shared.parts.cluster.maintenance import UpdateStage
from shared.parts.spec_parts import PlacementSpec
from shared.records.maintenance import MaintenanceRun, RunNode, RunOptions, RunState
from tests.sim.bench import ADMIN, Bench

# The names of a VM and of its destination.
Move = tuple[str, str]


class Rolled(Struct, frozen=True):
    plan: RunPlan
    moves: list[Move]

    @property
    def planned(self) -> list[Move]:
        return [(m.vm.name, m.destination.name) for turn in self.plan.nodes for m in turn.moves]


async def add_guest(
    bench: Bench, name: str, memory_mib: int = 256, placement: PlacementSpec | None = None
) -> None:
    boot, placement = BootSpec(kernel="tiny-kernel"), placement or PlacementSpec()
    spec = VmSpec(vcpus=1, memory_mib=memory_mib, boot=boot, placement=placement)
    made = await create_vm(bench.cluster.context(), ADMIN, NewVm(name=name, spec=spec))
    assert (await bench.ended(made)).state is OperationState.SUCCEEDED


async def roll_as_planned(bench: Bench, options: RunOptions, names: Iterable[str]) -> Rolled:
    """Update some nodes in the plan's order; a person reboots and uncordons each one."""
    context = bench.cluster.context()
    state = context.state
    ids = [state.node_id_by_name(name) or name for name in names]
    plan = plan_run(inputs_of(state), await snapshot_now(context), unruled, ids, options)
    assert not plan.refusals, plan.refusals[0].why
    nodes = tuple(RunNode(node=turn.node.id, name=turn.node.name) for turn in plan.nodes)
    start = StartRun(nodes=nodes, options=options, terminal="", by=Author("admin"))
    run_id = await context.execute(start)
    moves, places, rebooted = list[Move](), bench.places(), set[str]()

    def has_ended() -> bool:
        now = bench.places()
        moves.extend(place for place in now.items() if places[place[0]] != place[1])
        places.update(now)
        return state.find(MaintenanceRun, run_id).state is not RunState.RUNNING

    async with asyncio.timeout(600 * len(nodes)):
        while not has_ended():
            for entry in nodes:
                mark = state.nodes[entry.node].record.maintenance
                if mark and mark.stage is UpdateStage.UPDATING and entry.name not in rebooted:
                    rebooted.add(entry.name)
                    bench.cluster.nodes[entry.name].lose_power()
                    await asyncio.sleep(30)
                    bench.cluster.nodes[entry.name].boot()
                    await set_cordon(context, ADMIN, entry.name, CordonOrder(), cordoned=False)
            await asyncio.sleep(0.5)
    run = state.find(MaintenanceRun, run_id)
    assert run.state is RunState.SUCCEEDED, (run.reason, run.nodes)
    return Rolled(plan, moves)
