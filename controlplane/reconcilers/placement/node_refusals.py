"""Asks a node whether it can start a VM that comes from another one."""

from __future__ import annotations

from controlplane.sagas.preflight import arrival_blockers
from controlplane.sessions.agent_sessions import AgentSessions
from controlplane.state import ClusterState
from shared.derived.vm_properties import may_have_run
from shared.errors import NodeUnreachable, Overloaded
from shared.model import Vm
from shared.runtime.ids import IdSource


async def refusal_of(
    state: ClusterState, sessions: AgentSessions, ids: IdSource, vm: Vm, node_id: str
) -> str:
    """Return a node's reasons against a VM's start there; empty when it has its disks."""
    stored = state.nodes.get(node_id)
    if stored is None:
        return "the node was removed"
    if not may_have_run(vm):
        return ""
    query_id = ids.new("query")
    try:
        blockers = await arrival_blockers(sessions.ask, query_id, vm, stored.record)
    except (NodeUnreachable, Overloaded) as error:
        return str(error)
    return "; ".join(f"{stored.record.name}: {blocker.message}" for blocker in blockers)
