"""Shares the fixtures of ``tests/unit/core/scheduler/test_reserved_capacity.py``."""

from __future__ import annotations

from shared.journals.rebalancing import REBALANCE, RebalanceJournal, RebalanceOrder
from shared.model import Operation
from tests.worlds.core.world import BORN


def run_for(vm_id: str, node_id: str) -> Operation:
    return Operation(
        id="op-run",
        kind=REBALANCE,
        target="cluster-1",
        by="ada",
        created_at=BORN,
        updated_at=BORN,
        deadline_at=BORN,
        saga=RebalanceJournal(order=RebalanceOrder(for_vm=vm_id), room_on=node_id),
    )
