"""Adds webhooks to the load: the cluster's own and one for each tenant, with faulty receivers.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Awaitable, Callable
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.settings import SettingsPatch
from controlplane.commands.transaction import Author, Transaction
from controlplane.features.webhooks.services.webhooks import NewWebhook, create_webhook
from controlplane.services.cluster.settings import change_settings
from controlplane.services.context import Context, Permission, Principal, Scope
from controlplane.services.events import list_events
from controlplane.services.pages import LIMIT_MAX
from controlplane.services.revisions import epoch_of, event_id
from controlplane.services.schemas.requests import EventQuery
from shared.errors import NovacronError, Unavailable
from shared.model import DEFAULT_TENANT, SCHEMA_LEVEL
from shared.parts.cluster.settings import WebhookSettingsPatch
from shared.runtime.codec import to_json
from tests.sim.client import Client, write
from tests.sim.cluster import ADMIN, SimCluster
from tests.sim.components.webhook_transport import DOMAIN, Message, Mood, Receiver, SimWire
from tests.sim.invariants import Violation
from tests.sim.observers.replay import Replay
from tests.sim.observers.webhook_witness import ALL_ARRIVE, WebhookWitness
from tests.sim.workloads.teams import KEY_LIMIT_S

CELL = ""
DAY_S = 86400.0
HOSTS = SettingsPatch(webhooks=WebhookSettingsPatch(hosts=(DOMAIN,)))
BURST_PAUSE_S = (5.0, 40.0)
BURST_MAX, OBJECTS = 30, 12
# A receiver that dislikes some refuses one of so many events.
DISLIKED_EVERY = 29
AWAY_DAYS = (1, 9)
# After an outage, a receiver that refuses its first message is asked with that three times in four.
SETTLE_LIMIT_S = 1800.0
QUEUE_WAIT_S = 5.0
TAKEOVER_S = 15.0


class Announce(Struct, frozen=True):
    """Adds an event of a tenant for each of some objects."""

    tenant: str
    objects: tuple[str, ...]

    def decide(self, transaction: Transaction) -> None:
        for each in self.objects:
            transaction.event("ssh_key.created", each, Author("simulation"), tenant=self.tenant)


class Subscribing(Client):
    """Makes webhooks and events, and reads events, at any replica. All methods raise."""

    async def order(self, use_case: Callable[..., Awaitable[Any]], tenant: str, body: Any) -> Any:
        who = ADMIN if tenant == CELL else replace(ADMIN, scope=Scope(tenant))
        work = write(self._new_key(), lambda context, _: use_case(context, who, body))
        return await self._patiently(lambda context, _: work(context, who), repeatable=True)

    async def announce(self, tenant: str, objects: tuple[str, ...]) -> None:
        async def apply(context: Context, _: Principal) -> None:
            leader = self._cluster.control_plane(context.replica).leader
            await leader.apply(Announce(tenant, objects), KEY_LIMIT_S)

        await self._patiently(apply, repeatable=True)

    async def events(self, tenant: str, kinds: tuple[str, ...], after: int) -> list[Any]:
        """Return what ``GET /events`` shows a tenant's viewer, or of all a cluster-admin."""
        viewer = Principal("viewer", frozenset({Permission.EVENTS_READ}), Scope(tenant))
        who = replace(ADMIN, scope=Scope(every=True)) if tenant == CELL else viewer

        async def read(context: Context, _: Principal) -> list[Any]:
            if context.state.last_seq < last_seq:
                raise Unavailable("this replica is behind")
            since, shown = event_id(epoch_of(context.state), after), list[Any]()
            query = EventQuery(since=since, kind=kinds, limit=LIMIT_MAX)
            while True:
                page = await list_events(context, who, query)
                shown += json.loads(to_json(page.items))
                if page.next_cursor is None:
                    return shown
                query = replace(query, cursor=page.next_cursor)

        last_seq = self._replay.last_seq
        return await self._patiently(read, repeatable=True)


