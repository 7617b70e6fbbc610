"""Closes a node whose update has begun since the restored backup, and may still be running."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.maintenance import (
    UNVERIFIED,
    interrupted,
    next_run_name,
    put_outcome,
)
from controlplane.commands.node.nodes import put_cordon
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from shared.derived.maintenance import UPDATE_FOUND
from shared.model import Node
from shared.parts.cluster.maintenance import EarlierCordon, NodeMaintenance, UpdateStage
from shared.records.maintenance import MaintenanceRun, NodeOutcome, RunNode, RunState

_FOUND = "the control plane was restored to a backup from before this update"


class RecordFoundUpdate(Struct, frozen=True, kw_only=True):
    """Marks a node without guests as interrupted in its boot ``boot_id``.

    A backup from before the upgrade was finalized can hold no mark. Its node gets a cordon instead,
    which forbids starts and fencing until a person lifts it.
    """

    node_id: str
    boot_id: str
    by: Author

    def decide(self, transaction: Transaction) -> None:
        node = transaction.node(self.node_id)
        mark = node.maintenance
        if mark is not None and mark.stage is UpdateStage.FAILED:
            return
        if not has_level(transaction, REVIEW_LEVEL):
            if UPDATE_FOUND not in (earlier := node.cordon_reason):
                reason = UPDATE_FOUND + (f" (before: {earlier})" if earlier else "")
                put_cordon(transaction, node, self.by, cordoned=True, reason=reason, hands_off=True)
            return
        if not node.cordoned:
            put_cordon(transaction, node, self.by, cordoned=True, reason=UNVERIFIED)
        if mark is None:
            run_id = self._enter_run(transaction, node)
            mark = NodeMaintenance(run=run_id, stage=UpdateStage.UPDATING, since=transaction.now)
        if mark.cordon_reason is None:
            own = EarlierCordon(reason=node.cordon_reason, hands_off=node.hands_off)
            reason = transaction.node(node.id).cordon_reason
            mark = replace(
                mark, cordon_reason=reason, earlier_cordon=own if node.cordoned else None
            )
        mark = interrupted(replace(mark, is_evacuated=True, old_boot=""), self.boot_id)
        node = transaction.node(node.id)
        transaction.put(replace(node, maintenance=mark, hands_off=True, updated_at=transaction.now))

    def _enter_run(self, transaction: Transaction, node: Node) -> str:
        """Make the node active in the active run, or in a new one that is cancelled."""
        runs = list(transaction.all_of(MaintenanceRun))
        run = next((run for run in runs if run.is_active), None) or MaintenanceRun(
            id=transaction.new_id("maintenance-run"),
            name=next_run_name(runs),
            created_at=transaction.now,
            updated_at=transaction.now,
            by=self.by.principal,
            state=RunState.CANCELLED,
            reason=_FOUND,
        )
        others = (entry for entry in run.nodes if entry.node != node.id)
        transaction.put(replace(run, nodes=(*others, RunNode(node=node.id, name=node.name))))
        put_outcome(transaction, run.id, node.id, NodeOutcome.ACTIVE)
        return run.id
