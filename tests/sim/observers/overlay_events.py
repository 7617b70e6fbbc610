"""Events by which the witness of overlay networks tells the judge of a broken promise."""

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


OverlayEvent = StrayPacket | StrayPort | EarlyTransfer
