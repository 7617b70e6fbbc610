"""Defines the messages that carry a console between a user's WebSocket and a guest.

The leader asks a VM's agent (``QueryKind.CONSOLE_OPEN`` with a ``ConsoleOrder``) to dial the
replica that holds the user's WebSocket. There the agent presents a one-time token; after that both
sides forward bytes as they come.
"""

from __future__ import annotations

import enum

from msgspec import Struct

from shared.text.open_enum import OpenEnum
from shared.text.units import KIB

CONSOLE_METHOD = "/novacron.Agents/Console"
# The subprotocol of a console's WebSocket, and the prefix of a client's ticket, which is sent in
# the header Sec-WebSocket-Protocol: no log and no browser history stores that.
CONSOLE_PROTOCOL = "novacron.console"
TICKET_PREFIX = "novacron.ticket."
# The most bytes in one message: small enough that output never delays typing for long.
PART_BYTES_MAX = 64 * KIB


class ConsoleKind(OpenEnum):
    """SCREENSHOT is one image of the screen, as a PNG, after which the stream ends."""

    SERIAL = "serial"
    VNC = "vnc"
    SCREENSHOT = "screenshot"
    UNKNOWN = "unknown"


class ConsoleClose(enum.IntEnum):
    """Close codes of a console's WebSocket; clients rely on the numbers."""

    REFUSED = 4401
    WRONG_ORIGIN = 4403
    IDLE = 4408
    TAKEN_OVER = 4409
    GUEST_ENDED = 4410
    MOVED = 4411
    ACCESS_ENDED = 4412
    TOO_MANY = 4429
    FAILED = 4503


class ConsolePass(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The console that a ticket opens: one kind, of one guest, in one generation.

    ``credential`` is the id of the API key or session that requested the ticket. A console in
    another ``cell`` is opened there with ``cell_ticket``.
    """

    kind: ConsoleKind
    vm_id: str
    tenant: str
    node_id: str
    generation: int
    principal: str
    credential: str
    cell: str = ""
    cell_ticket: str = ""

    def __repr__(self) -> str:
        return f"ConsolePass(kind={self.kind!r}, vm_id={self.vm_id!r}, …)"  # without the ticket


class ConsoleOrder(Struct, frozen=True, kw_only=True):
    """The console that an agent opens, of exactly this generation, and the replica to dial.

    ``token`` is valid once, and stored nowhere.
    """

    kind: ConsoleKind
    generation: int
    address: str
    token: str

    def __repr__(self) -> str:
        return f"ConsoleOrder(kind={self.kind!r}, …)"  # the token stays out of logs


class ConsoleHello(Struct, frozen=True, kw_only=True, tag="console_hello"):
    """The agent's first message: it has opened the requested console."""

    token: str

    def __repr__(self) -> str:
        return "ConsoleHello(…)"


class ConsoleData(Struct, frozen=True, kw_only=True, tag="console_data"):
    """The next bytes; an empty message is a sign of life."""

    data: bytes = b""


class ConsoleOver(Struct, frozen=True, kw_only=True, tag="console_over"):
    """The guest's end is closed; ``taken_over``: because another user has opened it."""

    taken_over: bool = False


FromGuest = ConsoleHello | ConsoleData | ConsoleOver
