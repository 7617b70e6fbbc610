"""Serves the WebSocket of a console: checks the ticket and forwards bytes in both directions.

The close code (``shared.messages.consoles.ConsoleClose``) and its reason tell the client why a
console ended. A slow client delays only its own console: the next output is read after it took the
last.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from msgspec import Struct
from starlette.types import Receive, Scope, Send

from controlplane.api.client_address import client_address
from controlplane.api.endpoint import ABORT
from controlplane.api.other_cells import OtherCells
from controlplane.api.route import BASE
from controlplane.services.context import ConsoleConnection, Context
from controlplane.services.public_urls import page_origins
from controlplane.services.vm.consoles import after_its_end, reach, redeem, why_over
from shared.errors import Disconnected, NovacronError, Unauthenticated
from shared.messages.consoles import CONSOLE_PROTOCOL, TICKET_PREFIX, ConsoleClose, ConsolePass
from shared.runtime.tasks import until_one_ends
from shared.runtime.tracing import bind

log = logging.getLogger(__name__)

CONSOLE_PATH = f"{BASE}/console"
# The limit of the WebSocket protocol, for UTF-8.
REASON_BYTES_MAX = 123
# Interval of the check for an expired key; all other reasons to end a console arrive as commits.
POLL_S = 5.0


class ConsoleLimits(Struct, frozen=True):
    """``idle_s``: a console is closed after this time without input or output.

    So it stays while somebody watches an installation.
    """

    of_one_vm: int = 4
    of_this_replica: int = 256
    idle_s: float = 3600.0
    send_s: float = 30.0


class Ending(Exception):
    """Ends a console with a close code and a reason for the client."""

    def __init__(self, code: ConsoleClose, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class ConsoleSocket:
    """Serves all consoles of this replica, as an ASGI application."""

    def __init__(self, context: Context, limits: ConsoleLimits | None = None) -> None:
        self._context = context
        self._limits = limits or ConsoleLimits()
        self._open: Counter[str] = Counter()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        assert scope["type"] == "websocket", "its route accepts nothing else"
        await receive()
        if CONSOLE_PROTOCOL not in scope["subprotocols"]:
            # A client without this protocol would not understand a reason.
            await send({"type": "websocket.close"})
            return
        await send({"type": "websocket.accept", "subprotocol": CONSOLE_PROTOCOL})
        try:
            allowed = await self._redeem_ticket(scope)
            bind(vm=allowed.vm_id)
            with self._place(allowed):
                await self._serve(
                    allowed, _Client(receive, send, self._limits), client_address(scope)
                )
        except Ending as over:
            log.info("a console was closed (%d): %s", over.code, over)
            reason = str(over).encode()[:REASON_BYTES_MAX].decode(errors="ignore")
            await send({"type": "websocket.close", "code": int(over.code), "reason": reason})
        except _Gone:
            return
        except _Stuck:
            scope.get(ABORT, _nothing)()

    async def _redeem_ticket(self, scope: Scope) -> ConsolePass:
        """Return the console that the client's ticket opens. Raises Ending."""
        headers = dict(scope["headers"])
        origin = headers.get(b"origin")
        # A browser lets any page open a WebSocket to any address, and sends the page's origin.
        if origin is not None and not self._may_open(origin, headers.get(b"host")):
            raise Ending(
                ConsoleClose.WRONG_ORIGIN,
                "the page and its WebSocket have different origins (a proxy must preserve the "
                "Host header)",
            )
        tickets = [name for name in scope["subprotocols"] if name.startswith(TICKET_PREFIX)]
        ticket = tickets[0].removeprefix(TICKET_PREFIX) if tickets else ""
        try:
            allowed = await redeem(self._context, ticket)
        except Unauthenticated as refused:
            raise Ending(ConsoleClose.REFUSED, str(refused)) from refused
        except NovacronError as error:
            raise Ending(ConsoleClose.FAILED, str(error)) from error
        over = None if allowed.cell else why_over(self._context, allowed)
        if over is not None:
            raise Ending(*over)
        return allowed

    def _may_open(self, origin: bytes, host: bytes | None) -> bool:
        """Return whether pages of an origin may open consoles.

        These are pages of the address that the WebSocket was opened to, which may be a virtual IP
        or a proxy, and pages of the public URL or of any replica's own.
        """
        if host is not None and origin == b"https://" + host:
            return True
        return origin.decode("latin-1") in page_origins(self._context)

    @contextmanager
    def _place(self, allowed: ConsolePass) -> Iterator[None]:
        """Count a console while it is open. Raises Ending at a limit."""
        limits = self._limits
        if self._open[allowed.vm_id] >= limits.of_one_vm:
            raise Ending(
                ConsoleClose.TOO_MANY,
                f"this replica already has {limits.of_one_vm} open consoles for the VM: close one",
            )
        if self._open.total() >= limits.of_this_replica:
            raise Ending(
                ConsoleClose.TOO_MANY, "this replica has too many open consoles: try again later"
            )
        self._open[allowed.vm_id] += 1
        try:
            yield
        finally:
            self._open[allowed.vm_id] -= 1
            if not self._open[allowed.vm_id]:
                del self._open[allowed.vm_id]

    async def _serve(self, allowed: ConsolePass, client: _Client, address: str) -> None:
        if allowed.cell:
            cells = self._context.ports[OtherCells]
            raise Ending(*await cells.serve_console(self._context, allowed, client))
        try:
            line = await reach(self._context, allowed)
        except NovacronError as error:
            raise Ending(ConsoleClose.FAILED, str(error)) from error
        logged = {"kind": allowed.kind.value, "by": allowed.principal, "client": address}
        log.info("a console was opened", extra=logged)
        try:
            await until_one_ends(
                self._show(allowed, line, client),
                _type(line, client),
                self._watch(allowed),
                line.stay_alive(),
            )
        except Disconnected:
            raise Ending(*after_its_end(self._context, allowed)) from None
        except Unauthenticated as error:
            raise Ending(ConsoleClose.FAILED, str(error)) from error
        finally:
            line.close()

    async def _show(self, allowed: ConsolePass, line: ConsoleConnection, client: _Client) -> None:
        while data := await line.receive():
            await client.show(data)
        if line.taken_over:
            raise Ending(ConsoleClose.TAKEN_OVER, "another user has opened this console")
        raise Ending(*after_its_end(self._context, allowed))

    async def _watch(self, allowed: ConsolePass) -> None:
        """Wait until the pass is no longer valid, then raise Ending."""
        while (over := why_over(self._context, allowed)) is None:
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    await self._context.state.changes.wait()
        raise Ending(*over)