class Webhooks:
    """Is made before the cluster starts; ``witness`` must be told all that happens in it."""

    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, stop: Callable[[Violation], None]
    ) -> None:
        self._cluster = cluster
        self._replay = replay
        self._stop = stop
        self._rng = random.Random(f"webhooks of {seed}")
        self._transport = cluster.webhooks = SimWire()
        self.witness = WebhookWitness(stop)
        self.client = Subscribing(cluster, replay, self._part(), "webhooks-")

    async def subscribe(self, name: str, tenant: str, kinds: tuple[str, ...] = ()) -> Receiver:
        """Make a webhook, unless there is one of this name. Raises what the API answers."""
        if name not in self.witness.receivers:
            made = Receiver(name, self._part(), self.witness.sent)
            self.witness.receivers[name] = self._transport.receivers[made.url] = made
        receiver = self.witness.receivers[name]
        if tenant != CELL:
            await self.client.order(change_settings, CELL, HOSTS)
        if name not in self.witness.subscribers:
            new = NewWebhook(name=name, url=receiver.url, kinds=kinds, cluster=tenant == CELL)
            await self.client.order(create_webhook, tenant, new)
        return receiver

    async def run(self, duration_s: float) -> None:
        """For so long, tenants get webhooks, events come in bursts, and receivers have faults."""
        end_s = asyncio.get_running_loop().time() + duration_s
        while asyncio.get_running_loop().time() < end_s:
            if self._replay.teams.schema_level < SCHEMA_LEVEL:
                await asyncio.sleep(BURST_PAUSE_S[0])
                continue
            try:
                await self._subscribe_all()
                await self._burst()
            except NovacronError as error:
                self.client.outcomes[f"webhooks {error.code}"] += 1
            await asyncio.sleep(self._rng.uniform(*BURST_PAUSE_S))

    async def be_away_for_days(self) -> None:
        """Let some receivers take nothing for days, in which events come and the leader dies."""
        await self._subscribe_all()
        for each in self.witness.receivers.values():
            each.mood = self._rng.choice((Mood.AWAY, Mood.AWAY, Mood.FAILING, each.mood))
        for _ in range(2):
            for tenant in self._tenants():
                await self.client.announce(tenant, self._objects(tenant))
            await asyncio.sleep(TAKEOVER_S)
            self._cluster.skip(self._rng.randint(*AWAY_DAYS) * DAY_S / 2)
            self._restart_leader()
            await asyncio.sleep(TAKEOVER_S)

    async def settle(self) -> None:
        """End the receivers' faults, wait until they have all, and compare that with the API's."""
        for each in self.witness.receivers.values():
            each.mood = Mood.WELL
        for _ in range(int(SETTLE_LIMIT_S / QUEUE_WAIT_S)):
            await asyncio.sleep(QUEUE_WAIT_S)
            if not list(self.witness.complaints(self._replay.last_seq)):
                await self._compare()
                return
            await self._hasten()
        self._stop(Violation(ALL_ARRIVE, "; ".join(self.witness.complaints(self._replay.last_seq))))

    def _restart_leader(self) -> None:
        leading = self._cluster.leading()
        for replica in self._cluster.replicas.values():
            if leading is not None and replica.control_plane is leading:
                replica.crash()
                replica.start()

    async def _hasten(self) -> None:
        """Bring the next tries of refused messages, and a message that shows one to be refused."""
        subscribers = self.witness.subscribers.values()
        troubled = [it for it in subscribers if it.backlog.trouble is not None]
        if not troubled and any(it.backlog.retries for it in subscribers):
            self._cluster.skip(DAY_S)
        for it in troubled:
            if all(it.receiver.failed[seq] for seq in it.owed if it.lacks(seq)):
                await self.client.announce(it.webhook.tenant, ("thing",))

    async def _compare(self) -> None:
        outcomes = self.client.outcomes
        for name, it in self.witness.subscribers.items():
            shown = await self.client.events(it.webhook.tenant, it.webhook.kinds, it.start)
            self.witness.compare(name, shown)
            outcomes["webhook: events"] += len(shown)
            outcomes["webhook: repeats"] += len(it.receiver.taken) - len(it.receiver.has)
            outcomes["webhook: dead letters"] += len(it.dead)

    async def _subscribe_all(self) -> None:
        for tenant in self._tenants():
            known = self._replay.teams.tenants.get(tenant)
            name = f"of-{known.name if known else tenant or 'the-cluster'}"
            if name not in self.witness.subscribers:
                kinds = self._rng.choice(((), (), ("vm.*", "ssh_key.*")))
                dislikes = self._rng.random() < 0.5
                receiver = await self.subscribe(name, tenant, kinds)
                receiver.dislikes = _is_disliked if dislikes else receiver.dislikes

    async def _burst(self) -> None:
        for each in self.witness.receivers.values():
            if self._rng.random() < 0.6:
                each.mood = self._rng.choice((Mood.WELL, *Mood))
        tenant = self._rng.choice(self._tenants())
        await self.client.announce(tenant, self._objects(tenant))
        # A receiver also changes while messages are under way.
        await asyncio.sleep(self._rng.uniform(0.0, 0.2))
        self._rng.choice(list(self.witness.receivers.values())).mood = self._rng.choice(list(Mood))

    def _objects(self, tenant: str) -> tuple[str, ...]:
        numbers = self._rng.choices(range(OBJECTS), k=self._rng.randint(1, BURST_MAX))
        return tuple(f"thing-{number}-of-{tenant}" for number in numbers)

    def _tenants(self) -> list[str]:
        return list(dict.fromkeys((CELL, DEFAULT_TENANT, *self._replay.teams.tenants)))

    def _part(self) -> random.Random:
        return random.Random(self._rng.getrandbits(64))


def _is_disliked(message: Message) -> bool:
    return message.seq % DISLIKED_EVERY == 0
