"""Events by which the witnesses of overlay networks tell the judge of a broken promise."""

from __future__ import annotations

from msgspec import Struct


class StrayPacket(Struct, frozen=True):
    """A guest has got a packet from a guest in another network."""

    complaint: str


class StrayPort(Struct, frozen=True):
    """OVN has long let a node have a NIC that the records do not give to it."""

    complaint: str


class EarlyTransfer(Struct, frozen=True):
    """A guest may leave for a node that has not heard of its NICs."""

    complaint: str


class ForbiddenPacket(Struct, frozen=True):
    """A NIC has passed a packet that no rule has allowed since its node was last current."""

    complaint: str


class StrayGateway(Struct, frozen=True):
    """A router has long had too many gateways, or one that has left the cluster."""

    complaint: str


class DeadUplink(Struct, frozen=True):
    """A router's active gateway has long had no working uplink, although another node has."""

    complaint: str


class Failback(Struct, frozen=True):
    """The leader has moved a router away from a gateway that works."""

    complaint: str


class AddressTwice(Struct, frozen=True):
    """Several routers or floating IPs have the same outside address."""

    complaint: str


RouterEvent = ForbiddenPacket | StrayGateway | DeadUplink | Failback | AddressTwice
OverlayEvent = StrayPacket | StrayPort | EarlyTransfer | RouterEvent
