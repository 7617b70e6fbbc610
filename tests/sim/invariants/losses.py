"""Invariants of node losses: the proof before any restart, and the alarm after a false one.

A proof is the word of a person or of a power device that one boot of one node is over. It may be
false: then two guests of a VM can run until the node's agent connects again. A proof by
watchdog is never false.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

from shared.journals.fencing import FenceJournal
from shared.model import Node, NodeState, Operation, Vm
from shared.parts.node_power import NodeLossSettings, OffProof, ended_boot
from shared.records.history_entries import Event
from tests.sim.observers.events import Committed, SimEvent
from tests.sim.observers.replay import Replay

WAS_NOT_OFF = "node.was_not_off"
SETTINGS = NodeLossSettings()
# The other nodes are asked about a silent one for so long, while more may fall silent.
JUST_FALLEN = timedelta(seconds=20)


def off_is_proven(before: Replay, event: SimEvent) -> Iterator[str]:
    """I21: A node is recorded as off only when something has proven the end of that boot."""
    for node, known in _nodes(before, event):
        boot_id = ended_boot(node.boot_id)
        if boot_id is None or (known is not None and known.boot_id == node.boot_id):
            continue
        if node.off is not None and node.off.proof is OffProof.WATCHDOG:
            if (node.name, boot_id) not in before.ended_boots:
                yield f"{node.name} is recorded as reset by its watchdog, and {boot_id} goes on"
        elif (node.name, boot_id) not in before.proofs:
            yield f"{node.name} is recorded as off since {boot_id}, which nothing has proven"


def off_node_has_no_agent(before: Replay, event: SimEvent) -> Iterator[str]:
    """I21: No node is recorded as off while its agent is connected."""
    for node, _ in _nodes(before, event):
        if node.state is NodeState.READY and ended_boot(node.boot_id) is not None:
            yield f"{node.name} is ready, and recorded as off"


def running_vm_keeps_its_node(before: Replay, event: SimEvent) -> Iterator[str]:
    """I21: Without a migration, a VM does not leave the node on which its guest runs."""
    if not isinstance(event, Committed):
        return
    for _, vm_id, record in event.records:
        vm = before.vms.get(vm_id)
        node = None if vm is None else before.nodes.get(vm.status.node or "")
        if not isinstance(record, Vm) or vm is None or node is None:
            continue
        moved = vm.status.migration is not None or record.status.migration is not None
        generation = before.running.get((node.name, vm_id))
        if generation is None or moved or record.status.node == node.id:
            continue
        if (vm_id, generation) not in before.disowned:
            yield f"{vm_id} is taken from {node.name}, where generation {generation} of it runs"


def false_proof_is_reported(before: Replay, event: SimEvent) -> Iterator[str]:
    """I21: A node that turns out to be in the boot that was proven over raises an alarm."""
    for node, known in _nodes(before, event):
        if known is None or ended_boot(known.boot_id) != node.boot_id:
            continue
        assert isinstance(event, Committed), "only commits change nodes"
        alarms = [e for e in event.history if isinstance(e, Event) and e.kind == WAS_NOT_OFF]
        if not alarms or not node.hands_off:
            yield f"{node.name} was recorded as off by mistake, and no alarm says so"


def brake_is_respected(before: Replay, event: SimEvent) -> Iterator[str]:
    """I21: No node is switched off while many are silent, unless a person has asked for it."""
    for _, _, record in event.records if isinstance(event, Committed) else ():
        if not isinstance(record, Operation) or not _begins_off(before, record):
            continue
        silent = [
            node.name
            for node in before.nodes.values()
            if node.state is NodeState.SILENT
            and ended_boot(node.boot_id) is None
            and not (node.maintenance and node.maintenance.is_evacuated)
            and (node.id == record.target or record.updated_at - node.state_since > JUST_FALLEN)
        ]
        many = 2 * len(silent) >= len(before.nodes) or len(silent) >= SETTINGS.silent_max
        if len(silent) > 1 and many:
            yield f"{record.target} is switched off while {', '.join(silent)} are silent"


def _begins_off(before: Replay, operation: Operation) -> bool:
    """Return whether this write comes right before a node's devices are asked to switch it off."""
    journal, known = operation.saga, before.operations.get(operation.id)
    if not isinstance(journal, FenceJournal) or journal.asked or journal.off_until is None:
        return False
    earlier = None if known is None else known.saga
    return not isinstance(earlier, FenceJournal) or earlier.off_until != journal.off_until


def _nodes(before: Replay, event: SimEvent) -> Iterator[tuple[Node, Node | None]]:
    """Yield each node that a commit writes, and its record before."""
    for _, node_id, record in event.records if isinstance(event, Committed) else ():
        if isinstance(record, Node):
            yield record, before.nodes.get(node_id)
