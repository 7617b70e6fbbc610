"""A cluster of three nodes with a shared pool, in which one node is lost."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.vm.migrations import RecordCleanup
from controlplane.commands.vm.vms import DeleteVm
from controlplane.sessions.desired import desired_of
from shared.messages.protocol import Desired
from shared.model import DiskSpec, NodeState, Term
from shared.parts.inventory import PoolFacts
from tests.worlds.core.world import INVENTORY, LEADER, USER, CoreWorld

ROOT = DiskSpec(name="root", size_gib=10)
DATA = DiskSpec(name="data", size_gib=20, pool="shared")
POOLS = (*INVENTORY.pools, PoolFacts(name="shared", capacity_gib=100.0, free_gib=80.0, shared=True))


class LossWorld(CoreWorld):
    """Three nodes that share the pool ``shared``; ``n1`` can be lost."""

    def __init__(self) -> None:
        super().__init__()
        self.other = self.join("n2", "boot-9")
        self.third = self.join("n3", "boot-9")
        for node_id in (self.node_id, self.other, self.third):
            inventory = replace(INVENTORY, pools=POOLS)
            self.state.put(replace(self.node(node_id), inventory=inventory), 5)

    def lose(self, node_id: str | None = None) -> None:
        node_id = node_id or self.node_id
        self.apply(SetNodeState(node_id=node_id, state=NodeState.SILENT, by=LEADER))
        self.apply(ConfirmOff(node_id=node_id, by=USER))

    def delete(self, vm_id: str) -> str:
        return self.apply(DeleteVm(vm_id=vm_id, by=USER))

    def message(self, vm_id: str, node_id: str) -> Desired | None:
        return desired_of(self.state.vms[vm_id], self.node(node_id), Term(1, 7), lambda each: each)

    def clean(self, vm_id: str, node_id: str) -> None:
        """Let a node report that it has deleted all that it was asked to."""
        message = self.message(vm_id, node_id)
        assert message is not None
        self.apply(
            RecordCleanup(vm_id=vm_id, node_id=node_id, generation=message.generation, gone=True)
        )
