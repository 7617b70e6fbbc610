"""Gives nodes taints, which keep VMs away, and takes them away again."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from shared.errors import StateConflict
from shared.model import Node
from shared.parts.taints import TAINTS_MAX, Taint


class SetTaint(Struct, frozen=True, kw_only=True, tag="set_taint"):
    """Gives a node a taint, in place of another one with the same key. Returns the node's id.

    Raises NotFound, UpgradeUnfinished, StateConflict when the node has it already or has too many.
    """

    node_id: str
    taint: Taint
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "a taint")
        node = transaction.node(self.node_id)
        if self.taint in node.taints:
            raise StateConflict(f"node {node.name!r} already has the taint {self.taint}")
        others = [each for each in node.taints if each.key != self.taint.key]
        if len(others) >= TAINTS_MAX:
            raise StateConflict(
                f"node {node.name!r} already has {TAINTS_MAX} taints: remove one first (novacron "
                f"node untaint {node.name} {others[0].key})"
            )
        taints = sorted((*others, self.taint), key=lambda taint: taint.key)
        _put(transaction, node, tuple(taints), "node.tainted", self.taint, self.by)
        return node.id


class RemoveTaint(Struct, frozen=True, kw_only=True, tag="remove_taint"):
    """Removes a node's taint of a key. Returns the node's id.

    Raises NotFound, StateConflict when the node has none.
    """

    node_id: str
    key: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        node = transaction.node(self.node_id)
        removed = next((taint for taint in node.taints if taint.key == self.key), None)
        if removed is None:
            has = ", ".join(taint.key for taint in node.taints) or "none"
            raise StateConflict(f"node {node.name!r} has no taint {self.key!r}; it has {has}")
        left = tuple(taint for taint in node.taints if taint is not removed)
        _put(transaction, node, left, "node.untainted", removed, self.by)
        return node.id


def _put(
    transaction: Transaction,
    node: Node,
    taints: tuple[Taint, ...],
    what: str,
    taint: Taint,
    by: Author,
) -> None:
    transaction.audit(what, node.id, by)
    transaction.event(
        what, node.id, by, name=node.name, taint=str(taint), effect=taint.effect.value
    )
    transaction.put(replace(node, taints=taints, updated_at=transaction.now))
