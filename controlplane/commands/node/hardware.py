"""Records the health of a node's hardware, and the faults that an operator accepts."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, has_level, require_level
from shared.derived.hardware_signs import FAILING, describe, is_failing, judge
from shared.errors import StateConflict
from shared.messages.hardware import HardwareReport
from shared.model import Node
from shared.records.node_hardware import KnownPart, NodeHardware


def record_hardware(transaction: Transaction, node_id: str, report: HardwareReport) -> None:
    """Apply an agent's report. Nothing is written unless it differs from the record."""
    if not has_level(transaction, TOPOLOGY_LEVEL):
        return
    node = transaction.node(node_id)
    before = transaction.find(NodeHardware, node_id) or NodeHardware(id=node_id)
    after = judge(before, report, transaction.now)
    if after == before:
        return
    by = Author(f"agent:{node.name}")
    known = {(part.id, sign.counter) for part in before.parts for sign in part.signs}
    for part in after.parts:
        for sign in part.signs:
            if (part.id, sign.counter) not in known:
                kind = "node.hardware_failing" if sign.counter in FAILING else "node.hardware_worn"
                transaction.event(
                    kind, node.id, by, name=node.name, part=part.id, reason=describe(sign)
                )
    faulty = {part.id for part in after.parts if part.signs}
    for part in before.parts:
        if part.signs and part.id not in faulty:
            transaction.event("node.hardware_repaired", node.id, by, name=node.name, part=part.id)
    _put(transaction, node, after)


def forget_hardware(transaction: Transaction, node_id: str) -> None:
    if transaction.find(NodeHardware, node_id) is not None:
        transaction.delete(NodeHardware, node_id)


class AcceptFault(Struct, frozen=True, kw_only=True, tag="accept_fault"):
    """Ends a part's signs, and makes its counters the new baseline. Returns the node's id.

    ``part`` is an id or a device. Raises NotFound, UpgradeUnfinished, StateConflict if no such part
    has a fault.
    """

    node_id: str
    part: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "accepting a hardware fault")
        node = transaction.node(self.node_id)
        hardware = transaction.find(NodeHardware, node.id) or NodeHardware(id=node.id)
        found = self._find(node, [part for part in hardware.parts if part.signs])
        accepted = replace(
            found,
            signs=(),
            baseline=found.counters,
            accepted_by=self.by.principal,
            accepted_at=transaction.now,
        )
        parts = tuple(accepted if part is found else part for part in hardware.parts)
        reason = "; ".join(map(describe, found.signs))
        transaction.audit("node.accept_fault", node.id, self.by)
        transaction.event(
            "node.fault_accepted", node.id, self.by, name=node.name, part=found.id, reason=reason
        )
        _put(transaction, node, replace(hardware, parts=parts))
        return node.id

    def _find(self, node: Node, faulty: list[KnownPart]) -> KnownPart:
        devices = {self.part, f"/dev/{self.part}"}
        # A missing disk's device name may be another disk's by now.
        matches = [part for part in faulty if part.id == self.part] or [
            part for part in faulty if not part.missing and devices & set(part.device.split())
        ]
        if len(matches) != 1:
            ids = ", ".join(part.id for part in faulty)
            remedy = f"name one of {ids}" if faulty else "none of its parts has one"
            raise StateConflict(
                f"{self.part!r} is not a part of node {node.name!r} with a fault to accept: "
                f"{remedy} (novacron node hardware {node.name})"
            )
        return matches[0]


def _put(transaction: Transaction, node: Node, hardware: NodeHardware) -> None:
    transaction.put(hardware)
    failing = tuple(part.id for part in hardware.parts if is_failing(part))
    if failing != node.failing_parts:
        transaction.put(replace(node, failing_parts=failing, updated_at=transaction.now))
