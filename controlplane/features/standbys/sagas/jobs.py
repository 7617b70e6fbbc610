"""Gives a node an order for a standby. Stateless: the node answers with the job's state."""

from __future__ import annotations

import hashlib

from controlplane.sagas.preflight import Ask
from shared.messages.queries import Query, QueryKind
from shared.messages.standby_orders import StandbyJobState, StandbyOrder
from shared.records.standbys import StandbySeries
from shared.runtime.codec import pack, unpack


async def ask_standby_node(ask: Ask, node_id: str, order: StandbyOrder) -> StandbyJobState:
    """Return the state of a node's work. Raises NodeUnreachable, Overloaded, the node's problem."""
    # An answer that comes late must not be taken for that of another order.
    payload = pack(order)
    query = Query(
        id=f"standby-{hashlib.sha256(payload).hexdigest()[:24]}",
        kind=QueryKind.STANDBY,
        vm_id=order.vm,
        domain_name="",
        payload=payload,
    )
    return unpack(await ask(node_id, query), StandbyJobState)


def pools_of(series: StandbySeries) -> tuple[str, ...]:
    """Return the pools in which a series has files."""
    disks = (*series.disks, *(disk for copy in series.copies for disk in copy.disks))
    return tuple(sorted({disk.pool for disk in disks}))
