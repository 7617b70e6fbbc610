"""Adds a finished rolling update, and reboots nodes in place of a user's update command."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from shared.parts.cluster.maintenance import UpdateStage
from shared.records.maintenance import MaintenanceRun
from standalone.demo.builder import HISTORY_DAYS, Builder, Step
from standalone.simulated import SimulatedCluster
from standalone.simulated_node import SimulatedNode

ROLL = "novacron cluster roll --all --needs-reboot --run 'echo updating $NOVACRON_NODE' --yes"
NEED_REBOOT = ("n2", "n4")
POLL_S = 1.0


async def reboot_updated(machines: Iterable[SimulatedNode], cluster: SimulatedCluster) -> None:
    """Reboot each node whose run waits for that, until cancelled."""
    plugs, ended = {machine.name: machine.plug for machine in machines}, set()
    while True:
        await asyncio.sleep(POLL_S)
        for stored in cluster.control_plane.state.nodes.values():
            node, mark = stored.record, stored.record.maintenance
            if mark is None or mark.stage is not UpdateStage.RETURNING:
                continue
            if mark.old_boot == node.last_boot_id and mark.old_boot not in ended:
                ended.add(mark.old_boot)
                plugs[node.name].cycle()


async def _roll(builder: Builder) -> None:
    def updating() -> list[str]:
        marks = ((s.record.name, s.record.maintenance) for s in builder.state.nodes.values())
        return [name for name, mark in marks if mark and mark.stage is UpdateStage.UPDATING]

    run = await builder.post("/maintenance-runs", all=True)
    for _ in run["nodes"]:
        await builder.wait_for("a node's turn", lambda: bool(updating()))
        await builder.post(f"/nodes/{updating()[0]}/actions/uncordon")
    await builder.wait_for(
        "the run", lambda: not any(s.record.is_active for s in builder.state.all_of(MaintenanceRun))
    )


async def _install_kernels(builder: Builder) -> None:
    for name in NEED_REBOOT:
        builder.machine(name).needs_reboot = True


STEPS = (Step(HISTORY_DAYS, _roll), Step(1, _install_kernels))
