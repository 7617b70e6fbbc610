"""Defines the interface by which messages about alerts leave a replica."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from controlplane.features.alerts.messages import Message
from shared.errors import FieldError, NovacronError
from shared.records.alerts import AlertRoute


class DeliveryFailed(NovacronError):
    """A receiver has not taken a message; the text has the cause and what to do.

    ``pause_s`` is how long the receiver wants to be left alone. ``is_gone``: it wants no message
    ever again.
    """

    code = "delivery_failed"
    http_status = 422
    pause_s = 0.0
    is_gone = False

    def __init__(self, why: str, *, pause_s: float = 0.0, is_gone: bool = False) -> None:
        super().__init__(why)
        self.pause_s = pause_s
        self.is_gone = is_gone


class NotDelivered(DeliveryFailed):
    """A webhook or sink has not accepted a message. ``status`` is 0 without an HTTP response.

    ``is_reached``: the message was sent, so it may itself be the cause. For a tenant's webhook, the
    tenant's users see the error text.
    """

    status = 0
    is_reached = False

    def __init__(
        self,
        why: str,
        *,
        status: int = 0,
        is_reached: bool = False,
        pause_s: float = 0.0,
        is_gone: bool = False,
    ) -> None:
        super().__init__(why, pause_s=pause_s, is_gone=is_gone)
        self.status = status
        self.is_reached = is_reached or status > 0


class DeliveredInPart(DeliveryFailed):
    """The mail server refuses some of a route's addresses for the moment; the others are served.

    ``left`` are those addresses. ``problem`` says who is refused for good, and is mostly empty.
    """

    def __init__(self, why: str, *, left: tuple[str, ...], problem: str) -> None:
        super().__init__(why)
        self.left = left
        self.problem = problem


class Receivers(Protocol):
    """The mail server and the webhooks that a replica may send to."""

    def faults(self, route: AlertRoute) -> Iterable[FieldError]:
        """Return why this replica cannot send to a route at all, with what to change."""
        ...

    async def deliver(self, route: AlertRoute, message: Message) -> str:
        """Send a message to a route's mail addresses or its webhook.

        If the mail server refuses some of the addresses for good, the text says which. Raises
        DeliveryFailed; DeliveredInPart if it refuses some only for the moment.
        """
        ...


class NoReceivers:
    """Implements ``Receivers`` for a simulated replica: it reaches nothing, and nothing fails."""

    def faults(self, route: AlertRoute) -> Iterable[FieldError]:
        return ()

    async def deliver(self, route: AlertRoute, message: Message) -> str:
        return ""
