"""Records what the leader sees of OVN: its databases, nodes that fall behind, and guests' NICs.

Findings, alerts and the scheduler read these records on every replica.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from controlplane.commands.transaction import Command
from controlplane.features.ovn.commands import NoteConnection, NoteOvnNode, NoteOvnService
from controlplane.features.ovn.projection import has_older_ovn, is_admitted, ovn_vm_ids, places_of
from controlplane.features.ovn.reconcilers.connections import Connections
from controlplane.features.ovn.reconcilers.filter_status import FilterStatus
from controlplane.features.ovn.reconcilers.service import ServeOvn
from controlplane.features.ovn.reconcilers.writer import WiringWriter
from controlplane.reconcilers.batching import submit_together
from controlplane.reconcilers.term_parts import TermParts
from shared.derived.vm_properties import CONNECTED, condition
from shared.model import AttemptState, Node, NodeState, Vm
from shared.parts.ovn import OvnState

# A node finds a new leader within 10 s, and takes in 5,000 NICs within a few more.
BEHIND_AFTER_S = 30.0
# A NIC is on no node for a moment when its guest has migrated, or a database was lost.
LOOSE_AFTER_S = 10.0
# Each pass checks all VMs in overlay networks: 500 of them in 2 ms.
VMS_AT_ONCE = 500
PAUSE_S = 0.2


class RecordOvnStatus:
    name = "OVN status"
    period_s = 30.0

    def __init__(self, term: TermParts, service: ServeOvn, replica: str) -> None:
        self._term = term
        self._service = service
        self._replica = replica
        self._connections = Connections(term.state, service)
        self._filters = FilterStatus(term.state, service)
        # By id: the write that a node has yet to take in, and since when.
        self._awaited: dict[str, tuple[int, float]] = {}
        # By id: since when a VM that was connected is not.
        self._loose_s: dict[str, float] = {}

    async def reconcile(self) -> None:
        commands = [*self._of_service(), *self._of_nodes()]
        await submit_together(self._term.applier, commands)
        if self._service.condition is not None:
            await submit_together(self._term.applier, await self._of_vms())
            await asyncio.sleep(PAUSE_S)

    def _of_service(self) -> Iterator[Command[None]]:
        service, cluster = self._service, self._term.state.cluster()
        note = NoteOvnService(
            state=service.condition, replica=self._replica, release=service.release, why=service.why
        )
        if cluster is not None and note.differs_from(cluster.ovn):
            yield note

    def _of_nodes(self) -> Iterator[Command[None]]:
        writer = self._service.writer
        if writer is None:
            self._awaited.clear()
            if self._service.condition is OvnState.STARTING:
                return
        for stored in self._term.state.nodes.values():
            node = stored.record
            is_behind = self._is_behind(node, writer)
            if is_behind != (node.ovn_behind_since is not None):
                yield NoteOvnNode(node_id=node.id, is_behind=is_behind)

    def _is_behind(self, node: Node, writer: WiringWriter | None) -> bool:
        has_ovn = node.inventory is not None and node.inventory.ovn is not None
        if not has_ovn or node.is_off or not is_admitted(self._term.state, node):
            self._awaited.pop(node.id, None)
            return False
        if has_older_ovn(node, self._service.release):
            # One VM there would keep the leader from serving, unless others do so already.
            return self._service.condition is not OvnState.TOO_NEW
        if writer is None:
            return False  # No node can follow then, and no start waits for the databases.
        now_s = asyncio.get_running_loop().time()
        number, since_s = self._awaited.pop(node.id, (writer.number, now_s))
        if writer.nodes.get(node.name, -1) >= number:
            return False
        if node.state is NodeState.READY:  # An unreachable node may be rebooting.
            self._awaited[node.id] = number, since_s
        return node.ovn_behind_since is not None or now_s - since_s >= BEHIND_AFTER_S

    async def _of_vms(self) -> list[Command[None]]:
        earlier, self._loose_s = self._loose_s, {}
        commands: list[Command[None]] = []
        self._filters.forget_confirmed()
        for position, vm_id in enumerate(ovn_vm_ids(self._term.state), start=1):
            if (vm := self._term.state.find(Vm, vm_id)) is not None:
                notes = self._of_vm(vm, earlier.get(vm_id)), self._filters.note_for(vm)
                commands += [note for note in notes if note is not None]
            if position % VMS_AT_ONCE == 0:
                await asyncio.sleep(0)
        return commands

    def _of_vm(self, vm: Vm, loose_s: float | None) -> NoteConnection | None:
        attempt, known = vm.status.attempt, condition(vm, CONNECTED)
        node = self._term.state.find(Node, vm.status.node or "")
        if len(places_of(vm)) > 1 or vm.status.unproven is not None:
            return None
        connected = NoteConnection(vm_id=vm.id, attempt=attempt)
        if attempt is None or attempt.state is AttemptState.ENDED or node is None:
            return None if known is None else connected
        runs = attempt.state is AttemptState.RUNNING
        is_connected = self._connections.is_connected(vm, node) if runs else None
        if is_connected or (is_connected is None and known is None):
            return None if known is None else connected
        if known is None and is_admitted(self._term.state, node):
            now_s = asyncio.get_running_loop().time()
            self._loose_s[vm.id] = now_s if loose_s is None else loose_s
            if now_s - self._loose_s[vm.id] < LOOSE_AFTER_S:
                return None
        reason, message = self._connections.why_unconnected(node)
        if known is not None and (known.reason, known.message) == (reason, message):
            return None
        return NoteConnection(vm_id=vm.id, attempt=attempt, reason=reason, message=message)
