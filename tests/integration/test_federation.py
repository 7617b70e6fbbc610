"""Tests a federation of real cells over real TLS, with links that fail and a hub that dies."""

from __future__ import annotations

import asyncio
import hashlib
import re
import statistics
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import pytest

import sdk
from controlplane.cli.terraform.cluster import Cluster
from controlplane.services.schemas.cluster_views import ClusterView
from shared.messages.consoles import ConsoleClose
from shared.text.units import KIB, MIB
from tests.integration.console_client import console, ticket_for
from tests.integration.replica_api import BASE, WAIT_LIMIT_S, Api, Lost, new_vm, until
from tests.integration.replica_process import ReplicaProcess
from tests.worlds.integration.federation import Lab, done, has_status, is_current, timed
from tests.worlds.integration.restore import another_etcd, novacron, restore
from tests.worlds.integration.tcp_relay import TcpRelay
from tests.worlds.integration.two_replicas import follower

pytestmark = pytest.mark.etcd

# The promised 2 s, and some for a busy machine.
LIMIT_S = 2.5


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    async with AsyncExitStack() as stack:
        yield Lab(stack)


async def start(lab: Lab, *members: str, has_short_lease: bool = False) -> str:
    """Join members to Berlin, and return the API key of ada, an operator in all cells."""
    await lab.start("berlin", has_short_lease=has_short_lease)
    for name in members:
        await lab.start(name)
        await lab.join(name)
    token = await lab.user("ada", "*")
    for name in members:
        await has_status(await lab.client(token, name), "/vms", 200)
    return token


async def upload(api: Api, size_mib: int) -> None:
    digest = hashlib.sha256()

    async def pieces() -> AsyncIterator[bytes]:
        for number in range(size_mib):
            digest.update(piece := bytes([number % 255 + 1]) * MIB)
            yield piece

    await api.write("POST", "/images", {"name": "disk"})
    await api.done(await api.upload("disk", pieces()))
    assert (await api.image("disk")).sha256 == digest.hexdigest()


async def test_a_user_works_in_other_cells_through_the_hub(lab: Lab) -> None:
    token = await start(lab, "rome", "oslo")
    hub, rome, oslo = [await lab.client(token, cell) for cell in ("", "rome", "oslo")]

    async with rome.stream(f"{BASE}/events", "text/event-stream") as stream:
        # Without a cell: the ids of the operation and the VM find theirs.
        created = await hub.done(await rome.create("web"))
        assert (await hub.vm(created.target)).name == "web"
        assert (await hub.vms(), await oslo.vms()) == ((), ())
        lines = stream.aiter_lines()
        while "vm.created" not in await anext(lines):
            pass
        await upload(oslo, 4)
        with sdk.Client(
            lab.hub.replica.api_url, token, ca=lab.hub.cell.files.ca_file, cell="rome"
        ) as client:
            assert (await asyncio.to_thread(client.vms.get, "web")).id == created.target
            provider = await asyncio.to_thread(Cluster, client.transport)
            assert provider.id == lab.cells["rome"].cell.cell

        lab.links["oslo"].stall()
        hanging = asyncio.create_task(timed(oslo, "GET", "/vms"))
        assert len(await rome.vms()) == 1
        assert not hanging.done()
        answer, took_s = await hanging
        assert (answer.json()["code"], took_s < LIMIT_S) == ("cell_unreachable", True)
        lab.links["oslo"].restore()
        await has_status(oslo, "/vms", 200)

        ticket = await ticket_for(rome, "web")
        assert ticket.url.startswith(lab.hub.replica.api_url.replace("https", "wss"))
        async with console(lab.hub.cell, ticket) as terminal:
            await terminal.write(b"hello, Rome\r")
            await terminal.hear(b"hello, Rome\r\n")
            # Rome never learns of an API key, so only the hub can end these.
            (key,) = (await done(hub, "GET", "/api-keys"))["items"]
            await done(lab.hub.api, "DELETE", f"/api-keys/{key['id']}")
            async with asyncio.timeout(5):
                assert await terminal.closed() == ConsoleClose.ACCESS_ENDED
                async for _ in lines:
                    pass


def peak_mib(replica: ReplicaProcess) -> float:
    status = Path(f"/proc/{replica.process.pid}/status").read_text()
    return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) * KIB / MIB


