"""Invariants of security groups and routers: which packets pass, and which nodes are gateways."""

from __future__ import annotations

from collections.abc import Iterator

from tests.sim.observers.events import SimEvent
from tests.sim.observers.overlay_events import (
    AddressTwice,
    DeadUplink,
    Failback,
    ForbiddenPacket,
    StrayGateway,
)
from tests.sim.observers.replay import Replay


def no_packet_passes_without_a_rule(before: Replay, event: SimEvent) -> Iterator[str]:
    """I36: No packet passes a NIC unless its groups allow it, or did when its node followed."""
    if isinstance(event, ForbiddenPacket):
        yield event.complaint


def gateways_are_admitted_nodes(before: Replay, event: SimEvent) -> Iterator[str]:
    """I36: A router's gateways are at most three nodes that exist and are not revoked."""
    if isinstance(event, StrayGateway):
        yield event.complaint


def active_gateway_has_an_uplink(before: Replay, event: SimEvent) -> Iterator[str]:
    """I36: The active gateway has a working uplink if any node has."""
    if isinstance(event, DeadUplink):
        yield event.complaint


def gateways_do_not_fail_back(before: Replay, event: SimEvent) -> Iterator[str]:
    """I36: Only a user moves a router away from a gateway that works."""
    if isinstance(event, Failback):
        yield event.complaint


def outside_addresses_are_unique(before: Replay, event: SimEvent) -> Iterator[str]:
    """I36: No outside address is assigned twice."""
    if isinstance(event, AddressTwice):
        yield event.complaint
