"""Shares the fixtures of ``tests/sim/core/test_free_vms.py``."""

from __future__ import annotations

from tests.sim.bench import Bench
from tests.sim.components.node import SimNode


def cut_off(bench: Bench, node: SimNode) -> None:
    for replica in bench.cluster.replicas:
        bench.cluster.network.cut(node.name, replica)
        bench.cluster.network.cut(replica, node.name)


def runners(bench: Bench, vm_id: str) -> list[str]:
    return [name for name, node in bench.cluster.nodes.items() if vm_id in node.found().running]
