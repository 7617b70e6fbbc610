"""Asks a node whether it can start a VM that comes from another one."""

from __future__ import annotations

from msgspec.structs import replace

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
        blockers = await arrival_blockers(sessions.ask, query_id, _as_made(vm), stored.record)
    except (NodeUnreachable, Overloaded) as error:
        return str(error)
    return "; ".join(f"{stored.record.name}: {blocker.message}" for blocker in blockers)


def _as_made(vm: Vm) -> Vm:
    """Return a VM without the empty overlays of a pending revert: any node can create them."""
    if vm.disks_before is None or vm.disks.rewound != vm.disks.change:
        return vm
    saved = {chain for snapshot in vm.disks.snapshots for chain in snapshot.files}
    chains = ((chain, replace(chain, files=chain.files[:-1])) for chain in vm.disks.files)
    files = tuple(below if below in saved else chain for chain, below in chains)
    return replace(vm, disks=replace(vm.disks, files=files))
