"""Tests the agent's side of consoles: it opens them, connects to the replica, and never blocks."""

from __future__ import annotations

import asyncio

import pytest

from agent.simulated.guest_agents import SimulatedGuestAgents
from shared.messages.consoles import (
    ConsoleData,
    ConsoleHello,
    ConsoleKind,
    ConsoleOrder,
    ConsoleOver,
)
from shared.messages.protocol import VmReport
from shared.messages.queries import Answer, Query, QueryKind
from shared.parts.guests import GuestAnswer, GuestFacts
from shared.runtime.codec import pack, unpack
from tests.sim.virtual_loop import run_virtual
from tests.worlds.agent.pipes import PipeEnd
from tests.worlds.agent.session_session import VM, Site, site
from tests.worlds.core.world import desired

pytestmark = pytest.mark.virtual_clock


def order(kind: ConsoleKind, token: str = "secret", generation: int = 1) -> Query:
    asked = ConsoleOrder(kind=kind, generation=generation, address="r2:8444", token=token)
    return Query(
        id=token, kind=QueryKind.CONSOLE_OPEN, vm_id=VM, domain_name=VM, payload=pack(asked)
    )


async def opened(it: Site, leader: PipeEnd, query: Query) -> PipeEnd:
    await leader.send(query)
    replica = await it.consoles.get()
    assert await replica.receive() == ConsoleHello(token=query.id)
    assert (await leader.expect(Answer)).problem is None
    return replica


async def all_of(replica: PipeEnd) -> tuple[bytes, ConsoleOver]:
    shown = b""
    while not isinstance(message := await replica.receive(), ConsoleOver):
        assert isinstance(message, ConsoleData)
        shown += message.data
    return shown, message


async def test_a_console_passes_both_ways_and_is_taken_over() -> None:
    async with site() as it:
        leader, _ = await it.welcome()
        await leader.send(desired())
        await leader.expect(VmReport)
        first = await opened(it, leader, order(ConsoleKind.SERIAL, "one"))
        await first.send(ConsoleData(data=b"typed\r"))
        await asyncio.sleep(5)
        second = await opened(it, leader, order(ConsoleKind.SERIAL, "two"))
        shown, over = await all_of(first)
        assert b"typed\r\n" in shown
        assert over.taken_over
        it.state.guest_powers_off(VM)
        assert not (await all_of(second))[1].taken_over


async def test_a_picture_comes_whole_and_then_the_end() -> None:
    async with site() as it:
        leader, _ = await it.welcome()
        await leader.send(desired())
        await leader.expect(VmReport)
        replica = await opened(it, leader, order(ConsoleKind.SCREENSHOT))
        picture, _ = await all_of(replica)
        assert picture.startswith(b"\x89PNG")


async def test_agent_answers_a_refused_console_query_without_dialling_a_replica() -> None:
    async with site() as it:
        leader, _ = await it.welcome()
        await leader.send(desired())
        await leader.expect(VmReport)
        for query in (
            order(ConsoleKind.SERIAL, generation=2),
            order(ConsoleKind.UNKNOWN),
        ):
            await leader.send(query)
            assert (await leader.expect(Answer)).problem is not None
        assert it.consoles.empty()


@pytest.mark.parametrize(
    ("has_domain", "is_named", "stays", "is_listed"),
    [
        (False, False, True, True),
        (False, True, False, False),
        (True, False, True, False),
        (True, True, True, False),
    ],
)
async def test_only_a_named_log_without_a_domain_is_deleted(
    has_domain: bool, is_named: bool, stays: bool, is_listed: bool
) -> None:
    async with site() as it:
        leader, _ = await it.welcome()
        await leader.send(desired())
        await leader.expect(VmReport)
        logs = it.state.storage.consoles
        logs["vm-2"] = logs[VM]
        name = VM if has_domain else "vm-2"
        payload = pack((name,) if is_named else ())
        query = Query(id="1", kind=QueryKind.STRAY_LOGS, vm_id="", domain_name="", payload=payload)
        await leader.send(query)
        listed = unpack((await leader.expect(Answer)).data, tuple[str, ...])
        assert (name in logs, name in listed) == (stays, is_listed)


def test_a_guest_that_does_not_answer_holds_up_no_other_query(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def never(self: SimulatedGuestAgents, name: str, generation: int) -> GuestFacts:
        await asyncio.Event().wait()
        return GuestFacts()

    async def main() -> None:
        monkeypatch.setattr(SimulatedGuestAgents, "facts", never)
        async with site() as it:
            leader, _ = await it.welcome()
            await leader.send(desired())
            await leader.expect(VmReport)
            for number in range(10):
                ask = Query(id=str(number), kind=QueryKind.GUEST, vm_id=VM, domain_name=VM)
                await leader.send(ask)
            size = Query(id="size", kind=QueryKind.CONSOLE_SIZE, vm_id=VM, domain_name=VM)
            await leader.send(size)
            assert (await leader.expect(Answer)).query_id == "size"
            answer = unpack((await leader.expect(Answer)).data, GuestAnswer)
            assert answer.facts is None
            assert "timed out" in answer.silence

    run_virtual(main())
