"""Gives a sample cell webhooks and sinks in all states."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from controlplane.features.webhooks.commands.deliveries import NoteOutcomes
from controlplane.features.webhooks.commands.sinks import CreateSink
from controlplane.features.webhooks.commands.webhooks import CreateWebhook
from controlplane.features.webhooks.secrets import WebhookSecret, with_secret
from shared.model import DEFAULT_TENANT
from shared.records.event_sinks import EventSink, SinkType
from shared.records.history_entries import Event
from shared.records.webhooks import (
    POSITIONS,
    FailedDelivery,
    Form,
    Position,
    Positions,
    ReceiverOutage,
    Webhook,
)
from tests.console.samples.cell import ADA
from tests.console.samples.ledger import fill_with_past
from tests.worlds.api.world import World

REFUSED = "the receiver answered 500 Internal Server Error"
AWAY = "the receiver refused the connection"


def fill_with_receivers(world: World, *, vms: int, nodes: int) -> None:
    fill_with_past(world, vms=vms, nodes=nodes)
    add_webhooks(world)


def add_webhooks(world: World) -> None:
    """Add cmdb with three dead letters, billing, which is down, and two of the cluster's own;
    and the sinks logs and bus, which is down.
    """
    state, now = world.state, world.clock.now()
    entries = map(state.history.get, range(1, state.last_seq + 1))
    seqs = [each.seq for each in entries if isinstance(each, Event) and each.kind[:3] == "vm."]
    cmdb = add_webhook(world, "cmdb", "https://cmdb.example.com/hooks/novacron", kinds=("vm.*",))
    billing = add_webhook(
        world, "billing", "https://billing.example.com/in", objects=("web-2", "db-4")
    )
    old = add_webhook(world, "old-portal", "https://portal.example.com/events", tenant="")
    chat = add_webhook(world, "on-call", "https://chat.example.com/…", tenant="", form=Form.CHAT)
    since = now - timedelta(hours=3)
    dead = tuple(
        FailedDelivery(seq=seq, at=since, tries=10, why=REFUSED, status=500) for seq in seqs[:3]
    )
    world.apply(NoteOutcomes(subscription=cmdb, turn=0, trouble=None, dead=dead))
    note_trouble(world, billing, ReceiverOutage(since=since, why=AWAY))
    gone = ReceiverOutage(
        since=since, why="the receiver answered 410 Gone", status=410, is_gone=True
    )
    note_trouble(world, old, gone)
    logs = _add_sink(world, "logs", SinkType.SYSLOG, audit=True)
    bus = _add_sink(world, "bus", SinkType.NATS, stream="novacron", kinds=("vm.*", "node.*"))
    for each in (cmdb, chat, logs):
        world.apply(NoteOutcomes(subscription=each, turn=0, trouble=None, confirms=True))
    note_trouble(
        world, bus, ReceiverOutage(since=since, why="NATS has refused the user's password")
    )
    # No leader sends here: these have all, whatever follows, and the others lack what is old.
    ahead, behind = Position(2**40, now), Position(-1, since)
    places = {cmdb: ahead, chat: ahead, logs: ahead, billing: behind, old: behind, bus: behind}
    state.put(Positions(id=POSITIONS, of=places), state.revision)


def note_trouble(world: World, subscription: str, trouble: ReceiverOutage | None) -> None:
    world.apply(NoteOutcomes(subscription=subscription, turn=0, trouble=trouble))


def add_webhook(
    world: World, name: str, url: str, tenant: str = DEFAULT_TENANT, **others: Any
) -> str:
    now = world.clock.now()
    webhook = Webhook(
        id="", name=name, tenant=tenant, created_at=now, url=url, start=Position(0, now), **others
    )
    sealed = with_secret(world.context.encryptor, webhook, WebhookSecret(url=url, key=bytes(32)))
    return world.apply(CreateWebhook(webhook=sealed, by=ADA))


def _add_sink(world: World, name: str, kind: SinkType, **others: Any) -> str:
    now, url = world.clock.now(), f"{kind.value}://{name}.example.com"
    sink = EventSink(
        id="", name=name, created_at=now, url=url, type=kind, start=Position(0, now), **others
    )
    return world.apply(CreateSink(sink=sink, by=ADA))
