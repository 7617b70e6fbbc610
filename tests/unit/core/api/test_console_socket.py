"""Tests controlplane.api.console_socket: who is admitted, and each reason to disconnect."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.api.console_socket import POLL_S, ConsoleLimits, ConsoleSocket
from controlplane.api.endpoint import ABORT
from controlplane.commands.identity.accounts import SetRole
from controlplane.commands.vm.vms import CreateVm, DeleteVm
from controlplane.services.console_tickets import ConsoleTickets
from controlplane.services.context import Permission, Principal, Scope
from controlplane.services.public_urls import AskedName
from controlplane.services.schemas.requests import NewConsole
from controlplane.services.vm.consoles import open_console
from shared.errors import NodeUnreachable
from shared.messages.consoles import ConsoleClose, ConsoleKind, ConsolePass
from shared.model import Vm
from shared.records.identity import Role
from tests.sim.virtual_loop import run_virtual
from tests.worlds.api.proxy import set_proxy
from tests.worlds.api.tenant_world import key_id_of, make_user, token_of
from tests.worlds.api.world import World
from tests.worlds.core.world import USER, spec

PATH = "/api/v1/console"
LIMITS = ConsoleLimits(of_one_vm=2, of_this_replica=3, idle_s=600.0, send_s=30.0)


class FakeLine:
    """A guest that repeats what is typed."""

    taken_over = False

    def __init__(self) -> None:
        self.said: asyncio.Queue[bytes] = asyncio.Queue()
        self.closed = False

    async def receive(self) -> bytes:
        return await self.said.get()

    async def send(self, data: bytes) -> None:
        self.said.put_nowait(data)

    async def stay_alive(self) -> None:
        await asyncio.Event().wait()

    def close(self) -> None:
        self.closed = True


class Client:
    """One WebSocket, from the ASGI application's point of view."""

    def __init__(
        self, socket: ConsoleSocket, *protocols: str, origin: str = "", host: str = "r1:8443"
    ) -> None:
        self.typed: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self.shown: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self.takes = asyncio.Event()
        self.takes.set()
        self.aborted = False
        self.typed.put_nowait({"type": "websocket.connect"})
        scope = {
            "type": "websocket",
            "subprotocols": list(protocols),
            "headers": [
                (b"host", host.encode()),
                *([(b"origin", origin.encode())] if origin else []),
            ],
            ABORT: self._abort,
        }
        self.served = asyncio.create_task(socket(scope, self.typed.get, self._send))

    def type(self, data: bytes) -> None:
        self.typed.put_nowait({"type": "websocket.receive", "bytes": data})

    async def code(self) -> int | None:
        """Return the code with which it is closed."""
        await self.served
        while (message := self.shown.get_nowait())["type"] != "websocket.close":
            continue
        return message.get("code")

    async def _send(self, message: Any) -> None:
        await self.takes.wait()
        self.shown.put_nowait(dict(message))

    def _abort(self) -> None:
        self.aborted = True


class Consoled:
    """A VM that runs on n1, and sockets to its console."""

    def __init__(self, *, lines: bool = True) -> None:
        self.world = World()
        self.node_id = self.world.join("n1")
        command = CreateVm(name="web-1", tenant="default", labels={}, spec=spec(), by=USER)
        self.vm_id = self.world.state.operations[self.world.apply(command)].record.target
        self.world.run(self.vm_id, self.node_id)
        self.lines: list[FakeLine] = []
        self.has_lines = lines
        consoles = replace(self.world.context.consoles, open=self.open)
        self.context = replace(self.world.context, consoles=consoles)
        self.socket = ConsoleSocket(self.context, LIMITS)
        (self.key_id,) = self.world.state.api_keys
        permissions = frozenset(Permission)
        self.admin = Principal("admin", permissions, Scope(), "req-1", self.key_id)

    async def open(self, vm: Vm, node_id: str, kind: ConsoleKind, generation: int) -> FakeLine:
        assert (vm.id, node_id, generation) == (self.vm_id, self.node_id, 1)
        if not self.has_lines:
            raise NodeUnreachable("n1 is not heard")
        self.lines.append(FakeLine())
        return self.lines[-1]

    async def ticket(self) -> str:
        view = await open_console(
            self.context, self.admin, "web-1", NewConsole(), AskedName(""), PATH
        )
        assert view.url == "wss://r1:8443" + PATH
        return view.ticket

    async def client(self, origin: str = "") -> Client:
        ticket = f"novacron.ticket.{await self.ticket()}"
        return Client(self.socket, "novacron.console", ticket, origin=origin)

    async def in_use(self) -> Client:
        client = await self.client()
        client.type(b"hello")
        await asyncio.sleep(0.1)
        assert client.shown.get_nowait()["subprotocol"] == "novacron.console"
        assert client.shown.get_nowait()["bytes"] == b"hello"
        return client


