"""Adds alert routes, a webhook and a syslog sink. No message leaves the process."""

from __future__ import annotations

from collections.abc import Sequence

from controlplane.features.alerts.port import NoReceivers, Receivers
from controlplane.features.webhooks.port import NoWebhooks, WebhookTransport
from controlplane.features.webhooks.sink_port import NoSinks, SinkTransport, SyslogConnection
from controlplane.ports.registry import Ports
from standalone.demo.builder import Builder, Step


class _DiscardingWebhooks(NoWebhooks):
    async def post(self, keys: Sequence[bytes], message_id: str, body: bytes) -> None:
        """Accept the message."""

    async def probe(self) -> None:
        """Accept the connection."""


class _DiscardingSyslog(NoSinks):
    async def syslog(self, url: str) -> SyslogConnection:
        return self

    async def send(self, messages: Sequence[bytes]) -> None:
        """Accept the messages."""

    async def finish(self) -> None:
        """Confirm the messages."""

    def check(self) -> None:
        """The connection never breaks."""

    def close(self) -> None:
        """There is no socket."""


def adapters() -> Ports:
    """Return simulated receivers, which accept each message and discard it."""
    ports = Ports()
    ports[Receivers] = NoReceivers()
    ports[WebhookTransport] = _DiscardingWebhooks()
    ports[SinkTransport] = _DiscardingSyslog()
    return ports


async def _create(builder: Builder) -> None:
    await builder.post("/alert-routes", name="operations", mail=["operations@example.com"])
    await builder.post(
        "/alert-routes",
        name="on-call",
        match={"severity": "critical"},
        webhook="https://chat.example.com/hooks/on-call",
        form="chat",
    )
    await builder.post(
        "/webhooks", name="cmdb", url="https://cmdb.example.com/novacron", cluster=True
    )
    await builder.post("/event-sinks", name="logs", url="syslog://logs.example.com")


STEPS = (Step(0.016, _create),)
