"""The samples of consoles: ``samples.py`` has them among all others."""

from __future__ import annotations

from msgspec import Struct

from controlplane.sessions.peer_messages import RedeemTicket, TicketRedeemed
from shared.messages.consoles import (
    ConsoleData,
    ConsoleHello,
    ConsoleKind,
    ConsoleOrder,
    ConsoleOver,
    ConsolePass,
)

CONSOLES: tuple[Struct, ...] = (
    ConsoleOrder(kind=ConsoleKind.VNC, generation=7, address="10.0.0.1:8444", token="00" * 26),
    ConsoleHello(token="00" * 26),
    ConsoleData(data=b"login:"),
    ConsoleOver(taken_over=True),
    RedeemTicket(ticket="00" * 26),
    TicketRedeemed(
        allowed=ConsolePass(
            kind=ConsoleKind.VNC,
            vm_id="vm-1",
            tenant="default",
            node_id="node-1",
            generation=7,
            principal="ada",
            credential="key-1",
        )
    ),
)