def test_client_without_the_console_protocol_is_not_admitted() -> None:
    async def scene() -> None:
        client = Client(Consoled().socket, "binary")
        assert await client.code() is None
        assert client.shown.empty()

    run_virtual(scene())


@pytest.mark.parametrize(
    ("protocols", "origin", "code"),
    [
        (("novacron.console",), "", ConsoleClose.REFUSED),
        (("novacron.console", "novacron.ticket.0"), "", ConsoleClose.REFUSED),
        (("novacron.console",), "https://elsewhere.example", ConsoleClose.WRONG_ORIGIN),
        (("novacron.console",), "null", ConsoleClose.WRONG_ORIGIN),
    ],
)
def test_client_without_a_valid_ticket_or_origin_is_refused_with_a_code(
    protocols: tuple[str, ...], origin: str, code: ConsoleClose
) -> None:
    async def scene() -> None:
        assert await Client(Consoled().socket, *protocols, origin=origin).code() == code

    run_virtual(scene())


@pytest.mark.parametrize(
    ("origin", "host", "is_open"),
    [
        ("https://console.example", "console.example", True),
        ("https://10.0.0.9:8443", "10.0.0.9:8443", True),
        # The URL of a replica, whichever one the WebSocket goes to.
        ("https://127.0.0.1:8443", "r1:8443", True),
        # The public URL.
        ("https://cloud.example.com", "r1:8443", True),
        ("https://console.example", "r1:8443", False),
        ("https://console.example:8443", "console.example", False),
        ("http://console.example", "console.example", False),
    ],
)
def test_a_page_opens_consoles_at_its_own_address(origin: str, host: str, is_open: bool) -> None:
    async def scene() -> None:
        consoled = Consoled()
        set_proxy(consoled.world, public_url="https://cloud.example.com")
        ticket = f"novacron.ticket.{await consoled.ticket()}"
        client = Client(consoled.socket, "novacron.console", ticket, origin=origin, host=host)
        await asyncio.sleep(0.1)
        assert client.served.done() != is_open
        assert len(consoled.lines) == is_open

    run_virtual(scene())


def test_a_ticket_is_good_once_at_any_replica() -> None:
    async def scene() -> None:
        consoled = Consoled()
        first = consoled.context

        async def redeem(replica: str, ticket: str) -> ConsolePass:
            assert replica == "r1"
            return first.consoles.tickets.redeem(ticket, asyncio.get_running_loop().time())

        elsewhere = replace(first.consoles, tickets=ConsoleTickets(), redeem_elsewhere=redeem)
        second = ConsoleSocket(replace(first, replica="r2", consoles=elsewhere), LIMITS)
        ticket = f"novacron.ticket.{await consoled.ticket()}"
        opened = Client(second, "novacron.console", ticket)
        await asyncio.sleep(0.1)
        assert (opened.served.done(), len(consoled.lines)) == (False, 1)
        for socket in (consoled.socket, second):
            again = Client(socket, "novacron.console", ticket)
            assert await again.code() == ConsoleClose.REFUSED

    run_virtual(scene())


