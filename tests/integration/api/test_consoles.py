"""Tests consoles through real replicas and agents: access, data, and the ways they end."""

from __future__ import annotations

import asyncio
import struct
from collections import Counter

import pytest
from msgspec.structs import replace

from controlplane.services.schemas.audit_views import AuditList
from shared.messages.consoles import ConsoleClose
from tests.contract.vnc_client import VncClient
from tests.integration.console_client import console, ticket_for
from tests.integration.replica_api import Refused
from tests.integration.world import World
from tests.worlds.integration.consoles import a_guest
from tests.worlds.integration.two_replicas import follower

pytestmark = pytest.mark.etcd

USES = 100
# As RFC 6455's registry has it.
SERVICE_RESTART = 1012
STOP_LIMIT_S = 20


async def test_console_input_reaches_the_guest_and_its_output_comes_back(world: World) -> None:
    async with a_guest(world):
        async with console(world.cell, await ticket_for(world.api, "web")) as terminal:
            await terminal.hear(b"count ")
            await terminal.write(b"hello, guest\r")
            await terminal.hear(b"hello, guest\r\n")
        records = await world.api.get(AuditList, "/audit-records", action="vm.console_serial")
        assert [(each.by, each.object) for each in records.items] == [
            ("admin", (await world.api.vm("web")).id)
        ]


async def test_a_screen_is_seen_over_vnc_and_as_a_picture(world: World) -> None:
    async with a_guest(world):
        async with console(world.cell, await ticket_for(world.api, "web", "vnc")) as viewer:
            client = VncClient(viewer.read, viewer.write)
            screen = await client.greet()
            assert len(await client.pixels(400, 200)) == 400 * 200 * 4
        answer = await world.api.send("GET", "/api/v1/vms/web/screenshot")
        assert (answer.status_code, answer.headers["content-type"]) == (200, "image/png")
        assert struct.unpack(">II", answer.content[16:24]) == (screen.width, screen.height)


async def test_a_ticket_lets_one_in_of_a_hundred(world: World) -> None:
    async with a_guest(world):
        ticket = await ticket_for(world.api, "web")
        got_in = asyncio.Event()

        async def use() -> int:
            async with console(world.cell, ticket) as terminal:
                if not await terminal.read():
                    return await terminal.closed()
                got_in.set()
                return 0

        codes = Counter(await asyncio.gather(*(use() for _ in range(USES))))
        assert got_in.is_set()
        assert codes == {0: 1, ConsoleClose.REFUSED: USES - 1}


async def test_pages_of_other_origins_get_no_console(world: World) -> None:
    async with a_guest(world):
        ticket = await ticket_for(world.api, "web")
        async with console(world.cell, ticket, "https://elsewhere.example") as terminal:
            assert await terminal.closed() == ConsoleClose.WRONG_ORIGIN
        async with console(world.cell, ticket, world.replica.api_url) as terminal:
            await terminal.hear(b"count ")


async def test_a_replica_that_does_not_lead_has_consoles_too(world: World) -> None:
    async with (
        follower(world) as (second, api),
        a_guest(world, world.replica.agents_address, second.agents_address),
    ):
        ticket = await ticket_for(api, "web")
        assert ticket.url.startswith(second.api_url.replace("https", "wss"))
        async with console(world.cell, ticket) as terminal:
            await terminal.hear(b"count ")
            await terminal.write(b"from afar\r")
            await terminal.hear(b"from afar")
        # Behind a virtual IP the WebSocket may reach another replica than the request did.
        other = (await ticket_for(world.api, "web")).url
        elsewhere = replace(await ticket_for(api, "web"), url=other)
        async with console(world.cell, elsewhere) as terminal:
            await terminal.hear(b"count ")
        for used in (elsewhere, replace(elsewhere, url=ticket.url)):
            async with console(world.cell, used) as terminal:
                assert await terminal.closed() == ConsoleClose.REFUSED


async def test_consoles_end_with_the_guest_and_with_whoever_comes_next(world: World) -> None:
    async with a_guest(world):
        async with (
            console(world.cell, await ticket_for(world.api, "web")) as first,
            console(world.cell, await ticket_for(world.api, "web", "vnc")) as viewer,
        ):
            await first.hear(b"count ")
            await VncClient(viewer.read, viewer.write).greet()
            async with console(world.cell, await ticket_for(world.api, "web")) as second:
                await second.hear(b"count ")
                assert await first.closed() == ConsoleClose.TAKEN_OVER
                unused = await ticket_for(world.api, "web")
                await world.api.done(await world.api.act("web", "stop"))
                assert await second.closed() == ConsoleClose.GUEST_ENDED
                assert await viewer.closed() == ConsoleClose.GUEST_ENDED
        async with console(world.cell, unused) as terminal:
            assert await terminal.closed() == ConsoleClose.GUEST_ENDED
        with pytest.raises(Refused, match="is not running"):
            await ticket_for(world.api, "web")


async def test_a_replica_that_stops_says_so_and_does_not_wait_for_consoles(world: World) -> None:
    async with a_guest(world):
        async with console(world.cell, await ticket_for(world.api, "web")) as terminal:
            await terminal.hear(b"count ")
            world.replica.process.terminate()
            assert await terminal.closed() == SERVICE_RESTART
        assert await asyncio.to_thread(world.replica.process.wait, STOP_LIMIT_S) == 0
        world.replica.start()
