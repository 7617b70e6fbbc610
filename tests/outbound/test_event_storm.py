"""The leader, a follower, a receiver and nats-server are killed amid a storm of events."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from controlplane.services.schemas.cluster_views import ClusterView
from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.replica_api import BASE, Api, Lost, until
from tests.integration.replica_process import Cell, ReplicaProcess, Settings, free_ports
from tests.integration.world import SHORT_LEASE
from tests.outbound.sink_servers import PASSWORD, USER, Nats
from tests.outbound.webhook_api import (
    VM_EVENTS,
    allow,
    are_in_order,
    create_webhook,
    events_in,
    present_revision,
    vm_events,
)
from tests.outbound.webhook_receiver import TAKEN, Receiver, ReceiverProcess, Request

pytestmark = pytest.mark.etcd

VMS = 8
STREAM = "storm"
# So many messages arrive between two faults.
BETWEEN_FAULTS = 60


class Replicas:
    """Three replicas; ``apis`` has the clients of those that run."""

    def __init__(self) -> None:
        self.processes: dict[str, ReplicaProcess] = {}
        self.apis: dict[str, Api] = {}

    @property
    def api(self) -> Api:
        return next(iter(self.apis.values()))

    async def leader(self) -> str:
        async def look() -> str | None:
            leader = (await self.api.get(ClusterView, "/cluster")).leader
            return leader.replica if leader is not None and leader.replica in self.apis else None

        return await until(look, "a leader that runs")

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        del self.apis[name]


@contextlib.asynccontextmanager
async def three_replicas(settings: Settings) -> AsyncIterator[Replicas]:
    async with contextlib.AsyncExitStack() as stack:
        etcd = await stack.enter_async_context(EtcdCluster())
        cell, replicas = stack.enter_context(Cell(etcd.endpoints)), Replicas()
        for name in ("r1", "r2", "r3"):
            process = replicas.processes[name] = ReplicaProcess(cell, name, settings)
            stack.push(process)
            process.start()
            api = Api(process.api_url, cell, cell.token)
            replicas.apis[name] = await stack.enter_async_context(api)
        for process in replicas.processes.values():
            process.wait_until_serving()
        yield replicas


async def has_changed(api: Api, name: str, label: str) -> bool:
    return (await api.send("PATCH", f"{BASE}/vms/{name}", {"labels": {"n": label}})).is_success


async def change_vm(replicas: Replicas, name: str, calm: asyncio.Event) -> None:
    """Make events until it is calm, through each replica in turn; some requests fail."""
    for number in itertools.count():
        if calm.is_set():
            return
        api = list(replicas.apis.values())[number % len(replicas.apis)]
        with contextlib.suppress(Lost):
            await has_changed(api, name, str(number))


async def more_arrive(receiver: ReceiverProcess) -> None:
    wanted = receiver.count() + BETWEEN_FAULTS

    async def look() -> bool:
        return receiver.count() >= wanted

    await until(look, "further messages")


async def stream_grows(nats: Nats) -> None:
    async with nats.streams() as streams:

        async def messages() -> int:
            return sum(each.state.messages for each in await streams.streams_info())

        async def has_grown() -> bool:
            return await messages() > before

        before = await messages()
        await until(has_grown, "a further message in the stream")


async def kill_leader_before_an_answer(replicas: Replicas, witness: Receiver) -> Request:
    """Return a message that has arrived, and whose sender never learns of it."""
    leader, unanswered = await replicas.leader(), asyncio.Future[Request]()

    def kill(request: Request) -> bytes:
        witness.reply = TAKEN
        replicas.kill(leader)
        unanswered.set_result(request)
        return TAKEN

    witness.reply = kill
    return await asyncio.wait_for(unanswered, 60)


async def kill_in_turn(
    replicas: Replicas, mortal: ReceiverProcess, witness: Receiver, nats: Nats
) -> Request:
    """Kill one after the other while events flow; return the leader's last message."""
    await more_arrive(mortal)
    await stream_grows(nats)
    mortal.kill()
    unanswered = await kill_leader_before_an_answer(replicas, witness)
    await asyncio.to_thread(mortal.start)
    await more_arrive(mortal)
    await stream_grows(nats)
    nats.kill()
    leader = await replicas.leader()
    replicas.kill(next(name for name in replicas.apis if name != leader))
    await more_arrive(mortal)
    mortal.kill()
    await asyncio.gather(asyncio.to_thread(mortal.start), asyncio.to_thread(nats.start))
    await more_arrive(mortal)
    return unanswered


async def subscribe(api: Api, mortal: ReceiverProcess, witness: Receiver, nats: Nats) -> None:
    await allow(api, mortal.origin, witness.origin)
    await create_webhook(api, "mortal", f"http://{mortal.origin}/")
    await create_webhook(api, "witness", f"http://{witness.origin}/")
    sink = {"name": "bus", "url": nats.url, "kinds": [VM_EVENTS], "stream": STREAM}
    made = await api.send(
        "POST", f"{BASE}/event-sinks", sink | {"user": USER, "password": PASSWORD}
    )
    assert made.status_code == 201, made.text


async def test_all_events_arrive_although_replicas_and_receivers_are_killed(tmp_path: Path) -> None:
    async with contextlib.AsyncExitStack() as stack:
        nats = stack.enter_context(Nats(tmp_path / "nats"))
        mortal = stack.enter_context(ReceiverProcess(free_ports(1)[0], tmp_path / "taken", 0.01))
        witness = await stack.enter_async_context(Receiver().listening())
        settings = {**SHORT_LEASE, "alerts": {"allow_http": True, "hosts": [nats.origin]}}
        replicas = await stack.enter_async_context(three_replicas(settings))
        await subscribe(replicas.api, mortal, witness, nats)
        since, calm = await present_revision(replicas.api), asyncio.Event()
        async with asyncio.TaskGroup() as storm:
            for number in range(VMS):
                await replicas.api.create(f"vm-{number}", power="stopped")
                storm.create_task(change_vm(replicas, f"vm-{number}", calm))
            unanswered = await kill_in_turn(replicas, mortal, witness, nats)
            calm.set()
        # Its answer comes after all earlier changes, also those without an answer.
        await until(lambda: has_changed(replicas.api, "vm-0", "last"), "a last change")
        events = await vm_events(replicas.api, since)

        async def all_have_arrived() -> bool:
            return events_in(witness.taken) == events and events_in(mortal.taken()) == events

        async def stream_is_complete() -> bool:
            return len(await nats.events(STREAM)) >= len(events)

        await until(all_have_arrived, "all events at both receivers")
        await until(stream_is_complete, "all events in the stream")
        assert await nats.events(STREAM) == list(events.values())
    for taken in (witness.taken, mortal.taken()):
        assert len({(each.id, each.body) for each in taken}) == len(events)
        assert len({each.id for each in taken}) == len(events)
    assert [each.id for each in witness.taken].count(unanswered.id) >= 2
    assert are_in_order(witness.taken)