@pytest.mark.long
async def test_links_that_are_cut_slow_or_silent(lab: Lab) -> None:
    token = await start(lab, "rome", "oslo")
    rome, oslo = await lab.client(token, "rome"), await lab.client(token, "oslo")
    link = lab.links["rome"]
    Path(f"/proc/{lab.hub.replica.process.pid}/clear_refs").write_text("5")  # noqa: ASYNC240
    before_mib = peak_mib(lab.hub.replica)
    await upload(rome, 256)
    grown_mib = peak_mib(lab.hub.replica) - before_mib
    assert grown_mib < 32

    link.delay_s = 0.15
    await rome.done(await rome.create("slow"))
    link.cut()
    await has_status(rome, "/vms", 503)
    assert (await rome.send("POST", f"{BASE}/vms", new_vm("cut"))).json()["code"] == (
        "cell_unreachable"
    )
    link.restore()
    await has_status(rome, "/vms", 200)

    await asyncio.gather(*(rome.vms() for _ in range(8)))
    link.stall(only_responses=True)
    answer, unknown_s = await timed(rome, "POST", "/vms", new_vm("lost"))
    assert (answer.json()["code"], unknown_s < LIMIT_S) == ("outcome_unknown", True)
    link.restore()
    await has_status(rome, "/vms/lost", 200)
    assert {vm.name for vm in await rome.vms()} == {"slow", "lost"}

    async def median_s() -> float:
        return statistics.median([(await timed(oslo, "GET", "/vms"))[1] for _ in range(40)])

    alone_s = await median_s()
    await asyncio.gather(*(rome.vms() for _ in range(16)))
    lab.cells["rome"].replica.stop()
    hanging = asyncio.gather(*(timed(rome, "GET", "/vms") for _ in range(16)))
    beside_s = await median_s()
    answers = await hanging
    slowest_s = max(took_s for _, took_s in answers)
    assert {answer.json()["code"] for answer, _ in answers} == {"cell_unreachable"}
    assert slowest_s < LIMIT_S
    assert beside_s < 3 * alone_s + 0.01
    lab.cells["rome"].replica.resume()
    await has_status(rome, "/vms", 200)
    print(f"{grown_mib=:.1f} {unknown_s=:.2f} {slowest_s=:.2f} {alone_s=:.4f} {beside_s=:.4f}")


class Hub:
    """The hub's two replicas; the first is the leader."""

    def __init__(self, lab: Lab, second: ReplicaProcess, link: TcpRelay) -> None:
        self._lab, self._link = lab, link
        self._replicas = [lab.hub.replica, second]

    async def api(self, token: str = "", cell: str = "") -> Api:
        url = self._replicas[0].api_url
        return await self._lab.client(token or self._lab.hub.cell.token, cell, url)

    async def killed_at(self, step: tuple[str, bool], action: Callable[[], Awaitable[Any]]) -> None:
        """Begin an action, and kill the leader when a request or its response is on the way."""
        leader = await until(self._leader, "a leader")
        self._replicas.sort(key=lambda replica: replica.name != leader)
        reached = self._link.drop(step[0].encode(), its_response=step[1])
        acting = asyncio.ensure_future(action())
        with suppress(TimeoutError):
            await asyncio.wait_for(reached.wait(), WAIT_LIMIT_S)
        assert reached.is_set(), (step, (await acting).text)
        self._replicas[0].kill()
        with suppress(Lost):
            await acting
        self._link.restore()
        self._replicas.reverse()
        survivor = self._replicas[0]

        async def leads() -> bool:
            return await self._leader() == survivor.name

        await until(leads, "a new leader")
        await asyncio.to_thread(self._replicas[1].restart)

    async def send(self, method: str, path: str, body: Any, key: str, *login: str) -> Any:
        """Send a write with an idempotency key until it is answered for good."""

        async def answered() -> Any:
            answer = await self._once(method, path, body, key, *login)
            return None if answer.is_server_error else answer

        answer = await until(answered, f"an answer to {method} {path}")
        assert answer.is_success, answer.text
        return answer.json()

    async def despite_kill(self, step: tuple[str, bool], *request: Any) -> Any:
        await self.killed_at(step, lambda: self._once(*request))
        return await self.send(*request)

    async def _leader(self) -> str:
        leader = (await (await self.api()).get(ClusterView, "/cluster")).leader
        return "" if leader is None else leader.replica

    async def _once(self, method: str, path: str, body: Any, key: str, *login: str) -> Any:
        headers, api = {b"Idempotency-Key": key.encode()}, await self.api(*login)
        path, _, query = path.partition("?")
        return await api.send(method, BASE + path, body, headers=headers, **dict(parse_qsl(query)))


