"""Defines a port for streams of typed messages between two parties.

gRPC implements it, and so does the simulation's seeded network. Messages arrive in order, or the
channel breaks: it never skips one.
"""

from __future__ import annotations

from typing import Protocol, TypeVar

Sent = TypeVar("Sent", contravariant=True)
Received = TypeVar("Received", covariant=True)


class Channel(Protocol[Sent, Received]):
    async def send(self, message: Sent) -> None:
        """Send one message; wait while the peer is slow. Raises Disconnected."""
        ...

    async def receive(self) -> Received:
        """Return the next message. Raises Disconnected once the peer has gone."""
        ...

    async def close(self) -> None:
        """End the stream; the peer's ``receive`` raises Disconnected. Never raises."""
        ...
