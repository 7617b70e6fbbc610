"""Names the unreachable node, the cloud or the peer that an open operation waits for."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.state.cluster_state import ClusterState
from shared.derived.maintenance import is_under_update
from shared.derived.states import OPERATION_ENDS
from shared.derived.vm_properties import nodes_of
from shared.journals.migration import DrainJournal
from shared.journals.peers import WAITING, PeerJournal
from shared.model import Node, NodeState, Operation, StepState, Vm
from shared.records.clouds import Cloud


def node_to_wait_for(state: ClusterState, operation: Operation) -> str:
    """Return why an operation cannot go on yet, for people; empty if no node holds it up."""
    if operation.state in OPERATION_ENDS:
        return ""
    vm = state.find(Vm, operation.target)
    if vm is not None and vm.cloud and (cloud := state.find(Cloud, vm.cloud.cloud)):
        return _cloud_to_wait_for(cloud, operation)
    nodes = (state.find(Node, node_id) for node_id in _nodes(state, operation))
    for node in nodes:
        if node is not None and is_under_update(node) and not node.is_off:
            return "the VM's node is being updated"
        since = None if node is None or node.is_off else node.unreachable_since
        if node is None or since is None:
            continue
        if node.state is NodeState.SILENT:
            return f"node {node.name} has been unreachable since {since:%Y-%m-%d %H:%M} UTC"
        return f"libvirt on node {node.name} has not responded since {since:%Y-%m-%d %H:%M} UTC"
    if isinstance(operation.saga, PeerJournal):
        told = (note for note in operation.notes if note.startswith(WAITING))
        return next(told, "").removeprefix(WAITING)
    return ""


def _cloud_to_wait_for(cloud: Cloud, operation: Operation) -> str:
    request = operation.steps[0].state
    if (since := cloud.status.problem_since) is not None:
        return f"cloud {cloud.name} {cloud.status.summary} (since {since:%Y-%m-%d %H:%M} UTC)"
    if cloud.read_only and request is not StepState.DONE:
        return f"cloud {cloud.name} is read-only"
    if request is StepState.RUNNING:
        return f"cloud {cloud.name} has not confirmed the request yet"
    return ""


def _nodes(state: ClusterState, operation: Operation) -> Iterator[str]:
    """Yield the nodes that have to do something for an operation."""
    if isinstance(operation.saga, DrainJournal):
        yield operation.target
    vm = state.find(Vm, operation.target)
    if vm is not None:
        yield from nodes_of(vm)
