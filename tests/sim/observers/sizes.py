"""Measures the collections in a process that must stay within bounds.

The bounds are the product's own where it names one; the others are what the cluster's size makes
of "one for each VM" and "one for each node".
"""

from __future__ import annotations

from collections.abc import Iterator

from agent.app import Agent
from agent.fence import REWRITE_FACTOR, REWRITE_RECORDS_MIN, VmFacts
from controlplane.app import ControlPlane
from controlplane.sessions.agent_sessions import QUERIES_PER_NODE_MAX
from controlplane.store.applier import WAITING_COMMANDS_MAX
from tests.sim.cluster import SimCluster
from tests.sim.observers.events import Measured
from tests.sim.observers.replay import Replay

# A replica's loops, and for each node the tasks of its session, with some requests on top.
REPLICA_TASKS, TASKS_A_NODE = 80, 16
AGENT_TASKS = 60
# A VM's remains are known for as long as it takes to sweep them, or its node to hear of it.
REMAINS = 4


def sizes(cluster: SimCluster, replay: Replay) -> Iterator[Measured]:
    for replica in cluster.replicas.values():
        process, control_plane = replica.process, replica.control_plane
        if process is not None and control_plane is not None:
            tasks = REPLICA_TASKS + TASKS_A_NODE * len(cluster.nodes)
            yield Measured(process.incarnation, "tasks", process.task_count, tasks)
            yield from _of_leader(process.incarnation, control_plane, replay)
    for node in cluster.nodes.values():
        if node.process is not None and node.agent is not None:
            incarnation = node.process.incarnation
            yield Measured(incarnation, "tasks", node.process.task_count, AGENT_TASKS)
            yield from _of_agent(incarnation, node.agent, replay)


def _of_leader(incarnation: str, replica: ControlPlane, replay: Replay) -> Iterator[Measured]:
    agent_sessions, applier = replica.leader.agent_sessions, replica.leader._applier
    if agent_sessions is None or applier is None:
        return
    yield Measured(incarnation, "commands", len(applier._waiting), WAITING_COMMANDS_MAX)
    yield Measured(incarnation, "sessions", len(agent_sessions._sessions), len(replay.nodes))
    for session in agent_sessions._sessions.values():
        yield Measured(incarnation, "queries", len(session.queries), QUERIES_PER_NODE_MAX)
        gone = session.sent.keys() - replay.vms.keys()
        yield Measured(incarnation, "orders about VMs that are gone", len(gone), REMAINS)


def _of_agent(incarnation: str, agent: Agent, replay: Replay) -> Iterator[Measured]:
    known, vms = agent.fence._vms, replay.vms.keys()
    # Of a deleted VM whose disks it keeps, an agent remembers only where the latest data is.
    deleted_vms = {deleted.vm.id for deleted in replay.kept.records.values() if deleted.vm}
    kept_vms = {vm_id for vm_id in deleted_vms & known.keys() if _locates_data(known[vm_id])}
    yield Measured(incarnation, "VMs remembered", len(known.keys() - vms - kept_vms), REMAINS)
    orders = agent.reconciler._desired.keys() - vms
    yield Measured(incarnation, "orders about VMs that are gone", len(orders), REMAINS)
    kept = max(REWRITE_RECORDS_MIN, REWRITE_FACTOR * len(known)) + agent.fence._marks + 1
    yield Measured(incarnation, "records in the log", agent.fence._records, kept)


def _locates_data(facts: VmFacts) -> bool:
    return bool(facts.foreign_files or facts.made_moves or facts.left_for)