def steps(*paths: str) -> list[tuple[str, bool]]:
    return [(f"POST {BASE}{path}", is_response) for path in paths for is_response in (False, True)]


async def two_replicas(lab: Lab) -> Hub:
    await lab.start("berlin", has_short_lease=True)
    second, _ = await lab.stack.enter_async_context(follower(lab.hub))
    await lab.start("rome")
    return Hub(lab, second, await lab.link("rome", is_readable=True))


@pytest.mark.long
async def test_the_hubs_leader_dies_in_each_step_of_joining_and_leaving(lab: Lab) -> None:
    hub, rome = await two_replicas(lab), lab.cells["rome"].api
    joins = steps("/federation/offer", "/federation/actions/join", "/federation/directory")
    leaves = steps("/federation/actions/release")

    for number, step in enumerate(joins):
        await hub.despite_kill(step, "POST", "/cells", await lab.joining("rome"), f"join-{number}")
        await is_current(await hub.api(), "rome")
        assert (await done(rome, "GET", "/federation/membership"))["hub_name"] == "berlin"

        leaving = ("DELETE", "/cells/rome", None, f"leave-{number}")
        if number < len(leaves):
            await hub.killed_at(leaves[number], lambda it=leaving: hub.send(*it))
        else:
            await hub.send(*leaving)
        await has_status(await hub.api(), "/cells/rome", 404)
        await has_status(rome, "/federation/membership", 409)


@pytest.mark.long
async def test_the_hubs_leader_dies_in_each_step_of_creating(lab: Lab) -> None:
    hub = await two_replicas(lab)
    await hub.send("POST", "/cells", await lab.joining("rome") | {"labels": {"in": "it"}}, "join")
    await lab.start("oslo")
    await lab.join("oslo")
    await done(lab.hub.api, "PATCH", "/cells/oslo", {"labels": {"in": "it"}})
    await done(lab.hub.api, "PATCH", "/tenants/default", {"cells": ["rome", "oslo"]})
    token = await lab.user("ada", "*")
    for name in ("rome", "oslo"):
        await has_status(await hub.api(token, name), "/vms", 200)
    # So Rome has more room, and is chosen.
    await lab.cells["oslo"].api.done(
        await lab.cells["oslo"].api.create("big", vcpus=12, memory_mib=8192)
    )

    ways = [("/vms", "rome", step) for step in steps("/vms ")]
    ways += [
        ("/federation/vms?cell_label=in=it", "*", step) for step in steps("/capacity/fit", "/vms ")
    ]
    for number, (path, cell, step) in enumerate(ways):
        name = f"web-{number}"
        await hub.despite_kill(step, "POST", path, new_vm(name), name, token, cell)

    names = [vm.name for cell in ("rome", "oslo") for vm in await lab.cells[cell].api.vms()]
    assert sorted(names) == ["big", *(f"web-{n}" for n in range(6))]
    assert await (await hub.api()).vms() == ()


@pytest.mark.long
async def test_a_restored_hub_reaches_its_cells_and_revives_no_right(
    lab: Lab, tmp_path: Path
) -> None:
    ada = await lab.client(await start(lab, "rome", has_short_lease=True), "rome")
    bob = await lab.client(await lab.user("bob", "rome"), "rome")
    await has_status(bob, "/vms", 200)
    hub, backup = lab.hub, tmp_path / "hub.backup"
    assert (await novacron(hub, "cluster", "backup", str(backup))).code == 0
    await done(hub.api, "POST", "/users/bob/actions/revoke", {"cell": "rome"})
    await ada.done(await ada.create("web"))
    await is_current(hub.api, "rome")

    assert await asyncio.to_thread(hub.replica.terminate) == 0
    await lab.stack.enter_async_context(another_etcd(hub))
    # As if its audit log were lost, from which a restore repeats revocations.
    assert (await restore(hub, backup, "--yes", "--undo-revocations")).code == 0
    await asyncio.to_thread(hub.replica.restart)

    async def withholds() -> bool:
        assert (await bob.send("GET", f"{BASE}/vms")).is_error
        return (await done(hub.api, "GET", "/cells/rome"))["withheld"] == ["bob"]

    await until(withholds, "Rome's report of the revoked role")
    assert (await bob.send("GET", f"{BASE}/vms")).status_code == 403
    await ada.done(await ada.create("later"))
    assert {vm.name for vm in await ada.vms()} == {"web", "later"}