def test_so_many_consoles_of_one_vm_are_open() -> None:
    async def scene() -> None:
        consoled = Consoled()
        first, _ = await consoled.in_use(), await consoled.in_use()
        assert await (await consoled.client()).code() == ConsoleClose.TOO_MANY
        first.typed.put_nowait({"type": "websocket.disconnect"})
        await first.served
        assert consoled.lines[0].closed
        await consoled.in_use()

    run_virtual(scene())


def test_a_node_that_is_away_is_a_reason() -> None:
    async def scene() -> None:
        assert await (await Consoled(lines=False).client()).code() == ConsoleClose.FAILED

    run_virtual(scene())


def test_an_idle_user_is_put_out() -> None:
    async def scene() -> None:
        client = await (consoled := Consoled()).in_use()
        await asyncio.sleep(LIMITS.idle_s - 1)
        assert not client.served.done()
        assert await client.code() == ConsoleClose.IDLE
        assert consoled.lines[0].closed

    run_virtual(scene())


def test_a_user_who_watches_is_not_idle() -> None:
    """An installation takes longer than anybody types."""

    async def scene() -> None:
        client = await (consoled := Consoled()).in_use()
        for _ in range(5):
            await asyncio.sleep(LIMITS.idle_s - 1)
            consoled.lines[0].said.put_nowait(b"42 %")
        await asyncio.sleep(LIMITS.idle_s - 1)
        assert not client.served.done()
        assert await client.code() == ConsoleClose.IDLE

    run_virtual(scene())


def test_a_client_that_takes_nothing_is_cut_off() -> None:
    async def scene() -> None:
        client = await Consoled().in_use()
        client.takes.clear()
        client.type(b"more")
        await asyncio.sleep(LIMITS.send_s + 1)
        assert client.aborted

    run_virtual(scene())


def test_a_key_that_is_taken_back_or_expires_ends_what_it_opened() -> None:
    async def scene() -> None:
        consoled = Consoled()
        world, client = consoled.world, await consoled.in_use()
        key = world.state.api_keys[consoled.key_id]
        soon = replace(key.record, expires_at=world.clock.at + timedelta(minutes=1))
        world.state.put(soon, key.revision)
        await asyncio.sleep(2 * POLL_S)
        assert not client.served.done()
        world.clock.at += timedelta(minutes=2)
        await asyncio.sleep(2 * POLL_S)
        assert client.served.done()
        assert await client.code() == ConsoleClose.ACCESS_ENDED

    run_virtual(scene())


def test_a_user_whose_role_is_lowered_loses_the_console() -> None:
    async def scene() -> None:
        consoled = Consoled()
        user_id = make_user(consoled.world, "ada", {"default": Role.OPERATOR})
        key_id = key_id_of(token_of(consoled.world, user_id))
        consoled.admin = replace(consoled.admin, name="ada", credential=key_id)
        client = await consoled.in_use()
        lower = SetRole(account_id=user_id, tenant="default", role=Role.VIEWER, by=USER)
        consoled.world.apply(lower)
        assert await client.code() == ConsoleClose.ACCESS_ENDED

    run_virtual(scene())


def test_a_vm_that_is_deleted_or_has_moved_ends_its_consoles() -> None:
    async def scene() -> None:
        consoled = Consoled()
        world, client = consoled.world, await consoled.in_use()
        stored = world.state.vms[consoled.vm_id]
        elsewhere = replace(stored.record.status, node=world.join("n2"))
        world.state.put(replace(stored.record, status=elsewhere), stored.revision)
        world.state.changes.notify()
        assert await client.code() == ConsoleClose.MOVED
        world.state.put(stored.record, stored.revision)
        client = await consoled.in_use()
        world.apply(DeleteVm(vm_id=consoled.vm_id, by=USER))
        assert await client.code() == ConsoleClose.GUEST_ENDED

    run_virtual(scene())
