"""Tests how the agent starts, asks and ends helpers, with ports that the test answers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from agent.browse.helper import DOWNLOADS_MAX, FIRST_REQUEST_S, REQUESTS_MAX, SILENCE_LIMIT_S
from agent.browse.orders import BrowseOrders
from agent.guest.console_streams import IDLE_TIMEOUT_S
from shared.backup_files import frames
from shared.errors import Disconnected, HypervisorError, NotFound, StateConflict, Unavailable
from shared.messages.browse_orders import IDLE_LIMIT_S, AskHelper, EndHelper, HelperState, RunHelper
from shared.messages.consoles import ConsoleData
from shared.messages.queries import Query, QueryKind
from shared.messages.vault import Stage, VaultPlace
from shared.runtime.codec import pack, unpack

pytestmark = pytest.mark.virtual_clock

DATA, END = frames.frame(frames.DATA, b"data"), frames.json_frame(frames.END, {})
IO_ERROR = frames.json_frame(frames.END, {"code": frames.IO_ERROR})
BUSY = frames.json_frame(frames.END, {"code": frames.BUSY})
TOKENS = {"root": "a", "data": "b"}
# Two relays open, and the guest starts; each takes a second, and as long to end.
START_S = 3


class Port:
    """Its guest answers a request with the request itself, and a cancellation as it is told."""

    def __init__(self, node: Node) -> None:
        self.node, self.output = node, asyncio.Queue[bytes]()
        self.output.put_nowait(node.greeting)
        self.read = self.output.get

    async def write(self, data: bytes) -> None:
        if data != frames.CANCEL:
            self.output.put_nowait(data[:-1].removeprefix(b"close"))
        else:
            asyncio.get_running_loop().call_later(
                0.5, self.output.put_nowait, self.node.after_cancel
            )


class Replica:
    """The stream of one request. It breaks at the message ``breaks_at``; the hello is the first."""

    def __init__(self, breaks_at: int = 0, *, is_silent: bool = False) -> None:
        self.breaks_at, self.is_silent = breaks_at, is_silent
        self.data, self.is_closed = b"", False

    async def send(self, message: Any) -> None:
        self.breaks_at -= 1
        if not self.breaks_at:
            raise Disconnected("gone")
        self.data += getattr(message, "data", b"")

    async def receive(self) -> ConsoleData:
        await asyncio.sleep(10**6 if self.is_silent else 1)
        if self.data.endswith((END, IO_ERROR, BUSY)):
            raise Disconnected("done")
        return ConsoleData(data=b"")

    async def close(self) -> None:
        self.is_closed = True


class Node:
    """Implements ``FileHelpers`` and ``VaultExports``; ``errors`` are raised, by method."""

    def __init__(self, **errors: Exception) -> None:
        self.errors, self.greeting, self.after_cancel, self.relay_fault = errors, END, END, ""
        self.relays: set[str] = set()
        self.slots: list[int] = []
        self.replicas: list[Replica] = []
        self.orders = BrowseOrders(self, self, self.dial)

    async def _step(self, name: str) -> None:
        await asyncio.sleep(1)
        if name in self.errors:
            raise self.errors[name]

    async def open(self, name: str, vault: VaultPlace, token: str) -> str:
        self.relays.add(name)
        await self._step("open")
        return name

    async def close(self, name: str) -> None:
        await self._step("close")
        self.relays.discard(name)

    def fault(self, name: str) -> str:
        return self.relay_fault

    @asynccontextmanager
    async def running(self, slot: int, disks: Any) -> AsyncIterator[list[Port]]:
        await self._step("running")
        self.slots.append(slot)
        try:
            yield [Port(self) for _ in range(frames.PORTS)]
        finally:
            await asyncio.sleep(1)
            self.slots.remove(slot)

    async def dial(self, address: str) -> Replica:
        if not address:
            raise Disconnected("refused")
        return self.replicas[int(address)]

    async def order(self, order: Any) -> HelperState:
        query = Query(id="q", kind=QueryKind.BROWSE, vm_id="", domain_name="", payload=pack(order))
        return unpack(await self.orders.answer(query), HelperState)

    async def run(self, after_s: float = 0, work: str = "op", **tokens: str) -> HelperState:
        await asyncio.sleep(after_s)
        vault = VaultPlace(name="v", address="v:1")
        return await self.order(RunHelper(work=work, disks=(*TOKENS,), vault=vault, tokens=tokens))

    async def start(self, work: str = "op") -> Node:
        assert (await self.run(0, work, **TOKENS)).stage is Stage.WAITING
        await asyncio.sleep(START_S + 0.1)
        return self

    async def ask(self, answer: bytes, replica: Replica | None, is_download: bool = False) -> Any:
        address = str(len(self.replicas)) if replica else ""
        self.replicas += [replica] if replica else []
        fields: Any = {"request": answer, "is_download": is_download, "address": address}
        await self.order(AskHelper(work="op", token="t", **fields))
        return replica

    async def end(self, work: str = "op", *, if_idle: bool = False) -> Stage:
        return (await self.order(EndHelper(work=work, disks=2, if_idle=if_idle))).stage

    def is_clean(self) -> bool:
        return not self.relays and not self.slots and all(it.is_closed for it in self.replicas)


async def test_helper_ends_five_minutes_after_its_last_request() -> None:
    node = await Node().start()
    await asyncio.sleep(IDLE_LIMIT_S - 5)
    replica = await node.ask(DATA + END, Replica())
    assert (await node.run(IDLE_LIMIT_S - 5)).stage is Stage.WORKING
    assert replica.data == DATA + END
    assert (await node.run(10, **TOKENS)).stage is Stage.DONE
    assert node.is_clean()
    with pytest.raises(NotFound):
        await node.ask(END, None)


async def test_only_an_idle_helper_makes_way() -> None:
    node = await Node().start()
    assert await node.end(if_idle=True) is Stage.WORKING, "its first request is on the way"
    replica = await node.ask(DATA, Replica())
    await asyncio.sleep(FIRST_REQUEST_S)
    assert await node.end(if_idle=True) is Stage.WORKING
    replica.data = END
    await asyncio.sleep(2)
    assert await node.end(if_idle=True) is Stage.DONE


@pytest.mark.parametrize(
    ("answer", "replica"),
    [
        (DATA + END, {}),
        (END, None),
        (END, {"breaks_at": 1}),
        (DATA + END, {"breaks_at": 2}),
        (DATA, {"breaks_at": 2}),
        (DATA, {"is_silent": True}),
    ],
    ids=["complete", "not dialled", "no hello", "gone at the end", "gone before", "silent"],
)
async def test_port_is_free_and_drained_after_each_outcome(answer: bytes, replica: Any) -> None:
    node = await Node().start()
    node.after_cancel = DATA + END
    for _ in range(frames.PORTS):
        await node.ask(answer, None if replica is None else Replica(**replica))
    await asyncio.sleep(IDLE_TIMEOUT_S + 1)
    later = [await node.ask(END, Replica()) for _ in range(frames.PORTS)]
    await asyncio.sleep(0.5)
    assert [it.data for it in later] == [END] * frames.PORTS
    assert await node.end() is Stage.DONE
    assert node.is_clean()


@pytest.mark.parametrize(
    ("answer", "breaks_at", "detail"),
    [
        (b"close", 0, "has crashed"),
        (b"Kernel panic", 0, "has crashed"),
        (END + DATA, 0, "has crashed"),
        (frames.frame(frames.END, b"{"), 0, "has crashed"),
        (frames.json_frame(frames.END, {"code": 1}), 0, "has crashed"),
        (DATA, 0, "was silent"),
        (DATA, 2, "ignored a cancellation"),
        (IO_ERROR, 0, "could not read the backup"),
    ],
)
async def test_broken_helper_is_ended(answer: bytes, breaks_at: int, detail: str) -> None:
    node = await Node().start()
    node.after_cancel = DATA
    await node.ask(answer, Replica(breaks_at))
    state = await node.run(SILENCE_LIMIT_S + 5)
    assert state.stage is Stage.FAILED
    assert detail in state.problem.detail
    assert node.is_clean()


@pytest.mark.parametrize(
    ("errors", "detail"),
    [
        ({"open": Unavailable("no relay")}, "no relay"),
        ({"running": HypervisorError("no memory")}, "no memory"),
        ({"running": KeyError("/a/path")}, "the helper has failed: see its agent's log"),
        ({}, r"no\x1b disk"),
    ],
)
async def test_failed_start_has_a_reason(errors: dict[str, Exception], detail: str) -> None:
    node = Node(**errors)
    node.greeting = frames.json_frame(frames.END, {"code": "unreadable", "detail": "no\x1b disk"})
    state = await (await node.start()).run(5)
    assert (state.stage, state.problem.detail, node.is_clean()) == (Stage.FAILED, detail, True)


@pytest.mark.parametrize("after_s", [0, 0.5, 2.5, 4, *(IDLE_LIMIT_S + n + 0.5 for n in (3, 4, 5))])
async def test_end_leaves_nothing_while_a_helper_starts_or_ends(after_s: float) -> None:
    node = Node()
    await node.run(**TOKENS)
    await asyncio.sleep(after_s)
    first = asyncio.create_task(node.end())
    await asyncio.sleep(0.1)
    await node.orders.close()
    assert (await first, node.is_clean()) == (Stage.DONE, True)


async def test_requests_are_limited_and_downloads_leave_a_port_for_listings() -> None:
    node = await Node().start()
    for _ in range(DOWNLOADS_MAX):
        await node.ask(DATA, Replica(), is_download=True)
    refused = await node.ask(END, Replica(), is_download=True)
    await asyncio.sleep(0.5)
    assert (refused.data, refused.is_closed) == (BUSY, False), "the replica ends the stream"
    await asyncio.sleep(1)
    listings = [await node.ask(END, Replica()) for _ in range(REQUESTS_MAX - DOWNLOADS_MAX)]
    with pytest.raises(StateConflict, match="requests"):
        await node.ask(END, None)
    await asyncio.sleep(REQUESTS_MAX)
    assert {it.data for it in listings} == {END}
    assert (await node.end(), node.is_clean()) == (Stage.DONE, True)


async def test_helpers_have_slots_and_relays_of_their_own_and_end_with_the_agent() -> None:
    node = await (await Node().start("first")).start("second")
    await node.end("first")
    await node.start("third")
    assert (node.slots, len(node.relays)) == ([1, 0], 4)
    await node.orders.close()
    assert node.is_clean()


async def test_next_agent_starts_no_helper_again_and_closes_its_relays() -> None:
    before, node = await Node().start(), Node()
    node.relays = set(before.relays)
    assert (await node.run()).stage is Stage.FAILED
    assert (await node.end(), node.is_clean()) == (Stage.DONE, True)
    await before.end()


async def test_idle_helper_ends_once_its_relay_has_failed() -> None:
    node = await Node().start()
    node.relay_fault = "the vault has gone"
    assert (await node.run(FIRST_REQUEST_S)).stage is Stage.DONE


async def test_a_failure_does_not_pass_the_vaults_address_on() -> None:
    node = Node()
    node.greeting = IO_ERROR
    node.relay_fault = "192.0.2.5:8446 refuses the connection"
    await node.start()
    problem = (await node.run(5)).problem
    assert problem is not None
    assert problem.detail == "the helper could not read the backup from its vault"
