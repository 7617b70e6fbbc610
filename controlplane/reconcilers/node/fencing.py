"""Opens the fencing saga for each unreachable node whose VMs could run elsewhere."""

from __future__ import annotations

from controlplane.commands.node.fencing import FENCE, OpenFence
from controlplane.commands.restored import is_recovering
from controlplane.commands.transaction import Author
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from controlplane.reconcilers.term_parts import TermParts
from controlplane.sagas.fence import FENCING
from controlplane.sagas.fence_facts import would_unblock_a_vm
from shared.model import Node, NodeState


class FenceUnreachableNodes:
    name = "fencing"
    period_s = 1.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        if is_recovering(self._term.state.cluster()) or not has_level(
            self._term.state, HARDWARE_LEVEL
        ):
            return
        nodes = [stored.record for stored in self._term.state.nodes.values()]
        for node in nodes:
            if not self._needs_saga(node):
                continue
            await self._term.applier.submit(
                OpenFence(
                    node_id=node.id,
                    steps=FENCING.names,
                    no_return=FENCING.no_return,
                    by=Author("leader"),
                )
            )

    def _needs_saga(self, node: Node) -> bool:
        has_devices = node.power is not None and bool(node.power.devices)
        if node.state is not NodeState.SILENT or not has_devices:
            return False
        if node.is_off:
            return False
        open_ones = (
            self._term.state.operations[each] for each in self._term.state.operation_ids_on(node.id)
        )
        if any(stored.record.kind == FENCE for stored in open_ones):
            return False
        return would_unblock_a_vm(self._term.state, node)
