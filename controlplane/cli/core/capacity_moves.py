"""Says after how many moves a waiting VM fits, and which command makes them."""

from __future__ import annotations

from controlplane.cli.core import output as out
from sdk.views.plan import RoomMovesView


def describe_capacity_moves(name: str, plan: RoomMovesView, reference: str) -> str:
    """Return a line about a VM; ``reference`` is what finds it in a command."""
    if plan.under_way:
        return f"{name} will fit on {plan.node_name} after the current rebalancing (novacron op ls)"
    moves = "1 move" if plan.moves == 1 else f"{plan.moves} moves"
    copied = out.mebibytes((plan.copy_gib or 0) * 1024)
    command = f"novacron cluster rebalance --for {reference}{' --copy-disks' * plan.copy_disks}"
    return f"{name} fits after {moves} ({copied}), on {plan.node_name}: {command}"
