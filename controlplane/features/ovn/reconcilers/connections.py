"""Says whether a node has connected a VM's NICs in overlay networks, or can, and why not.

Tenants read these sentences, so they name neither nodes nor replicas.
"""

from __future__ import annotations

from controlplane.features.ovn.port import Binding
from controlplane.features.ovn.projection import is_admitted, places_of
from controlplane.features.ovn.reconcilers.service import ServeOvn
from controlplane.state.cluster_state import ClusterState
from shared.model import Node, Vm
from shared.parts.ovn import NOT_CONNECTED_YET, WHY_CHANGES_WAIT, OvnState

_NOWHERE = Binding()


class Connections:
    def __init__(self, state: ClusterState, service: ServeOvn) -> None:
        self._state = state
        self._service = service

    @property
    def condition(self) -> OvnState:
        return self._service.condition or OvnState.STARTING

    def is_connected(self, vm: Vm, node: Node) -> bool | None:
        """Return whether a node has connected the VM's guest; None if that is not known."""
        writer = self._service.writer
        if writer is not None and not is_admitted(self._state, node):
            return False
        if writer is None or not writer.has_applied(node.name, vm):
            return None
        return all(binding.up and binding.node == node.name for binding in self._bindings(vm))

    def why_unconnected(self, node: Node) -> tuple[str, str]:
        """Return the likely reason, and its sentence, why a node has not connected a guest."""
        if not is_admitted(self._state, node):
            return "node_revoked", "its node no longer belongs to the cluster"
        if self._service.writer is None:
            return self.condition.value, WHY_CHANGES_WAIT.get(self.condition, NOT_CONNECTED_YET)
        facts = None if node.inventory is None else node.inventory.ovn
        if facts is not None and facts.fault:
            return "node_fault", f"its node cannot connect guests: {facts.fault}"
        if node.ovn_behind_since is not None:
            return "node_behind", "its node does not apply overlay network changes"
        return "waiting", NOT_CONNECTED_YET

    def why_not_awaited(self, vm: Vm, destination: Node) -> str:
        """Return why a migrating guest would arrive without its networks; empty if it would not.

        Before the record names both nodes, this only asks whether the destination can learn of it.
        """
        writer = self._service.writer
        if writer is None:
            return WHY_CHANGES_WAIT.get(self.condition, WHY_CHANGES_WAIT[OvnState.STARTING])
        is_awaited = destination.id not in places_of(vm) or (
            all(
                destination.name in (binding.awaited, binding.node)
                for binding in self._bindings(vm)
            )
            # It may have stopped following since: the files of a VM take minutes to copy.
            and writer.probe(destination.name)
        )
        if is_awaited and writer.has_applied(destination.name, vm):
            return ""
        return "the destination does not apply overlay network changes"

    def _bindings(self, vm: Vm) -> list[Binding]:
        writer = self._service.writer
        bindings = {} if writer is None else writer.bindings
        return [bindings.get(port.ovn.port, _NOWHERE) for port in vm.ports if port.ovn is not None]
