"""Shares the fixtures of ``tests/sim/core/test_node_loss.py``."""

from __future__ import annotations

from controlplane.services.node.nodes import confirm_off
from shared.model import DiskSpec, NodeState
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.observers.events import SaidOff

# From a person's word until a VM runs elsewhere.
RESTART_LIMIT_S = 10.0
SHARED = (DiskSpec(name="root", size_gib=1, pool=SHARED_POOL),)


async def lose(bench: Bench, node: SimNode) -> None:
    """Cut a node's power, and confirm it when its silence is known."""
    node.lose_power()
    await until_silent(bench, node)
    await confirm(bench, node)


async def confirm(bench: Bench, node: SimNode) -> None:
    """State that a node is off, as a person does, whether it is or not."""
    bench.cluster.observe(SaidOff(node.name, node.libvirtd.boot_id, is_lie=node.powered))
    await confirm_off(bench.cluster.context(), ADMIN, node.name)


async def until_silent(bench: Bench, node: SimNode) -> None:
    nodes = bench.judge.replay.nodes
    await bench.until(
        lambda: any(n.name == node.name and n.state is NodeState.SILENT for n in nodes.values())
    )


def node_of(bench: Bench, name: str = "web-1") -> SimNode:
    return bench.cluster.nodes[bench.places()[name]]
