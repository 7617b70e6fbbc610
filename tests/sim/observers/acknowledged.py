"""Reads every acknowledged operation at every replica."""

from __future__ import annotations

from controlplane.services.context import Permission, Principal, Scope
from controlplane.services.history.operations import find_operation
from shared.model import Operation
from tests.sim.cluster import SimCluster
from tests.sim.invariants.settled import acknowledged_is_kept
from tests.sim.observers.replay import Replay

JUDGE = Principal("judge", frozenset(Permission), Scope(every=True))


async def forgotten_operations(cluster: SimCluster, replay: Replay) -> list[str]:
    complaints = list[str]()
    for name, replica in cluster.replicas.items():
        if replica.control_plane is None:
            complaints.append(f"{name} is down")
            continue
        context, found = replica.control_plane.context(), dict[str, Operation | None]()
        for operation_id in replay.acknowledged:
            found[operation_id] = await find_operation(context, JUDGE, operation_id)
        complaints += acknowledged_is_kept(replay, name, found)
    return complaints