class _Gone(Exception):
    """The client has closed its WebSocket."""


class _Stuck(Exception):
    """The client has stopped reading."""


class _Client:
    def __init__(self, receive: Receive, send: Send, limits: ConsoleLimits) -> None:
        self._receive = receive
        self._send = send
        self._limits = limits
        # Runs while the client's next input is awaited.
        self._idle: asyncio.Timeout | None = None

    async def show(self, data: bytes) -> None:
        if self._idle is not None and not self._idle.expired():
            self._idle.reschedule(asyncio.get_running_loop().time() + self._limits.idle_s)
        try:
            async with asyncio.timeout(self._limits.send_s):
                await self._send({"type": "websocket.send", "bytes": data})
        except TimeoutError:
            raise _Stuck from None

    async def typed(self) -> bytes:
        """Return the client's next input. Raises Ending, _Gone."""
        try:
            async with asyncio.timeout(self._limits.idle_s) as self._idle:
                message = await self._receive()
        except TimeoutError:
            raise Ending(
                ConsoleClose.IDLE, "the console was idle for too long: open it again"
            ) from None
        finally:
            self._idle = None
        if message["type"] != "websocket.receive":
            raise _Gone
        data: bytes | None = message.get("bytes")
        return message.get("text", "").encode() if data is None else data


async def _type(line: ConsoleConnection, client: _Client) -> None:
    while True:
        await line.send(await client.typed())


def _nothing() -> None:
    return None
