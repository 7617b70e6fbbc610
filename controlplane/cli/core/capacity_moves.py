"""Says after how many moves a waiting VM fits, and which command makes them."""

from __future__ import annotations

from controlplane.cli.answers.plan import RoomMovesView
from controlplane.cli.core import output as out


def describe_capacity_moves(name: str, room: RoomMovesView, reference: str) -> str:
    """Return a line about a VM; ``reference`` is what finds it in a command."""
    if room.under_way:
        return f"{name} gets room on {room.node_name}: a rebalancing makes it (novacron op ls)"
    moves = "1 move" if room.moves == 1 else f"{room.moves} moves"
    copied = out.mebibytes((room.copy_gib or 0) * 1024)
    command = f"novacron cluster rebalance --for {reference}{' --copy-disks' * room.copy_disks}"
    return f"{name} fits after {moves} ({copied}), on {room.node_name}: {command}"
