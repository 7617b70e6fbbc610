"""Invariants of overlay networks: who gets a packet, and on which nodes a NIC may be."""

from __future__ import annotations

from collections.abc import Iterator

from tests.sim.observers.events import SimEvent
from tests.sim.observers.overlay_events import EarlyTransfer, StrayPacket, StrayPort
from tests.sim.observers.replay import Replay


def packets_stay_in_their_network(before: Replay, event: SimEvent) -> Iterator[str]:
    """I30: No packet crosses tenants or networks, however old the flows of a node are."""
    if isinstance(event, StrayPacket):
        yield event.complaint


def nic_is_in_one_place(before: Replay, event: SimEvent) -> Iterator[str]:
    """I30: Outside an open migration, OVN lets only a VM's own node have its NICs."""
    if isinstance(event, StrayPort):
        yield event.complaint


def destination_can_connect(before: Replay, event: SimEvent) -> Iterator[str]:
    """I30: A transfer begins only after its destination has taken in that the NICs may come."""
    if isinstance(event, EarlyTransfer):
        yield event.complaint
