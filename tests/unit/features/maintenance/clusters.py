"""Makes small clusters from lines such as ``node a cordon=why`` and ``vm x on=a``."""

from __future__ import annotations

from controlplane.scheduler.request import SchedulerSettings
from controlplane.state.cluster_state import ClusterState
from tests.worlds.scheduler.cluster_text import ClusterText, make_node, make_vm

_NODE = {"cpus": "8", "memory": "8192", "pools": "default:100:100,san:100:100:shared"}
_VM = {"vcpus": "1", "memory": "1024", "on": "a"}


def cluster_of(text: str) -> ClusterText:
    """Semicolons separate the lines, whose words are those of ``cluster_text``."""
    cluster = ClusterText(SchedulerSettings(), [], [], [])
    for kind, name, *words in map(str.split, text.split(";")):
        options = dict(word.split("=") for word in words)
        if kind == "node":
            cluster.nodes.append(make_node(name, **_NODE | options))
        else:
            cluster.vms.append(make_vm(name, **_VM | options))
    return cluster


def state_of(cluster: ClusterText) -> ClusterState:
    state = ClusterState()
    for record in (*cluster.nodes, *cluster.vms):
        state.put(record, 1)
    return state
