"""The fault of a copied node: its backup boots on a spare machine, while its guests run."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from shared.model import AttemptState
from tests.sim.components.node import SimNode
from tests.sim.faults.scene import Scene

COPIES = 2
# With no time in between, the copy is a clone of the disk.
BACKUP_AGES_S = (0.0, 20.0, 60.0)
# Twice the time after which a node is unreachable, and more.
COPY_RUNS_S = (70.0, 120.0)


async def copy_nodes(scene: Scene, duration_s: float, note: Callable[[str], None]) -> None:
    """Copy a few nodes, one after the other; ``note`` counts each fault."""
    for _ in range(COPIES):
        await scene.last(0.1 * duration_s / COPIES, 0.4 * duration_s / COPIES)
        nodes = [node for node in scene.cluster.nodes.values() if _is_worth_copying(scene, node)]
        if nodes:
            note(copy_node.__name__)
            await copy_node(scene, scene.rng.choice(nodes))


async def copy_node(scene: Scene, original: SimNode) -> None:
    """Boot a copy beside its original, which stays connected, is cut off, or comes and goes.

    The copy is powered off once it could rightly become the node, when the records have no guest
    on the original: the witnesses know one machine for each node.
    """
    copy = original.copy(original.spare_hardware(scene.rng))
    await asyncio.sleep(scene.rng.choice(BACKUP_AGES_S))
    if not _has_open_attempt(scene, original):
        return
    boot_id = copy.libvirtd.boot_id

    def could_take_over() -> bool:
        is_admitted = any(node.boot_id == boot_id for node in scene.replay.nodes.values())
        return not is_admitted and not _has_open_attempt(scene, original)

    copy.start_agent()
    async with asyncio.TaskGroup() as tasks:
        runs_s = scene.rng.uniform(*COPY_RUNS_S)
        tasks.create_task(_cut_off(scene, original, runs_s, scene.rng.randint(0, 2)))
        try:
            await scene.until(could_take_over, runs_s)
        finally:
            copy.lose_power()


async def _cut_off(scene: Scene, node: SimNode, within_s: float, times: int) -> None:
    links = [(node.name, replica) for replica in scene.cluster.replicas]
    for _ in range(times):
        await scene.last(0.0, 5.0)
        await scene.cut(links, asyncio.sleep(within_s / times))


def _is_worth_copying(scene: Scene, node: SimNode) -> bool:
    """Return whether a node has a guest, and an agent that is not of the previous release."""
    is_present = node.agent is not None and not node.is_previous
    has_joined = is_present and any(boot.had_session for boot in node.recorded_boots())
    return has_joined and _has_open_attempt(scene, node)


def _has_open_attempt(scene: Scene, node: SimNode) -> bool:
    """Return whether the records have a guest in the node's present boot."""
    boot_id = node.libvirtd.boot_id
    return any(record.boot_id == boot_id for record in scene.replay.nodes.values()) and any(
        attempt.boot_id == boot_id and attempt.state is not AttemptState.ENDED
        for vm in scene.replay.vms.values()
        if (attempt := vm.status.attempt) is not None
    )
